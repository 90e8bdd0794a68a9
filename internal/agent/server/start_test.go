package server

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

func TestStopTimeout(t *testing.T) {
	set, o, seven := &Settings{}, &postgres.Observation{}, 7*time.Second
	s := &serverRun{settings: func() *Settings { return set }, lastObservation: func() *postgres.Observation { return o }}
	if got := s.StopTimeout(); got != time.Minute {
		t.Errorf("by default: got %s, want a minute", got)
	}
	c := new(config.Config)
	c.PostgreSQL.PgCtlTimeout = &seven
	set.Effective = config.Effective(c, config.DefaultDynamic())
	if got := s.StopTimeout(); got != seven {
		t.Errorf("got %s, want %s", got, seven)
	}
	set.Dynamic.PrimaryStopTimeout = time.Second
	for mode, want := range map[config.SyncMode]time.Duration{config.SyncOff: seven, config.SyncOn: time.Second} {
		for role, want := range map[pgstate.Role]time.Duration{pgstate.RolePrimary: want, pgstate.RoleStandby: seven} {
			set.Dynamic.SynchronousMode, o.Role = mode, role
			if got := s.StopTimeout(); got != want {
				t.Errorf("%s in mode %s, with primary_stop_timeout: got %s, want %s", role, mode, got, want)
			}
		}
	}
}

// A failed pre_promote refuses the promotion, so that another member can be promoted.
func TestBeforePromotion_ScriptCanRefuse(t *testing.T) {
	pg, _ := agenttest.OnDisk(t, map[string]string{"data.pgha/notes": ""})
	set := &Settings{}
	s := &serverRun{
		Tracker: agenttest.Tracker(), pg: pg, settings: func() *Settings { return set }, lastObservation: func() *postgres.Observation { return new(postgres.Observation) },
		walAccess: &walAccess{},
	}
	for script, want := range map[string]election.FailureClass{"": "", "true": "", "false": election.ClassRefused} {
		set.Effective.PrePromote = script
		err := s.BeforePromotion(t.Context())
		if (err != nil) != (want != "") || err != nil && Classify(err) != want {
			t.Errorf("%q: %v", script, err)
		}
	}
}

// Cloning does not fix another cluster's timeline in the archive, and would be repeated forever.
func TestForeignTimeline_IsEnvironmentFailure(t *testing.T) {
	v := &election.View{}
	v.Store.Cluster.Leader = election.Leader{Present: true, Name: "a"}
	v.Store.Cluster.Members = []election.Member{{Name: "a", Timeline: 4}}
	set := &Settings{}
	pg, _ := agenttest.OnDisk(t, map[string]string{"data.pgha/notes": ""})
	s := &serverRun{Tracker: agenttest.Tracker(), pg: pg, known: func() *election.View { return v }, settings: func() *Settings { return set }}
	refused := func(tl pgstate.Timeline) error {
		return s.handleEvidence(&postgres.StartError{Class: postgres.ClassData, Timeline: tl})
	}
	if text := refused(5).Error(); !strings.Contains(text, "pg_wal/00000005.history") || strings.Contains(text, "archive") {
		t.Errorf("without an archive: %s", text)
	}
	set.Effective.RecoveryConf = map[string]string{"restore_command": "false"}
	// With timeline 4, the local data has diverged.
	for tl, want := range map[pgstate.Timeline]election.FailureClass{5: election.ClassEnv, 4: election.ClassData, 0: election.ClassData} {
		if got := Classify(refused(tl)); got != want {
			t.Errorf("timeline %d: got class %s, want %s", tl, got, want)
		}
	}
}

// The same text is evidence only in the log of an isolated start.
func TestStartFailure_OrdinaryLogDecidesNothing(t *testing.T) {
	pg, dir := agenttest.OnDisk(t, map[string]string{"data.pgha/notes": ""})
	path := filepath.Join(dir, "postgres.log")
	logs := pg.Processes.MarkLogs(path)
	if err := os.WriteFile(path, []byte("FATAL:  invalid page in block 1 of relation base/5/1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	s := &serverRun{Tracker: agenttest.Tracker(), pg: pg, known: func() *election.View { return new(election.View) }}
	s.starting.Store(&startRecord{logs: logs})
	if got := Classify(s.ReplayFailure()); got != election.ClassUnconfirmed || pg.Data.Damage().Evidence != "" {
		t.Errorf("ordinary start: class %s, damage %+v", got, pg.Data.Damage())
	}
	if got := Classify(s.handleEvidence(logs.IsolatedFailure())); got != election.ClassData || pg.Data.Damage().Evidence == "" {
		t.Errorf("isolated start: class %s, damage %+v", got, pg.Data.Damage())
	}
}

func TestStartedWork_SavesEachStartOnce(t *testing.T) {
	s := &lastStart{Tracker: agenttest.Tracker()}
	if s.startedWork(nil) != nil {
		t.Error("due before any start")
	}
	s.Started()
	s.write = func() error { s.Started(); return nil } // the disk is slow, and the server starts again
	if err := s.startedWork(nil)(t.Context()); err != nil || s.startedWork(nil) == nil {
		t.Fatalf("the second start is forgotten: %v", err)
	}
	s.write = func() error { return errBroken } // do not retry: the files may by then have untested settings
	if err := s.startedWork(nil)(t.Context()); !errors.Is(err, errBroken) || s.startedWork(nil) != nil {
		t.Errorf("%v, due again: %t", err, s.startedWork(nil) != nil)
	}
}

// A check that was interrupted, for example by a demotion, has found nothing that an operator should fix.
func TestCanRestart_InterruptionIsNoProblem(t *testing.T) {
	pg, _ := agenttest.OnDisk(t, map[string]string{"data.pgha/notes": ""})
	v := &election.View{}
	v.Local.Server = election.ServerRunning
	s := &serverRun{Tracker: agenttest.Tracker(), pg: pg}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := s.CanRestart(ctx, v); !errors.Is(err, context.Canceled) || len(s.Problems()) != 0 {
		t.Errorf("interrupted: got %v with problems %v, want a cancellation and none", err, s.Problems())
	}
	for _, timeout := range []time.Duration{0, time.Minute} {
		s.Tracker = agenttest.Tracker()
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		if err := s.CanRestart(ctx, v); err == nil || len(s.Problems()) != 1 {
			t.Errorf("timeout %s: got %v with problems %v, want an error and one", timeout, err, s.Problems())
		}
		cancel()
	}
}

// The requester of a switchover gets the reason for a refusal. A warning would outlast the candidate's fault.
func TestCouldFollow_LeavesNoProblem(t *testing.T) {
	pg, _ := agenttest.OnDisk(t, map[string]string{"data.pgha/notes": ""})
	s := &serverData{Tracker: agenttest.Tracker(), pg: pg}
	candidate := election.Member{Name: "b", ConnURL: "postgres://127.0.0.1:1/"}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	err := s.CouldFollow(ctx, &election.View{}, candidate)
	if err == nil || !strings.Contains(err.Error(), "pghactl failover --candidate b") {
		t.Errorf("got %v, want a refusal with the remedy", err)
	}
	cancel()
	if err := s.CouldFollow(ctx, &election.View{}, candidate); !errors.Is(err, context.Canceled) {
		t.Errorf("interrupted: got %v, want a cancellation", err)
	}
	if len(s.Problems()) != 0 {
		t.Errorf("got problems %v, want none", s.Problems())
	}
}
