package setup

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
)

func TestPlan_JoiningHostSharesPasswordsAndEtcdMembers(t *testing.T) {
	o := defaults()
	p, first := load(t, o, testMachine(t, "db1.example.com", "10.0.0.1", "15"))
	_, unrelated := load(t, o, testMachine(t, "db1", "10.0.0.1", "15"))
	o.Token = p.Token()
	_, second := load(t, o, testMachine(t, "db2", "10.0.0.2", "15"))

	if !slices.Equal(passwords(first), passwords(second)) {
		t.Errorf("passwords differ: %q and %q", passwords(first), passwords(second))
	}
	if all := slices.Compact(slices.Sorted(slices.Values(append(passwords(first), passwords(unrelated)...)))); len(all) != 6 {
		t.Errorf("passwords are reused between accounts or clusters: %q", all)
	}
	want := []string{"10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"}
	if !slices.Equal(first.Pgha.Etcd.Seeds, want) || !slices.Equal(second.Pgha.Etcd.Seeds, want) {
		t.Errorf("join = %q and %q, want %q", first.Pgha.Etcd.Seeds, second.Pgha.Etcd.Seeds, want)
	}
	if first.Name != "db1" || second.PostgreSQL.ConnectAddress != "10.0.0.2:5432" {
		t.Errorf("first name = %q, second address = %q", first.Name, second.PostgreSQL.ConnectAddress)
	}
}

func TestPlan_TokenCarriesClusterWideOptions(t *testing.T) {
	for _, mode := range []string{"off", "on", "quorum"} {
		o := defaults()
		o.Cluster, o.Port, o.SynchronousMode, o.PGVersion, o.DataDir = "orders", 5433, mode, 17, `/srv/a "b" #c`
		o.Pooler, o.Backup = true, "s3://bucket/prefix?region=eu-west-1"
		m := testMachine(t, "db1", "10.0.0.1", "15", "17")
		m.environ = []string{"PGBACKREST_REPO1_S3_KEY_SECRET=a=b", "HOME=/root"}
		p, c := load(t, o, m)
		token := regexp.MustCompile(`(?m)^    (pgha1-\S+)$`).FindStringSubmatch(p.report().nextSteps(t.Context()))[1]
		second, _ := load(t, Options{Token: token, Config: hostfile.DefaultConfig}, testMachine(t, "db2", "10.0.0.2", "15", "17"))
		o.BackupOptions = map[string]string{"repo1-s3-key-secret": "a=b"}
		o.AppVerifier = p.AppVerifier
		if !reflect.DeepEqual(second.Choices, o.Choices) {
			t.Errorf("the second host has %+v, want %+v", second.Choices, o.Choices)
		}
		section, _ := c.Bootstrap.DCS["pgha"].(map[string]any)
		b, err := config.ParseBackup("pgha.backup", section["backup"])
		if err != nil || b.To != o.Backup || b.Verify == nil || !b.Verify.Schedule.IsSet() {
			t.Errorf("got the backup settings %+v, want scheduled test restores", b)
		}
		if c.PostgreSQL.DataDir != o.DataDir || filepath.Base(c.PostgreSQL.BinDir) != "17" {
			t.Errorf("data_dir = %q, bin_dir = %q", c.PostgreSQL.DataDir, c.PostgreSQL.BinDir)
		}
	}
}

func TestPlan_QuorumCommitIsDefault(t *testing.T) {
	for _, tc := range []struct {
		hosts int
		flag  string
		want  any
	}{{1, "", "quorum"}, {2, "", "quorum"}, {3, "", "quorum"}, {3, "off", false}, {3, "on", true}, {2, "off", false}} {
		o := defaults()
		o.Hosts, o.SynchronousMode = o.Hosts[:tc.hosts], tc.flag
		p, c := load(t, o, testMachine(t, "db1", "10.0.0.1", "15"))
		if got := c.Bootstrap.DCS["synchronous_mode"]; got != tc.want {
			t.Errorf("%d hosts, flag %q: synchronous_mode = %v, want %v", tc.hosts, tc.flag, got, tc.want)
		}
		settings, _ := c.InitialDynamic()
		if d, _, err := config.ParseDynamic(settings); err != nil || d.Servers != tc.hosts || d.SynchronousModeStrict != (tc.hosts == 3) {
			t.Errorf("%d hosts: want strict mode only with three, got %s (error %v)", tc.hosts, settings, err)
		}
		waits := tc.want != any(false) && tc.hosts > 1
		if strings.Contains(p.report().nextSteps(t.Context()), "synchronous_mode=off") != waits {
			t.Errorf("%d hosts, flag %q: the output does not match the mode:\n%s", tc.hosts, tc.flag, p.report().nextSteps(t.Context()))
		}
	}
}

