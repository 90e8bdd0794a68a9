package server

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// Regression: "configuration applied" was logged for a max_connections that was pending a restart.
func TestAppliedSettings_ExcludesPendingAndOverridden(t *testing.T) {
	o := postgres.Overridden{Names: []string{"work_mem"}}
	waiting := []postgres.PendingSetting{{Name: "max_connections"}}
	changed := []string{"work_mem", "max_connections", "log_statement", "work"}
	if got := appliedSettings(changed, o, waiting); !slices.Equal(got, []string{"log_statement", "work"}) {
		t.Errorf("got %q", got)
	}
}

// Logins are tested after relevant changes and otherwise rarely, because each one is logged by the server.
func TestAccessWork_Schedule(t *testing.T) {
	c, pg := newChecks()
	v := &election.View{Now: time.Hour}
	v.Store.Cluster.Members = []election.Member{{Name: "b", ConnURL: "postgres://b/"}, {Name: "c", ConnURL: "postgres://c/"}}
	lead := func(by string) func() {
		return func() {
			v.Store.Cluster.Leader = election.Leader{Present: true, Name: by, ModRevision: v.Store.Cluster.Leader.ModRevision + 1}
		}
	}
	for _, step := range []struct {
		name   string
		after  time.Duration
		change func()
		tried  bool
	}{
		{name: "no leader"},
		{name: "b has just become leader", change: lead("b")},
		{name: "after the delay", after: accessDelay, tried: true},
		{name: "a while later", after: accessInterval - 1},
		{name: "an hour later", after: 1, tried: true},
		{name: "c becomes leader", change: lead("c")},
		{name: "after the second delay", after: accessDelay, tried: true},
		{name: "the configuration changed", change: func() { c.recheck(nil) }},
		{name: "after the third delay", after: accessDelay, tried: true},
		{name: "the standby does not stream", change: func() { v.Local.Role = pgstate.RoleStandby }},
		{name: "after the fourth delay", after: accessDelay, tried: true},
		{name: "a login has failed", change: func() { v.Local.Streaming = true; c.SetProblems("access", found("x")...) }},
		{name: "after the fifth delay", after: accessDelay, tried: true},
		{name: "a rotation delivers the password", change: func() { pg.options.Superuser.Password = "new" }, tried: true},
		{name: "it fails too"},
	} {
		if v.Now += step.after; step.change != nil {
			step.change()
		}
		if tried := c.accessWork(v) != nil; tried != step.tried {
			t.Errorf("%s: tried: %t", step.name, tried)
		}
	}
}

// checkedFake is a server with configurable check results.
type checkedFake struct {
	checkedServer
	agenttest.Calls
	options            postgres.Options
	seen               postgres.Observation
	overridden         postgres.Overridden
	obstacles          postgres.WriteProblems
	renewed            string
	archiver, full     []problem.Problem
	failure, wontStart error
}

func newChecks() (*checks, *checkedFake) {
	p, set := new(checkedFake), &Settings{Config: new(config.Config)}
	set.Effective = config.Effective(set.Config, config.DefaultDynamic())
	return &checks{
		Tracker: agenttest.Tracker(), pg: p, archiver: p, settings: func() *Settings { return set }, lastObservation: func() *postgres.Observation { return &p.seen },
		reload: func(context.Context) error { p.Record("reload"); return nil }, observeNow: func(context.Context) {},
	}, p
}

func (p *checkedFake) Options() postgres.Options { return p.options }

func (*checkedFake) OldSnapshots(context.Context, time.Duration) ([]problem.Problem, error) {
	return nil, nil
}

func (*checkedFake) ExpiringPasswords(context.Context) ([]problem.Problem, error) { return nil, nil }

func (*checkedFake) FailoverRisks(context.Context, bool) ([]problem.Problem, error) { return nil, nil }

func (p *checkedFake) FullDisks() []problem.Problem { return p.full }

func (p *checkedFake) ChangedTLSFile(context.Context) (string, error) { return p.renewed, nil }

func (p *checkedFake) CanStart(context.Context) error { return p.wontStart }

func (p *checkedFake) Overridden(context.Context) (postgres.Overridden, error) {
	return p.overridden, p.failure
}

func (p *checkedFake) ArchiverProblem(context.Context, string) ([]problem.Problem, error) {
	return p.archiver, p.failure
}

func (p *checkedFake) WriteProblems(_ context.Context, before []postgres.CommitWait) (postgres.WriteProblems, error) {
	p.Record("%d waited", len(before))
	return p.obstacles, p.failure
}

