package member

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// syncServer is a server whose changes of synchronous_standby_names take one second.
type syncServer struct {
	*machine
	observed  postgres.Observation
	preloaded postgres.Incarnation
	canAdmit  bool
	proof     SyncProof
	err       error
}

func newSyncServer(t *testing.T, role pgstate.Role) (*Member, *syncServer) {
	t.Helper()
	m, p := withServer(t)
	s := &syncServer{machine: p, observed: postgres.Observation{CheckpointerPID: 7}, proof: SyncProof{Loaded: true}}
	m.server.impl, m.facts.Policy.Sync.Mode = s, election.SyncOn
	m.facts.Local.Server, m.facts.Local.Role = election.ServerRunning, role
	return m, s
}

func (s *syncServer) LastObservation() *postgres.Observation  { return &s.observed }
func (s *syncServer) CanAdmit(postgres.Observation) bool      { return s.canAdmit }
func (s *syncServer) SetPreloaded(run postgres.Incarnation)   { s.preloaded = run }
func (s *syncServer) Preloaded(run postgres.Incarnation) bool { return s.preloaded == run }

func (s *syncServer) Observe(ctx context.Context, seen *Observation) func() {
	_ = s.do("observe")
	return s.machine.Observe(ctx, seen)
}

func (s *syncServer) change(ctx context.Context, name string) error {
	_ = s.do(name)
	if !s.m.rt.Runtime.Sleep(ctx, time.Second) {
		return ctx.Err()
	}
	return s.err
}

func (s *syncServer) Admit(ctx context.Context, _ postgres.Observation) ([]string, error) {
	return []string{"b"}, s.change(ctx, "admit")
}

func (s *syncServer) Preload(ctx context.Context, setting pgstate.SyncSetting) (SyncProof, error) {
	return s.proof, s.change(ctx, fmt.Sprintf("set %d of %v", setting.Wait, setting.Names))
}

func TestPreloadSync_RecordedOnlyOnceLoaded(t *testing.T) {
	const placeholder = "set 1 of [" + election.StrictPlaceholder + "]"
	type change func(*Member, *syncServer)
	for name, c := range map[string]struct {
		before, during   change
		calls            string
		preloaded, fails bool
	}{
		"loaded": {calls: placeholder, preloaded: true},
		"existing setting is kept": {calls: "set 2 of [b c]", preloaded: true, before: func(m *Member, _ *syncServer) {
			m.facts.Local.Sync.Setting = pgstate.SyncSetting{Wait: 2, Names: []string{"b", "c"}}
		}},
		"already preloaded":    {before: func(_ *Member, s *syncServer) { s.preloaded = s.observed.Incarnation() }, preloaded: true},
		"asynchronous cluster": {before: func(m *Member, _ *syncServer) { m.facts.Policy.Sync.Mode = election.SyncOff }},
		"primary":              {before: func(m *Member, _ *syncServer) { m.facts.Local.Role = pgstate.RolePrimary }},
		"other change running": {before: func(m *Member, _ *syncServer) { held(m, m.steps.hold)(&m.steps.setSync) }},
		"no checkpointer": {before: func(_ *Member, s *syncServer) {
			s.preloaded, s.observed.CheckpointerPID = s.observed.Incarnation(), 0
		}},
		"restarted since": {calls: placeholder, preloaded: true, before: func(_ *Member, s *syncServer) {
			s.preloaded, s.observed.CheckpointerPID = s.observed.Incarnation(), 8
		}},
		"checkpointer busy":   {before: func(_ *Member, s *syncServer) { s.proof = SyncProof{Why: "busy"} }, calls: placeholder, fails: true},
		"change fails":        {before: func(_ *Member, s *syncServer) { s.err = errBroken }, calls: placeholder, fails: true},
		"restart during load": {during: func(_ *Member, s *syncServer) { s.observed.CheckpointerPID++ }, calls: placeholder},
		"promotion cancels it": {calls: placeholder, fails: true, during: func(m *Member, _ *syncServer) {
			m.locked(func() { m.facts.Job.Kind = election.JobPromote })
			held(m, m.syncSet.preloadSync)(m.latest())
		}},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, s := newSyncServer(t, pgstate.RoleStandby)
			if c.before != nil {
				c.before(m, s)
			}
			held(m, m.syncSet.preloadSync)(m.latest())
			if pass(time.Millisecond); c.during != nil {
				c.during(m, s)
			}
			pass(2 * time.Second)
			_, failure := m.Last(&m.steps.preload.Step)
			if preloaded := s.Preloaded(s.observed.Incarnation()); s.calls() != c.calls || preloaded != c.preloaded || (failure != "") != c.fails {
				t.Errorf("%s: got calls %q, preloaded %t, failure %q", name, s.calls(), preloaded, failure)
			}
		})
	}
}

func TestPreloadSync_SkippedIfPromotionStartedAfterDecision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, s := newSyncServer(t, pgstate.RoleStandby)
		v := m.latest()
		m.facts.Job.Kind = election.JobPromote
		held(m, m.syncSet.preloadSync)(v)
		if pass(2 * time.Second); s.calls() != "" || s.Preloaded(s.observed.Incarnation()) {
			t.Errorf("got calls %q", s.calls())
		}
	})
}

func TestAdmitStandbys_Conditions(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*Member, *syncServer)
		calls  string
	}{
		"standby follows": {func(*Member, *syncServer) {}, "admit observe"},
		// The files may have changed despite the error.
		"change fails":         {func(_ *Member, s *syncServer) { s.err = errBroken }, "admit observe"},
		"no standby follows":   {func(_ *Member, s *syncServer) { s.canAdmit = false }, ""},
		"user's own setting":   {func(m *Member, _ *syncServer) { m.facts.Policy.Sync.Mode = election.SyncOff }, ""},
		"not a primary":        {func(m *Member, _ *syncServer) { m.facts.Local.Role = pgstate.RoleStandby }, ""},
		"other change running": {func(m *Member, _ *syncServer) { held(m, m.steps.hold)(&m.steps.setSync) }, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, s := newSyncServer(t, pgstate.RolePrimary)
			s.canAdmit = true
			c.change(m, s)
			held(m, m.syncSet.admitStandbys)(m.latest())
			if pass(time.Millisecond); c.calls != "" && m.MayBegin(&m.steps.setSync) {
				t.Errorf("%s: another change of the setting could start at the same time", name)
			}
			pass(2 * time.Second)
			if _, failure := m.Last(&m.steps.admit.Step); s.calls() != c.calls || (failure != "") != (s.err != nil) {
				t.Errorf("%s: got calls %q and failure %q, want calls %q", name, s.calls(), failure, c.calls)
			}
		})
	}
}
