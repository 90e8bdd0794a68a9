package config

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// The real server determines which lines of pg_hba.conf are invalid.
func TestCheckAccess_MatchesPostgreSQL(t *testing.T) {
	lines := []string{
		"local all all peer", "local all all", "local all all peer map=x", "local all all peer x", "local all all gss", "local all all cert",
		"host all all 10.0.0.0/8 md5", "host all all 10.0.0.0 255.0.0.0 md5", "host all all 10.0.0.1 md5", "host all all 10.0.0.0/33 md5",
		"host all all 10.0.0.1/8 md5", "host all all ::1/128 trust", "host all all ::0/0 trust", "host all all db.example.com md5",
		"host all all .example.com scram-sha-256", "host all all db/24 md5", "host all all all reject", "host all all samenet ident",
		"host all all samehost peer", "host all all 0.0.0.0/0", "host all all", "host", "hostssl all all all cert clientcert=verify-full",
		"host all all all cert", "hostnossl all all all md5", "hostgssenc all all all gss include_realm=0", "HOST all all all md5",
		`host "my db" "a#b" all md5 # why`, "host a, b +group all md5", "host a,b c,d all scram", "hosts all all all md5", "# nothing", "host all all all MD5",
		`host all all all "md5"`, "host replication all fe80::1%eth0/64 md5", "host all /^a all md5",
		// legacy forms that are still found in old files
		"host all all 0/0 md5", "host all all 10/8 md5", "host all all 192.168/16 md5", "host all all 010.0.0.0/08 md5", "host all all 0x0a000000/8 md5",
		"host all all 1.2.3.4.5/8 md5", "host all all 10.0.0.0/255.0.0.0 md5", "host all all 0 0 md5", "host all all 10.0.0.0 ::ffff md5",
		"host all all 256/8 md5", "host all all 1.256.0.0/8 md5", "host all all 0b1/8 md5", "host all all 1_0/8 md5", "host all all * md5",
		"host all all all md5 map=x", "host all all all md5 clientcert=verify-ca", "hostssl all all all md5 clientcert=1", "hostssl all all all md5 clientcert=verify-ca",
		"hostssl all all all cert clientcert=verify-ca", "hostssl all all all cert map=x clientname=DN", "hostssl all all all md5 clientname=x",
		"host all all all pam pamservice=pg", "host all all all md5 pamservice=pg", "host all all all ident map=x", "host all all all gss krb_realm=X map=x",
		"host all all all ldap ldapserver=x ldapprefix=y", "host all all all scram-sha-256 frobnicate=1", "local all all md5 include_realm=0",
	}
	dir := pgtest.Dir(t)
	data := filepath.Join(dir, "data")
	bin := pgtest.Installed(t)
	pgtest.Run(t, filepath.Join(bin, "initdb"), "--no-sync", "--auth=trust", "--username=postgres", "--pgdata="+data)
	if err := os.WriteFile(filepath.Join(data, "pg_hba.conf"), []byte(strings.Join(lines, "\n")+"\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(filepath.Join(bin, "postgres"), "--single", "-D", data, "postgres")
	cmd.Dir, cmd.SysProcAttr = "/", &syscall.SysProcAttr{Credential: pgtest.Credential(t)}
	cmd.Stdin = strings.NewReader("select 'line ' || line_number || ': ' || coalesce(error, '?') from pg_hba_file_rules where type is null\n")
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	var want, got []string
	for _, m := range regexp.MustCompile(`"line (\d+): (.*)`).FindAllStringSubmatch(string(out), -1) {
		if strings.Contains(m[2], "not supported by this build") {
			continue
		}
		n, _ := strconv.Atoi(m[1])
		want = append(want, lines[n-1])
	}
	for _, line := range lines {
		if checkAccess(line) != nil {
			got = append(got, line)
		}
	}
	if len(want) == 0 {
		t.Fatalf("the server refuses nothing: %s", out)
	}
	slices.Sort(want)
	slices.Sort(got)
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("refused lines (-server +pgha):\n%s\n%s", diff, out)
	}
}

func TestNewLockouts_OnlyWhenCertain(t *testing.T) {
	const (
		agent       = "local all postgres peer;"
		replication = "hostssl replication replicator 10.0.0.0/8 md5;"
		app         = "host all app all md5"
	)
	document := func(key, lines string) []byte {
		text, _ := json.Marshal(map[string]any{"postgresql": map[string]any{key: strings.Split(lines, ";")}})
		return text
	}
	local := func() *Config {
		c := &Config{}
		c.PostgreSQL.DataDir, c.PostgreSQL.Database = "/data", "postgres"
		c.PostgreSQL.Authentication = Authentication{
			Superuser: User{Username: "postgres"}, Replication: User{Username: "replicator"},
		}
		return c
	}
	check := func(name string, found Problems, want string) {
		t.Helper()
		var got []string
		for _, w := range found {
			what, _, _ := strings.Cut(strings.TrimPrefix(w.Want, "no line admits "), ",")
			got = append(got, strings.TrimPrefix(w.Path, "postgresql.")+": "+what)
		}
		if strings.Join(got, "; ") != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
	const noAgent, noReplication = "pg_hba: the agent", "pg_hba: replication"
	for lines, want := range map[string]string{
		app:                                                                 noAgent + "; " + noReplication,
		agent + replication + app:                                           "",
		"host all all all md5":                                              noReplication,
		replication + "local shop all peer":                                 noAgent,
		agent + "local replication all peer":                                noReplication,
		agent + "host replication other all md5":                            noReplication,
		"local all all reject;" + agent + replication:                       noAgent,
		agent + "host replication all all reject;" + replication:            noReplication,
		agent + "host all all all reject;" + replication:                    "",
		agent + "hostnossl replication all all reject;" + replication:       "",
		agent + "host replication all 10.9.0.0/16 reject;" + replication:    "",
		agent + `host "replication" all all reject;` + replication:          "",
		"local all +staff reject;" + agent + replication:                    "",
		"local all all reject;host all all ::1/128 md5;" + replication:      "",
		`host shop,replication,postgres app, "postgres",replicator all md5`: "",
		"local sameuser +admins peer;host replication @roles all md5":       "",
		"local /^p /^p peer;host @databases all all md5":                    "",
		"include_dir rules":                                                 "",
	} {
		check(lines, NewLockouts(local(), nil, document("pg_hba", lines), true), want)
	}
	check("no standbys", NewLockouts(local(), nil, document("pg_hba", agent), false), "")
	check("no cascade", NewLockouts(local(), nil, document("pg_hba_replica", agent), true), "")
	check("by role", NewLockouts(local(), nil, document("pg_hba_replica", app), true), "pg_hba_replica: the agent")
	check("partial repair", NewLockouts(local(), document("pg_hba", app), document("pg_hba", agent), true), "")
	check("other file", NewLockouts(local(), nil,
		fmt.Appendf(nil, `{"postgresql":{"pg_hba":[%q],"parameters":{"hba_file":"/etc/hba"}}}`, app), true), "")
	own := local()
	own.PostgreSQL.PgHBA = strings.Split(agent+replication, ";")
	check("replaced by the local list", NewLockouts(own, nil, document("pg_hba", app), true), "")
}

func TestLocksOutProxy(t *testing.T) {
	proxy := netip.MustParseAddr("10.0.0.1")
	for rules, want := range map[string]bool{
		"hostssl all all 10.9.0.5/32 md5":                              true,
		"local all all md5":                                            true,
		"hostnossl all all all md5":                                    true,
		"hostssl all app 10.9.0.0/24 md5;hostssl all admin all md5":    true,
		"hostssl all all 10.0.0.0/8 reject;hostssl all all all md5":    true,
		"hostssl all all 10.9.0.5/32 md5;host all all 10.0.0.0/24 md5": false,
		"hostssl all intern all reject;hostssl all all all md5":        false,
		"hostnossl all all all reject;host all all all md5":            false,
		"hostssl app app 10.0.0.0 255.0.0.0 md5":                       false,
		"host replication cdc 10.9.0.5/32 md5;host app app all md5":    false,
		"hostssl all all samenet md5":                                  false,
		"include other.conf":                                           false,
	} {
		var all, replicas Dynamic
		all.PostgreSQL.PgHBA, replicas.PostgreSQL.PgHBAReplica = strings.Split(rules, ";"), strings.Split(rules, ";")
		if LocksOutProxy(Dynamic{}, all, proxy) != want || LocksOutProxy(Dynamic{}, replicas, proxy) != want {
			t.Errorf("%s: want %t", rules, want)
		}
		if LocksOutProxy(all, all, proxy) {
			t.Errorf("%s: reported without a change", rules)
		}
	}
}
