package pooler

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
)

func TestNeedsPause_OnlyIfPrimaryFollows(t *testing.T) {
	for name, tc := range map[string]struct {
		stop feature.PlannedStop
		want bool
	}{
		"restart of the primary":       {feature.PlannedStop{Kind: feature.StopRestart, Primary: true}, true},
		"restart of a standby":         {feature.PlannedStop{Kind: feature.StopRestart}, false},
		"--without-poolers":            {feature.PlannedStop{Kind: feature.StopRestart, Primary: true, WithoutPoolers: true}, false},
		"shutdown with a successor":    {feature.PlannedStop{Kind: feature.StopShutdown, Primary: true}, true},
		"shutdown without a successor": {feature.PlannedStop{Kind: feature.StopShutdown, Primary: true, Final: true}, false},
		"shutdown before an election":  {feature.PlannedStop{Kind: feature.StopShutdown, Primary: true}, true},
	} {
		if got := needsPause(tc.stop); got != tc.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestOpen_UnreachablePoolerCountsOnlyOnHostOfMember(t *testing.T) {
	m := NewManager(Options{MemberHosts: func() map[string]string {
		return map[string]string{"127.0.0.1": "a", "127.0.0.3": "c"}
	}})
	for onMembers, want := range map[bool][]string{false: {"127.0.0.1:1", "127.0.0.2:1"}, true: {"127.0.0.1:1", "127.0.0.3:1"}} {
		var failed []string
		for _, target := range m.open(t.Context(), config.Poolers{Addresses: []string{"127.0.0.1:1", "127.0.0.2:1"}, OnMembers: onMembers}) {
			if target.err != nil {
				failed = append(failed, target.Address)
			}
		}
		if !slices.Equal(failed, want) {
			t.Errorf("on_members %t: %q have failed, want %q", onMembers, failed, want)
		}
	}
}

func TestSelectDatabases_PausesWholePoolerOnlyIfAllOfItQualifies(t *testing.T) {
	for name, tc := range map[string]struct {
		mode       string
		databases  []row
		configured []string
		whole      bool
		pausable   []string
	}{
		"transaction mode": {mode: "transaction", databases: []row{{"name": "a"}}, whole: true},
		"session mode":     {mode: sessionMode, databases: []row{{"name": "a"}}, configured: []string{"a", "unused"}},
		"shared with other clusters": {
			mode: "transaction", databases: []row{{"name": "a"}, {"name": "b", "paused": "1"}},
			configured: []string{"a", "b", "unused"}, pausable: []string{"a", "unused"},
		},
		"one database in transaction mode": {
			mode: sessionMode, databases: []row{{"name": "a"}, {"name": "b", "pool_mode": "transaction"}}, pausable: []string{"b"},
		},
	} {
		target := &target{settings: row{"pool_mode": tc.mode}, databases: tc.databases}
		if target.selectDatabases(tc.configured); target.whole != tc.whole || !slices.Equal(target.pausable, tc.pausable) {
			t.Errorf("%s: whole: %t, pausable: %q", name, target.whole, target.pausable)
		}
	}
}

func TestFindRoutes_RefusesHostsThatAgentCannotProbe(t *testing.T) {
	const remote, local = "10.0.0.5:6432", "127.0.0.1:6432"
	for _, tc := range []struct{ pooler, host, configured, want string }{
		{remote, "10.0.0.9", "", "10.0.0.9:5000"},
		{local, "localhost", "", "localhost:5000"},
		{remote, "localhost", "10.0.0.5:5001", "10.0.0.5:5001"},
		{remote, "localhost", "", ""},
		{remote, "::1", "", ""},
		{local, "", "", ""},
		{local, "/run/postgresql", "", ""},
		{local, "@abstract", "", ""},
		{remote, "db1,db2", "", ""},
	} {
		target := &target{
			console: console{endpoint: endpoint{Address: tc.pooler}}, memberCA: "/ca.crt", pausable: []string{"a", "b"},
			databases: []row{
				{"name": "a", "host": tc.host, "port": "5000"}, {"name": "b", "host": tc.host, "port": "5000"}, {"name": "unpaused"},
			},
		}
		var want []endpoint
		if tc.want != "" {
			want = []endpoint{{Address: tc.want, SSLMode: "verify-ca", CAFile: "/ca.crt"}}
		}
		if err := target.findRoutes(tc.configured); (err != nil) != (want == nil) || !slices.Equal(target.routes, want) {
			t.Errorf("%+v: got %+v, %v", tc, target.routes, err)
		}
	}
}

func TestLoginDenied_OnlyIfWaitingDoesNotHelp(t *testing.T) {
	for code, want := range map[string]bool{
		"28000": true, "28P01": true, "42501": true, "3D000": true,
		"57P03": false, "53300": false, // the server is starting, or has too many connections
	} {
		if got := loginDenied(fmt.Errorf("probe: %w", &pgconn.PgError{Code: code})); got != want {
			t.Errorf("%s: got %t", code, got)
		}
	}
	if loginDenied(errors.New("connection refused")) {
		t.Error("a network error counts as a denial")
	}
}

// Any client can add a database to PgBouncer's lists by naming it.
func TestPause_QuotesHostileDatabaseNames(t *testing.T) {
	databases := []string{`a"; SHUTDOWN; "`, "b,pgha_supervised c&state=done'"}
	want := []string{`PAUSE "a""; SHUTDOWN; """`, `PAUSE "b,pgha_supervised c&state=done'"`}
	if got := commands("PAUSE", databases); !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
	m := marker{ID: "new", State: held, Left: time.Second, Databases: databases}
	value := withMarker(row{markerSetting: "options, " + marker{ID: "old", State: done}.String()}, m)
	settings := row{markerSetting: value}
	if !reflect.DeepEqual(markerIn(settings), m) || len(entries(settings)) != 2 || !strings.HasPrefix(value, "options,") {
		t.Errorf("%s was read as %+v", value, markerIn(settings))
	}
}
