package server

import (
	"context"
	"errors"
	"testing"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// A standby that may be promoted has loaded a setting by which commits wait, once in each life of its server.
func TestAVoterIsPreparedOnceInALife(t *testing.T) {
	o, answers := &postgres.Observation{CheckpointerPID: 7}, true
	s := &serverSync{Tracker: agenttest.Tracker(), seen: func() *postgres.Observation { return o }, answers: func() bool { return answers }}
	v := &election.View{}
	due := func(when string, want bool) {
		t.Helper()
		if got := s.voterWork(v) != nil; got != want {
			t.Errorf("%s: due %t", when, got)
		}
	}
	due("in an asynchronous cluster", false)
	v.Policy.Sync.Mode = election.SyncOn
	due("in a synchronous one", true)
	s.prepare(o.Life())
	due("it has loaded one", false)
	if !s.commitsWait() {
		t.Error("a promotion would load it anew")
	}
	if answers = false; s.commitsWait() {
		t.Error("a server that does not answer is believed to have it")
	}
	o.CheckpointerPID = 8
	due("the server restarted", true)
	o.CheckpointerPID = 0
	due("nobody there could load it", false)
}

// syncServer is a server of a synchronous cluster, and the part of the agent that sets for whom its commits wait.
type syncServer struct {
	syncSetter
	agenttest.Calls
	part *serverSync
	view election.View
	seen postgres.Observation
	// loadedBy, result, proven and failure are what the server answers.
	loadedBy postgres.Life
	result   postgres.SyncResult
	proven   bool
	failure  error
}

func synchronous() *syncServer {
	s := &syncServer{seen: postgres.Observation{CheckpointerPID: 7}}
	s.view.Policy.Sync.Mode, s.loadedBy = election.SyncOn, s.seen.Life()
	s.part = &serverSync{
		Tracker: agenttest.Tracker(), pg: s, seen: func() *postgres.Observation { return &s.seen }, answers: func() bool { return true },
		known: func() *election.View { return &s.view }, lookAgain: func(context.Context) { s.Record("look") },
	}
	return s
}

func (s *syncServer) DoubtHistories(names []string)       { s.Record("doubt %v", names) }
func (s *syncServer) HasProven(postgres.Observation) bool { return s.proven }

func (s *syncServer) LoadSync(_ context.Context, want election.SyncSetting, _ postgres.Reload) (postgres.Life, error) {
	s.Record("load %v", want.Names)
	return s.loadedBy, s.failure
}

func (s *syncServer) SetSync(_ context.Context, want election.SyncSetting, _ postgres.Reload) (postgres.SyncResult, error) {
	s.Record("set %d of %v", want.Wait, want.Names)
	return s.result, s.failure
}

func (s *syncServer) AdmitProven(context.Context, postgres.Observation, postgres.Reload) ([]string, error) {
	s.Record("admit")
	return []string{"b"}, s.failure
}

// Otherwise the first commits of the new primary could wait for nobody.
func TestAPromotionSkipsTheProofOnlyInAServerThatWasPrepared(t *testing.T) {
	const loads = "doubt [c], load [b]"
	for name, r := range map[string]struct {
		change func(*syncServer, *election.SyncSetting)
		done   bool
		did    string
	}{
		"it was prepared":           {func(*syncServer, *election.SyncSetting) {}, true, loads},
		"it was not":                {func(s *syncServer, _ *election.SyncSetting) { s.part.prepare(postgres.Life{}) }, false, "doubt [c]"},
		"commits are not to wait":   {func(_ *syncServer, set *election.SyncSetting) { set.Wait = 0 }, false, "doubt [c]"},
		"it restarted a moment ago": {func(s *syncServer, _ *election.SyncSetting) { s.loadedBy.Checkpointer++ }, false, loads},
		"the setting did not load":  {func(s *syncServer, _ *election.SyncSetting) { s.failure = errBroken }, false, loads},
	} {
		s, setting := synchronous(), election.SyncSetting{Wait: 1, Names: []string{"b"}}
		s.part.prepare(s.seen.Life())
		r.change(s, &setting)
		done, err := s.part.LoadSync(t.Context(), setting, []string{"c"})
		if did := s.Take(); err != nil || done != r.done || did != r.did {
			t.Errorf("%s: done: %t, %v, did %q", name, done, err, did)
		}
	}
}

func TestAVoterCountsAsPreparedOnlyWhenItsServerHasLoadedTheSetting(t *testing.T) {
	sets := "set 1 of [" + election.StrictPlaceholder + "]"
	for name, r := range map[string]struct {
		meanwhile       func(*syncServer)
		did             string
		prepared, fails bool
	}{
		"it loads it":              {meanwhile: func(*syncServer) {}, did: sets, prepared: true},
		"its checkpointer is busy": {meanwhile: func(s *syncServer) { s.result.Loaded = false }, did: sets, fails: true},
		"the change fails":         {meanwhile: func(s *syncServer) { s.failure = errBroken }, did: sets, fails: true},
		"it restarts meanwhile":    {meanwhile: func(s *syncServer) { s.seen.CheckpointerPID++ }, did: sets},
		"a promotion has begun":    {meanwhile: func(s *syncServer) { s.view.Job.Kind = election.JobPromote }},
	} {
		s := synchronous()
		s.result = postgres.SyncResult{Standby: true, Loaded: true}
		do := s.part.voterWork(&s.view)
		r.meanwhile(s)
		err := do(t.Context())
		if did := s.Take(); (err != nil) != r.fails || did != r.did || s.part.commitsWait() != r.prepared {
			t.Errorf("%s: %v, did %q, prepared: %t", name, err, did, s.part.commitsWait())
		}
	}
}

func TestAVoterKeepsTheSettingThatItHas(t *testing.T) {
	s := synchronous()
	s.result.Loaded, s.view.Local.Sync.Setting = true, election.SyncSetting{Wait: 2, Names: []string{"b", "c"}}
	err := s.part.voterWork(&s.view)(t.Context())
	if did := s.Take(); err != nil || did != "set 2 of [b c]" {
		t.Errorf("%v, did %q", err, did)
	}
}

func TestStandbysConfirmCommitsOnceTheyFollowThisTimeline(t *testing.T) {
	s := synchronous()
	if s.part.unprovenWork(&s.view) != nil {
		t.Error("one is let in before it has proven that")
	}
	if s.proven = true; s.part.unprovenWork(&election.View{}) != nil {
		t.Error("the user's own setting is changed")
	}
	for _, s.failure = range []error{nil, errBroken} { // the files may have changed in either case
		err := s.part.unprovenWork(&s.view)(t.Context())
		if did := s.Take(); !errors.Is(err, s.failure) || did != "admit, look" {
			t.Errorf("%v, did %q", err, did)
		}
	}
}
