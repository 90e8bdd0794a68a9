package config

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"
	"testing"
)

func TestParseHBARule(t *testing.T) {
	for line, want := range map[string]string{
		"local all all peer map=x":                  "|invalid Prefix|peer|[map=x]",
		`host "my db" a, b all md5 # why`:           "all|invalid Prefix|md5|[]",
		"host all all 10.0.0.0/8 scram-sha-256":     "10.0.0.0/8|10.0.0.0/8|scram-sha-256|[]",
		"host all all 10.0.0.0 255.0.0.0 md5":       "10.0.0.0 255.0.0.0|10.0.0.0/8|md5|[]",
		"host all all 0 0 md5":                      "0 0|invalid Prefix|md5|[]",
		"hostssl all all db.example.com cert map=x": "db.example.com|invalid Prefix|cert|[map=x]",
		"host all all 10.0.0.0 255.0.0.0":           "",
		"host all all 10.0.0.0/8":                   "",
		"include_dir rules":                         "",
		"# local all all peer":                      "",
	} {
		got := ""
		if r, ok := ParseHBARule(line); ok {
			got = fmt.Sprintf("%s|%s|%s|%v", r.Address, r.Network, r.Method, r.Options)
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", line, got, want)
		}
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
