package setup

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/hostfile"
)

var updateGolden = flag.Bool("update", false, "rewrite the golden files")

// modes returns the plan of a host in each mode of init.
func modes(t *testing.T) map[string]*planned {
	t.Helper()
	all := map[string]*planned{}
	first := func(name string, change func(*Options)) *planned {
		o := defaults()
		change(&o)
		m := testMachine(t, "db1", "10.0.0.1", "17")
		m.environ = []string{"PGBACKREST_REPO1_S3_KEY=key", "PGBACKREST_REPO1_S3_KEY_SECRET=a=b"}
		all[name], _ = load(t, o, m)
		return all[name]
	}
	second := func(name string, p *planned, restore bool) {
		o := Options{Token: p.Token(), Config: hostfile.DefaultConfig, Restore: restore, Site: "east"}
		all[name], _ = load(t, o, testMachine(t, "db2", "10.0.0.2", "17"))
	}
	first("single", func(o *Options) { o.Hosts = o.Hosts[:1] })
	p := first("first", func(o *Options) {
		o.Pooler, o.Backup, o.DNSName = true, "s3://bucket/main?region=eu-west-1", "db.example.com"
	})
	second("second", p, false)
	second("restore-second", p, true)

	p = first("restore-first", func(o *Options) { o.Backup = "/mnt/backups" })
	p.flags.ToTime = "2026-01-05 14:30:00+01"
	restoreFrom(t, p, `{"ttl": 40, "pause": true, "maximum_lag_on_failover": 8589934592,
		"postgresql": {"parameters": {"work_mem": "16MB"}}, "pgha": {"backup": {"to": "/mnt/old"}}}`)

	p = first("adopt-first", func(o *Options) { o.Adopted = "7001" })
	s := testServer("*", map[string]string{"work_mem": "7MB", "log_directory": "/var/log/db"},
		"host all all 10.0.0.0/8 md5")
	s.patroni = map[string]any{"pause": true, "maximum_lag_on_failover": 7}
	if err := setAdoptedSettings(p.host, s); err != nil {
		t.Fatal(err)
	}
	second("adopt-second", p, false)

	first("vip", func(o *Options) { o.VIP = "10.0.0.9" }).VIPDevice = "eth0"

	site := planSite(t, func(*Options, *facts) {})
	all["site-first"] = site
	all["site-second"], _ = load(t, Options{Token: site.Token(), Config: hostfile.DefaultConfig},
		testMachine(t, "dr2", "10.1.0.2", "17"))
	all["copy-first"] = planCopy(t, func(*Options, *facts) {})
	all["delayed"] = planPassive(t, Options{Delay: "90m"}, voter("1"), voter("2"), voter("3"))

	p = first("witness-first", func(o *Options) { o.Witness = true })
	o := Options{Token: p.Token(), Config: hostfile.DefaultConfig}
	var err error
	if all["witness"], err = planNew(t, o, testMachine(t, "small", "10.0.0.3")); err != nil {
		t.Fatal(err)
	}
	return all
}

var verifiers = regexp.MustCompile(`SCRAM-SHA-256\$[0-9]+:[A-Za-z0-9+/=$:]+`)

// describe returns the files of a plan, and the text that init prints. Random values are replaced by their names.
func describe(t *testing.T, p *planned) string {
	t.Helper()
	files, err := hostdir.Files(p.host)
	if err != nil {
		t.Fatal(err)
	}
	var all string
	for _, f := range files {
		if f.Path == p.ConfigFile { // the settings matter here, not their layout
			var settings map[string]any
			if err := yaml.Unmarshal([]byte(f.Text), &settings); err != nil {
				t.Fatal(err)
			}
			text, _ := yaml.Marshal(settings)
			f.Text = string(text)
		}
		if f.Secret && f.Path != hostfile.BackupOptionsFile {
			f.Text = ""
		}
		all += fmt.Sprintf("-- %s --\n%s", f.Path, f.Text)
	}
	p.flags.NoStart = true
	all += "-- output --\n" + p.report().nextSteps(t.Context())
	names := []string{p.Token(), "TOKEN"}
	for _, account := range []string{"restapi", "superuser", "replication", "rewind", "pooler", "admin"} {
		names = append(names, p.Password(account), strings.ToUpper(account))
	}
	if p.BinDir != "" {
		names = append(names, p.BinDir, "BIN")
	}
	if p.app.password != "" {
		names = append(names, p.app.password, "APP")
	}
	return verifiers.ReplaceAllString(strings.NewReplacer(names...).Replace(all), "VERIFIER")
}

func TestFiles_MatchGoldenFilesInEachMode(t *testing.T) {
	for name, p := range modes(t) {
		path, got := filepath.Join("testdata", name+".golden"), describe(t, p)
		if *updateGolden {
			writeTestFile(t, path, got)
		}
		want, _ := os.ReadFile(path)
		if difference := cmp.Diff(string(want), got); difference != "" {
			t.Errorf("%s differs; if that is intended, run the test with -update:\n%s", path, difference)
		}
	}
}
