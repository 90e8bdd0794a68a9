package admin

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/election"
)

func siteWith(scope, settings string, poolers bool) Site {
	has := func(context.Context, *Client, *cluster.State) (bool, error) { return poolers, nil }
	return Site{
		New(Options{Checks: Checks{HasPoolers: has}}),
		&cluster.State{Scope: scope, Config: cluster.Config{Raw: []byte(settings)}},
	}
}

func TestCompareSites_Settings(t *testing.T) {
	const cdc = `{"slots": {"cdc": {"database": "app", "plugin": "pgoutput"}}}`
	for name, tt := range map[string]struct{ source, site, want string }{
		"values of a site": {
			`{"ttl": 20, "pause": true, "pgha": {"servers": 3, "vip": "10.0.0.9/24", "dns_name": "a.example"}}`,
			`{"standby_cluster": {"host": "a"}, "pgha": {"servers": 1}}`, "",
		},
		"notation": {
			`{"synchronous_mode": true, "postgresql": {"parameters": {"max_connections": 200, "jit": false},
				"pg_hba": ["host all  all all md5"]}}`,
			`{"synchronous_mode": "on", "standby_cluster": {"host": "a"}, "pgha": {"tune": false},
				"postgresql": {"parameters": {"max_connections": "200", "jit": "off"}, "pg_hba": ["host all all all md5"]}}`,
			"",
		},
		"parameters": {
			`{"postgresql": {"parameters": {"wal_level": "logical", "max_connections": 200}}}`,
			`{"postgresql": {"parameters": {"work_mem": "1GB", "max_connections": 100}}}`,
			"postgresql.parameters.max_connections postgresql.parameters.wal_level postgresql.parameters.work_mem",
		},
		"order of rules": {
			`{"postgresql": {"pg_hba": ["host all x all reject", "host all all all md5"], "pg_ident": ["m a b"]}}`,
			`{"postgresql": {"pg_hba": ["host all all all md5", "host all x all reject"]}}`,
			"postgresql.pg_hba postgresql.pg_ident",
		},
		"features": {
			`{"synchronous_mode": "quorum", "pgha": {"backup": "/backups", "tune": true, "proxy": true}}`, `{}`,
			"synchronous_mode pgha.backup pgha.proxy pgha.tune",
		},
		"strict by choice": {`{"synchronous_mode_strict": true}`, `{"pgha": {"servers": 2}}`, "synchronous_mode_strict"},
		"strict in effect": {`{"synchronous_mode_strict": true}`, `{"pgha": {"servers": 3}}`, ""},
		"slots of the sites": {
			`{"slots": {"site_b": null, "east": null}}`,
			`{"slots": {"site_a": null}, "standby_cluster": {"host": "a", "primary_slot_name": "site_b"}}`, "",
		},
		"missing physical slot": {`{"slots": {"barman": null}}`, `{}`, "slots.barman"},
		"missing logical slot":  {cdc, `{}`, "slots.cdc"},
		"extra logical slot":    {`{}`, cdc, "slots.cdc"},
	} {
		d := CompareSites(t.Context(), siteWith("east", tt.source, false), siteWith("west", tt.site, false), "")
		var paths []string
		for _, line := range d.Lines() {
			path, _, _ := strings.Cut(line, ":")
			paths = append(paths, path)
		}
		if !slices.Equal(paths, strings.Fields(tt.want)) {
			t.Errorf("%s: got %q, want %s", name, d.Lines(), tt.want)
		}
	}
}

func TestCompareSites_RefusalHasRemediesAndNoSecret(t *testing.T) {
	source := siteWith("east", `{"postgresql": {"parameters": {"app.token": "hunter2", "work_mem": "8MB"}}}`, true)
	site := siteWith("west", `{"pgha": {"tune": true}}`, false)
	site.State.Members = []cluster.Member{{Member: election.Member{Name: "d", PendingRestart: true}}}
	d := CompareSites(t.Context(), source, site, "")
	err := d.Err("pghactl -c west.yml", "--override")
	expectError(t, err, "nothing was changed")
	text := err.Error() + errhint.Of(err)
	for _, want := range []string{
		"work_mem: 8MB on the source, not set on the standby cluster", "poolers: true on the source, false on",
		"member d has a pending restart", "copy postgresql.parameters.app.token from", "add --override",
		`pghactl -c west.yml edit-config west -s pgha.tune=null -s 'postgresql.parameters.work_mem="8MB"'`,
	} {
		if !strings.Contains(text, want) || strings.Contains(text, "hunter2") {
			t.Errorf("want %q and no secret in:\n%s", want, text)
		}
	}
}
