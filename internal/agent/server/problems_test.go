package server

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// A check that no longer runs cannot clear its own problems.
func TestProblems_ExpireWithTheirSubject(t *testing.T) {
	const all = "archiver clients initdb postgresql replay settings in effect writes"
	leader := election.View{LeaderLease: election.LeaderLease{Revision: 1, Lease: 1}, Local: election.Local{Server: election.ServerRunning, Role: pgstate.RolePrimary}}
	unresponsive, down, standby, made := leader, leader, leader, leader
	unresponsive.Local.Server = election.ServerUnresponsive
	down.Local.Server = election.ServerDown
	standby.LeaderLease, standby.Local.Role = election.LeaderLease{}, pgstate.RoleStandby
	made.Store.Cluster.Initialize.State = election.BootstrapDone
	for _, tc := range []struct {
		name string
		view election.View
		want string
	}{
		{"running leader", leader, all},
		{"unresponsive leader", unresponsive, all},
		{"server is down", down, "disk initdb"},
		{"standby", standby, "archiver disk initdb postgresql replay settings in effect"},
		{"cluster is bootstrapped", made, strings.Replace(all, " initdb", "", 1)},
	} {
		c, p := newChecks()
		p.archiver, p.full, p.overridden.Global = found("x"), found("x"), found("x")
		p.obstacles = postgres.WriteProblems{Writes: found("x"), Partial: found("x")}
		ctx := t.Context()
		if err := errors.Join(c.checkArchiver(ctx), c.findFullDisks(ctx), c.checkSettings(ctx), c.findObstacles(ctx)); err != nil {
			t.Fatal(err)
		}
		(&serverData{Tracker: c.Tracker}).reportBootstrapFailure(errBroken)
		delayed := postgres.Observation{Role: pgstate.RoleStandby, StartupWait: "RecoveryApplyDelay"}
		(&serverObserver{Tracker: c.Tracker}).examinePause(ctx, delayed, new(election.Local))
		c.SetProblemsWhile("postgresql", whileServerUp, found("x")...)

		c.Expire(&tc.view)
		sources := []string{"archiver", "clients", "disk", "initdb", "postgresql", "replay", "settings in effect", SourceWrites}
		remaining := slices.DeleteFunc(sources, func(name string) bool { return !c.Has(name) })
		if got := strings.Join(remaining, " "); got != tc.want {
			t.Errorf("%s: got sources %q, want %q", tc.name, got, tc.want)
		}
	}
}