func TestPlan_EtcdAddresses(t *testing.T) {
	for _, tc := range []struct{ name, hosts, address, local, listen, advertise string }{
		{"IPv4", "10.0.0.1,10.0.0.2,10.0.0.3", "", "10.0.0.1", "10.0.0.1:2379", "10.0.0.1:2379"},
		{"IPv6", "fd00::1,fd00::2,fd00::3", "", "fd00::1", "[fd00::1]:2379", "[fd00::1]:2379"},
		{"name that resolves to loopback", "db1,db2,db3", "", "10.0.0.1", "0.0.0.0:2379", "db1:2379"},
		{"NAT", "192.0.2.1,192.0.2.2,192.0.2.3", "192.0.2.1", "10.0.0.1", "0.0.0.0:2379", "192.0.2.1:2379"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			o := defaults()
			o.Hosts, o.Address = splitHosts(tc.hosts), tc.address
			_, c := load(t, o, testMachine(t, "db1", tc.local, "15"))
			if e := c.Pgha.Etcd; e.ListenClient != tc.listen || e.AdvertiseClient != tc.advertise || e.Seeds[0] != tc.advertise {
				t.Errorf("listen_client = %q, advertise_client = %q, join = %q", e.ListenClient, e.AdvertiseClient, e.Seeds)
			}
		})
	}
}

func TestPlan_RejectsInvalidFlags(t *testing.T) {
	hosts := func(list string) func(*Options) { return func(o *Options) { o.Hosts = splitHosts(list) } }
	valid := testToken(func(*hostfile.Choices) {})
	for want, change := range map[string]func(*Options){
		`--hosts: required`:                                        hosts(""),
		`--hosts "10.0.0.1:5432": not an IP address`:               hosts("10.0.0.1:5432"),
		`--hosts "10.0.0.256": not an IP address`:                  hosts("10.0.0.1,10.0.0.256"),
		`--hosts "10.0.0.1": listed twice`:                         hosts("10.0.0.1,10.0.0.1"),
		`--hosts "127.0.0.1": the other members cannot connect`:    hosts("127.0.0.1,10.0.0.2"),
		`--hosts "db9": could not resolve`:                         hosts("10.0.0.1,db9"),
		`--hosts "10.0.0.1,db1": several entries`:                  hosts("10.0.0.1,db1"),
		`none of these is an address of this host (10.0.0.1)`:      hosts("10.0.0.2,10.0.0.3"),
		`--token: required`:                                        hosts("10.0.0.2,10.0.0.1"),
		`--token: the value does not have the form`:                func(o *Options) { o.Token = "secret" },
		`--token: the checksum does not match`:                     func(o *Options) { o.Token = valid[:len(valid)-1] },
		`--port "5433": the token has "5432"`:                      func(o *Options) { o.Token, o.Port = valid, 5433 },
		`--pooler: the token is that of a cluster without`:         func(o *Options) { o.Token, o.Pooler = valid, true },
		`--token: required with --join`:                            func(o *Options) { o.Join = true },
		`"ftp://host/dir"`:                                         func(o *Options) { o.Backup = "ftp://host/dir" },
		`--port "6432": not a usable port`:                         func(o *Options) { o.Port = 6432 },
		`--address "10.0.0.9": not one of --hosts`:                 func(o *Options) { o.Address = "10.0.0.9" },
		`--cluster "a/b": must start`:                              func(o *Options) { o.Cluster = "a/b" },
		`--name "a b": must start`:                                 func(o *Options) { o.Name = "a b" },
		`--name "localhost": member names must be unique`:          func(o *Options) { o.Name = "localhost" },
		`--port "2379": not a usable port`:                         func(o *Options) { o.Port = 2379 },
		`--synchronous-mode "yes": unknown mode`:                   func(o *Options) { o.SynchronousMode = "yes" },
		`--data-dir "data": not an absolute path`:                  func(o *Options) { o.DataDir = "data" },
		`--bin-dir "/nonexistent": `:                               func(o *Options) { o.BinDir = "/nonexistent" },
		`--pg-version: required, because several versions`:         func(o *Options) { o.PGVersion = 0 },
		`--pg-version "16": this version is not installed (found:`: func(o *Options) { o.PGVersion = 16 },
		`--pg-version "13": this version is not supported`:         func(o *Options) { o.PGVersion = 13 },
	} {
		o := defaults()
		o.PGVersion = 15
		change(&o)
		_, err := planNew(t, o, testMachine(t, "db1", "10.0.0.1", "13", "15"))
		if errhint.Of(err) == "" || !strings.Contains(errhint.Text(err), want) {
			t.Errorf("error = %v, want %s and a hint", err, want)
		} else if o.Token != "" && strings.Contains(errhint.Text(err), o.Token) {
			t.Errorf("error reveals the token: %v", err)
		}
	}
}