// A failed check must not clear a problem.
func TestChecks_ProblemPersistsUntilFixed(t *testing.T) {
	for name, r := range map[string]struct {
		check  func(*checks, context.Context) error
		breaks func(*checkedFake)
		fails  bool // the check can fail
	}{
		"the archiver": {(*checks).checkArchiver, func(p *checkedFake) { p.archiver = found("wrong") }, true},
		"all writes":   {(*checks).findObstacles, func(p *checkedFake) { p.obstacles.Writes = found("wrong") }, true},
		"some clients": {(*checks).findObstacles, func(p *checkedFake) { p.obstacles.Partial = found("wrong") }, true},
		"a setting":    {(*checks).checkSettings, func(p *checkedFake) { p.overridden.Global = found("wrong") }, true},
		"a disk":       {(*checks).findFullDisks, func(p *checkedFake) { p.full = found("wrong") }, false},
	} {
		c, p := newChecks()
		expect := func(when, want string) {
			t.Helper()
			if err := r.check(c, t.Context()); !errors.Is(err, p.failure) || agenttest.Problems(c.Tracker) != want {
				t.Errorf("%s, %s: error %v, problems %q", name, when, err, agenttest.Problems(c.Tracker))
			}
		}
		r.breaks(p)
		expect("broken", "wrong")
		if *p = (checkedFake{failure: errBroken}); r.fails {
			expect("no response", "wrong")
		}
		p.failure = nil
		expect("fixed", "")
	}
}

// A server with a full disk may not respond.
func TestFindObstacles_ReportsDespiteQueryFailure(t *testing.T) {
	c, p := newChecks()
	p.obstacles, p.failure = postgres.WriteProblems{Writes: found("the disk is full")}, errBroken
	if err := c.findObstacles(t.Context()); err == nil || !c.Has(SourceWrites) {
		t.Errorf("error %v, problems %q", err, agenttest.Problems(c.Tracker))
	}
}

func TestFindObstacles_PassesPreviousWaits(t *testing.T) {
	c, p := newChecks()
	p.obstacles.Waits = []postgres.CommitWait{{PID: 11}}
	err := errors.Join(c.findObstacles(t.Context()), c.findObstacles(t.Context()))
	if did := p.Take(); err != nil || did != "0 waited, 1 waited" {
		t.Errorf("error %v, calls %q", err, did)
	}
}

func TestSettingsWork_Schedule(t *testing.T) {
	c, p := newChecks()
	v := &election.View{Now: time.Hour}
	reload := func() { p.seen.ConfLoadTime = time.Unix(0, int64(v.Now)) }
	for _, step := range []struct {
		name     string
		after    time.Duration
		change   func()
		compared bool
	}{
		{name: "the server has started", change: reload, compared: true},
		{name: "a while later", after: settingsInterval - 1},
		{name: "five minutes later", after: 1, compared: true},
		{name: "after a reload", after: 1, change: reload, compared: true},
		{name: "the agent wrote the files", change: func() { c.recheck(nil) }, compared: true},
		{name: "nothing happened"},
	} {
		if v.Now += step.after; step.change != nil {
			step.change()
		}
		if compared := c.settingsWork(v) != nil; compared != step.compared {
			t.Errorf("%s: compared: %t", step.name, compared)
		}
	}
}

func TestCheckSettings_RenewedCertificate(t *testing.T) {
	c, p := newChecks()
	for _, step := range []struct {
		name, renewed string
		wontStart     error
		did           string
	}{
		{"invalid certificate installed", "server.crt", errBroken, "reload"},
		{"still invalid", "", errBroken, ""},
		{"permissions fixed", "", nil, ""},
	} {
		p.renewed, p.wontStart = step.renewed, step.wontStart
		err := c.checkSettings(t.Context())
		if did := p.Take(); err != nil || did != step.did || c.Has("certificate") != (step.wontStart != nil) {
			t.Errorf("%s: error %v, calls %q, problems %q", step.name, err, did, agenttest.Problems(c.Tracker))
		}
	}
}

func found(summary string) []problem.Problem {
	return []problem.Problem{problem.New(problem.DiskFull, "%s", summary)}
}

func TestFullDisk_IsCriticalOnlyOnPrimary(t *testing.T) {
	c, p := newChecks()
	p.full, p.obstacles.Writes = found("standby"), found("primary")
	if err := errors.Join(c.findFullDisks(t.Context()), c.findObstacles(t.Context())); err != nil {
		t.Fatal(err)
	}
	got := map[string]problem.Severity{}
	for _, p := range c.Problems() {
		got[p.Summary] = p.Severity
	}
	if got["standby"] != problem.Warning || got["primary"] != problem.Critical {
		t.Errorf("got severities %v", got)
	}
}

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
