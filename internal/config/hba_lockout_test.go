package config

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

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