func TestComplete_RepeatsPromptUntilAnswerIsValid(t *testing.T) {
	o, want := defaults(), testToken(func(*hostfile.Choices) {})
	o.Hosts = nil
	var prompts bytes.Buffer
	in := strings.NewReader("10.0.0.9\n10.0.0.1, 10.0.0.2, 10.0.0.3\nwrong\n" + want + "\n")
	err := complete(t.Context(), &o, testMachine(t, "db2", "10.0.0.2"), Console{In: in, Err: &prompts, Interactive: true})
	if err != nil || o.Token != want || !slices.Equal(o.Hosts, defaults().Hosts) {
		t.Errorf("options = %+v, error = %v", o, err)
	}
	if n := strings.Count(prompts.String(), ": --"); n != 2 {
		t.Errorf("got %d errors, want 2:\n%s", n, &prompts)
	}
}

func TestComplete_ReadsTokenFromPipe(t *testing.T) {
	o, want := defaults(), testToken(func(*hostfile.Choices) {})
	saved := "\ufeff" + want + "\r\n"
	for _, given := range [][2]string{{"-", want}, {"-", saved}, {saved, ""}} {
		o.Token = given[0]
		err := complete(t.Context(), &o, machine{}, Console{In: strings.NewReader(given[1])})
		if err != nil || o.Token != want {
			t.Errorf("token = %q, error = %v", o.Token, err)
		}
	}
	o.Token = "-"
	if err := complete(t.Context(), &o, machine{}, Console{In: strings.NewReader("")}); err == nil {
		t.Error("empty input was accepted")
	}
}

func TestRun_NeverOverwritesConfiguration(t *testing.T) {
	o := defaults()
	o.Config = filepath.Join(t.TempDir(), "pgha.yml")
	if err := os.WriteFile(o.Config, []byte("old"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := Run(t.Context(), o, Console{}); err == nil || !strings.Contains(err.Error(), "already exists") {
		t.Errorf("Run returned %v", err)
	}
	if text, _ := os.ReadFile(o.Config); string(text) != "old" {
		t.Errorf("the file now contains %q", text)
	}
}

func TestWriteFiles_ClosedConfiguration(t *testing.T) {
	o := defaults()
	o.Config = filepath.Join(t.TempDir(), "pgha.yml")
	p, c := load(t, o, testMachine(t, "db1", "10.0.0.1", "15"))
	writeFiles(t, p)
	identity, err := c.Identity()
	ca, _ := os.ReadFile(p.CAFile())
	if err != nil || !identity.Required() || !c.StoreUsesTLS() || !identity.TrustedBy(ca) {
		t.Errorf("the configuration does not require TLS with the CA in %s: %v", p.CAFile(), err)
	}
	stored, _ := json.Marshal(c.Bootstrap.DCS)
	dynamic, _, _ := config.ParseDynamic(stored)
	e := config.Effective(c, dynamic)
	if slices.ContainsFunc(e.PgHBA, func(line string) bool {
		return strings.HasPrefix(line, "host ") && !strings.HasSuffix(line, " reject")
	}) {
		t.Errorf("pg_hba allows connections without TLS: %q", e.PgHBA)
	}
	if dynamic.PostgreSQL.PgHBA == nil || len(e.Hidden) > 0 || e.Parameters["ssl_ca_file"] == "" {
		t.Errorf("want pg_hba as a cluster setting, and certificates: hidden %v, parameters %v", e.Hidden, e.Parameters)
	}
}

func TestCheckLeftovers_RejectsExistingData(t *testing.T) {
	empty, used := t.TempDir(), t.TempDir()
	if err := errors.Join(os.Mkdir(empty+"/lost+found", 0o700), os.Mkdir(used+"/base", 0o700)); err != nil {
		t.Fatal(err)
	}
	p := firstHost(t, func(*Options) {})
	for _, dirs := range [][2]string{{empty, empty + "/missing"}, {used, empty}, {empty, used}} {
		p.config.PostgreSQL.DataDir, p.config.Pgha.Etcd.DataDir = dirs[0], dirs[1]
		if err := checkLeftovers(p.host, p.config); (err != nil) != slices.Contains(dirs[:], used) {
			t.Errorf("directories %q: error = %v", dirs, err)
		}
	}
	p.config.Pgha.Etcd.DataDir = empty
	if writeTestFile(t, p.Path("cluster.secret"), hostfile.NewSecret()); checkLeftovers(p.host, p.config) == nil {
		t.Error("the secret of an earlier installation was accepted")
	}
}
