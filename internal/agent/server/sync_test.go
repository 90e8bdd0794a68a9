package server

import (
	"context"
	"errors"
	"testing"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres"
)

func TestCommitsWait_OnlyInPreloadedRunThatResponds(t *testing.T) {
	o, responds := &postgres.Observation{CheckpointerPID: 7}, true
	s := &serverSync{lastObservation: func() *postgres.Observation { return o }, responds: func() bool { return responds }}
	check := func(when string, want bool) {
		t.Helper()
		if got := s.commitsWait(); got != want {
			t.Errorf("%s: got %t", when, got)
		}
	}
	check("before the preload", false)
	s.SetPreloaded(o.Incarnation())
	check("after the preload", true)
	responds = false
	check("while the server does not respond", false)
	responds, o.CheckpointerPID = true, 8
	check("after a restart", false)
}

// syncServer is a fake server in a synchronous cluster, with the serverSync under test.
type syncServer struct {
	syncSetter
	agenttest.Calls
	part *serverSync
	seen postgres.Observation
	// loadedBy, result, proven and failure are the values that the fake returns.
	loadedBy postgres.Incarnation
	result   postgres.SyncResult
	proven   bool
	failure  error
}

func synchronous() *syncServer {
	s := &syncServer{seen: postgres.Observation{CheckpointerPID: 7}}
	s.loadedBy = s.seen.Incarnation()
	s.part = &serverSync{
		Tracker: agenttest.Tracker(), pg: s, lastObservation: func() *postgres.Observation { return &s.seen }, responds: func() bool { return true },
	}
	return s
}

func (s *syncServer) MarkUnprovenStandbys(names []string) { s.Record("doubt %v", names) }
func (s *syncServer) HasProven(postgres.Observation) bool { return s.proven }

func (s *syncServer) LoadSync(_ context.Context, want pgstate.SyncSetting, _ postgres.Reload) (postgres.Incarnation, error) {
	s.Record("load %v", want.Names)
	return s.loadedBy, s.failure
}

func (s *syncServer) SetSync(_ context.Context, want pgstate.SyncSetting, _ postgres.Reload) (postgres.SyncResult, error) {
	s.Record("set %d of %v", want.Wait, want.Names)
	return s.result, s.failure
}

func (s *syncServer) AdmitProven(context.Context, postgres.Observation, postgres.Reload) ([]string, error) {
	s.Record("admit")
	return []string{"b"}, s.failure
}

// Otherwise the new primary's first commits might not wait for any standby.
func TestLoadSync_SkipsProofOnlyIfPreloaded(t *testing.T) {
	const loads = "doubt [c], load [b]"
	for name, r := range map[string]struct {
		change func(*syncServer, *pgstate.SyncSetting)
		done   bool
		did    string
	}{
		"it was prepared":           {func(*syncServer, *pgstate.SyncSetting) {}, true, loads},
		"it was not":                {func(s *syncServer, _ *pgstate.SyncSetting) { s.part.SetPreloaded(postgres.Incarnation{}) }, false, "doubt [c]"},
		"commits are not to wait":   {func(_ *syncServer, set *pgstate.SyncSetting) { set.Wait = 0 }, false, "doubt [c]"},
		"it restarted a moment ago": {func(s *syncServer, _ *pgstate.SyncSetting) { s.loadedBy.Checkpointer++ }, false, loads},
		"the setting did not load":  {func(s *syncServer, _ *pgstate.SyncSetting) { s.failure = errBroken }, false, loads},
	} {
		s, setting := synchronous(), pgstate.SyncSetting{Wait: 1, Names: []string{"b"}}
		s.part.SetPreloaded(s.seen.Incarnation())
		r.change(s, &setting)
		done, err := s.part.LoadSync(t.Context(), setting, []string{"c"})
		if did := s.Take(); err != nil || done != r.done || did != r.did {
			t.Errorf("%s: done: %t, %v, did %q", name, done, err, did)
		}
	}
}

func TestPreload_ReportsOnlyWhatTheServerLoaded(t *testing.T) {
	s, setting := synchronous(), pgstate.SyncSetting{Wait: 2, Names: []string{"b", "c"}}
	s.part.SetPreloaded(s.seen.Incarnation())
	for _, loaded := range []bool{true, false} {
		for _, s.failure = range []error{nil, errBroken} {
			s.result = postgres.SyncResult{Standby: true, Loaded: loaded}
			proof, err := s.part.Preload(t.Context(), setting)
			if calls := s.Take(); proof.Loaded != loaded || !errors.Is(err, s.failure) || calls != "set 2 of [b c]" {
				t.Errorf("got %+v, error %v, calls %q", proof, err, calls)
			}
		}
	}
}

func TestAdmit_ReturnsNamesAndError(t *testing.T) {
	s := synchronous()
	for _, s.proven = range []bool{false, true} {
		if got := s.part.CanAdmit(s.seen); got != s.proven {
			t.Errorf("CanAdmit returned %t", got)
		}
	}
	for _, s.failure = range []error{nil, errBroken} {
		if names, err := s.part.Admit(t.Context(), s.seen); len(names) != 1 || !errors.Is(err, s.failure) {
			t.Errorf("got %q and error %v", names, err)
		}
	}
}

func TestSyncTasks_RecoverFromPanic(t *testing.T) {
	s := synchronous()
	s.part.pg = nil
	_, _ = s.part.Admit(t.Context(), s.seen)
	proof, _ := s.part.Preload(t.Context(), pgstate.SyncSetting{})
	if problems := s.part.Problems(); proof.Loaded || proof.Applied || len(problems) != 2 {
		t.Errorf("got %+v and problems %v", proof, problems)
	}
}

func TestSetSync_PreloadedStandbyNeedsNoProof(t *testing.T) {
	for name, r := range map[string]struct {
		change func(*syncServer)
		did    string
	}{
		"preloaded standby": {func(*syncServer) {}, "load [b]"},
		"primary":           {func(s *syncServer) { s.seen.Role = pgstate.RolePrimary }, "set 1 of [b]"},
		"not preloaded":     {func(s *syncServer) { s.part.SetPreloaded(postgres.Incarnation{}) }, "set 1 of [b]"},
		"just restarted":    {func(s *syncServer) { s.loadedBy.Checkpointer++ }, "load [b], set 1 of [b]"},
	} {
		s := synchronous()
		s.seen.Role = pgstate.RoleStandby
		s.part.SetPreloaded(s.seen.Incarnation())
		r.change(s)
		proof, err := s.part.SetSync(t.Context(), pgstate.SyncSetting{Wait: 1, Names: []string{"b"}})
		if did := s.Take(); err != nil || proof.Applied || proof.Loaded != (r.did == "load [b]") || did != r.did {
			t.Errorf("%s: got %+v, error %v, calls %q", name, proof, err, did)
		}
	}
}
