package server

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// After a failover a delayed standby appears broken for hours, and a reinit would defeat its purpose.
func TestExaminePause_ReportsDelayedReplay(t *testing.T) {
	w := &serverObserver{Tracker: agenttest.Tracker()}
	for _, tc := range []struct{ receiver, startup, want string }{
		{"waiting", "RecoveryApplyDelay", "waits for recovery_min_apply_delay"},
		{"streaming", "RecoveryApplyDelay", ""},
		{"waiting", "RecoveryConflictSnapshot", "sessions with a recovery conflict"},
		{"", "RecoveryApplyDelay", "waits for recovery_min_apply_delay"},
		{"waiting", "RecoveryWalStream", ""},
	} {
		o := postgres.Observation{Role: pgstate.RoleStandby, StartupWait: tc.startup}
		if tc.receiver != "" {
			o.WalReceiver = &postgres.WalReceiver{Status: tc.receiver}
		}
		w.examinePause(t.Context(), o, &election.Local{})
		if got := strings.Join(problem.Strings(w.Problems()), " "); (got == "") != (tc.want == "") || !strings.Contains(got, tc.want) {
			t.Errorf("%s, %s: %q", tc.receiver, tc.startup, got)
		}
	}
}

// A voter that restores one file after another is not stuck, and must not be restarted.
func TestComplete_RestoringSinceFollowsReplay(t *testing.T) {
	var now election.Instant
	f := &Facts{Facts: &member.Facts{}, Clock: func() election.Instant { return now }}
	for _, step := range []struct {
		replayed pgstate.LSN
		want     election.Instant
	}{{100, time.Minute}, {100, time.Minute}, {200, 3 * time.Minute}} {
		now += time.Minute
		o := member.Observation{Response: &postgres.Observation{StartupWait: "RestoreCommand", ReplayLSN: step.replayed}}
		if f.complete(&o, true); o.RestoringSince != step.want {
			t.Errorf("at %s: restoring since %s, want %s", now, o.RestoringSince, step.want)
		}
	}
}

// unfinishedDir is a data directory that is marked unfinished.
type unfinishedDir struct {
	dataDirectory
	initializer
	mark              datadir.Marker
	control           wal.ControlData
	signal, finished  bool
	unread, unwritten error
}

func (*unfinishedDir) State() (datadir.State, error)          { return datadir.Partial, nil }
func (h *unfinishedDir) Unfinished() (*datadir.Marker, error) { return &h.mark, nil }
func (h *unfinishedDir) Control() (wal.ControlData, error)    { return h.control, h.unread }
func (h *unfinishedDir) HasStandbySignal() bool               { return h.signal }
func (h *unfinishedDir) FinishInit() error                    { h.finished = h.unwritten == nil; return h.unwritten }

// An unfinished directory is normally removed, but one whose cluster is published is the only copy of that cluster.
func TestDataState_FinishesOnlyPublishedBootstrap(t *testing.T) {
	recovers := func(h *unfinishedDir) { h.control.State, h.signal = wal.InArchiveRecovery, true }
	for name, r := range map[string]struct {
		change   func(*unfinishedDir, *Facts)
		finished bool
	}{
		"agent died after publishing":                      {func(*unfinishedDir, *Facts) {}, true},
		"agent of a standby cluster died after publishing": {func(h *unfinishedDir, _ *Facts) { recovers(h) }, true},
		"incomplete base backup":                           {func(h *unfinishedDir, _ *Facts) { recovers(h); h.mark.SystemID = 0 }, false},
		"the bootstrap still runs":                         {func(_ *unfinishedDir, f *Facts) { f.Job.Kind = election.JobBootstrap }, false},
		"nothing is published":                             {func(_ *unfinishedDir, f *Facts) { f.Known.Cluster.Initialize = election.Initialize{SystemID: "42"} }, false},
		"another member's cluster is published":            {func(_ *unfinishedDir, f *Facts) { f.Known.Cluster.Initialize.SystemID = "43" }, false},
		"partial clone of that cluster":                    {func(h *unfinishedDir, _ *Facts) { h.mark.Operation = "clone" }, false},
		"its server was not shut down":                     {func(h *unfinishedDir, _ *Facts) { h.control.State = wal.InProduction }, false},
		"pg_control cannot be read":                        {func(h *unfinishedDir, _ *Facts) { h.unread = errBroken }, false},
		"the mark cannot be removed":                       {func(h *unfinishedDir, _ *Facts) { h.unwritten = errBroken }, false},
	} {
		pg := &unfinishedDir{mark: datadir.Marker{Operation: "initdb", SystemID: 42}, control: wal.ControlData{SystemID: 42, State: wal.ShutDown}}
		f := &Facts{Facts: new(member.Facts)}
		f.Known.Cluster.Initialize = election.Initialize{State: election.BootstrapDone, SystemID: "42"}
		r.change(pg, f)
		if state, _ := (&directoryObserver{pg, pg, pg.HasStandbySignal, f}).dataState(); pg.finished != r.finished || (state == election.DataCluster) != r.finished {
			t.Errorf("%s: %v, finished: %t", name, state, pg.finished)
		}
	}
}

// resetRecorder records resets of the data ID.
type resetRecorder struct{ agenttest.Calls }

func (*resetRecorder) Options() postgres.Options       { return postgres.Options{} }
func (*resetRecorder) CrashReason(string, bool) string { return "out of memory" }
func (d *resetRecorder) ResetID() error                { d.Record("reset ID"); return nil }

// Its WAL was not repaired, so it may report less than it has acknowledged.
func TestDetectRestart_InvalidatesStandbyVote(t *testing.T) {
	incarnation := func(role pgstate.Role, start int64, checkpointer int) postgres.Observation {
		return postgres.Observation{Role: role, StartTime: time.Unix(start, 0), CheckpointerPID: checkpointer}
	}
	standby, primary := pgstate.RoleStandby, pgstate.RolePrimary
	first := incarnation(standby, 1, 7)
	for name, r := range map[string]struct {
		before, now            postgres.Observation
		adopted, unknownServer bool
		reported, did          string
	}{
		"still running":                               {before: first, now: first},
		"the agent restarted it":                      {before: first, now: incarnation(standby, 2, 8)},
		"a new agent finds it":                        {now: first, adopted: true},
		"its checkpointer is not known":               {before: first, now: incarnation(standby, 1, 0)},
		"the agent started it after a failed attempt": {before: first, now: incarnation(standby, 2, 8), unknownServer: true},
		"crash restart":                               {before: first, now: incarnation(standby, 1, 8), reported: "server.restarted", did: "reset ID"},
		"restarted outside pgha":                      {before: first, now: incarnation(standby, 2, 8), adopted: true, reported: "server.started_externally", did: "reset ID"},
		"started outside pgha":                        {now: first, adopted: true, unknownServer: true, reported: "server.started_externally", did: "reset ID"},
		"crash restart of a primary":                  {before: incarnation(primary, 1, 7), now: incarnation(primary, 1, 8), reported: "server.restarted"},
	} {
		pg := new(resetRecorder)
		w := &restartDetector{Tracker: agenttest.Tracker(), pg: pg, resetID: pg.ResetID, facts: &Facts{Facts: new(member.Facts), lastResponse: r.before}}
		w.unknownServer.Store(r.unknownServer)
		w.detectRestart(r.now, r.adopted)
		w.detectRestart(r.now, r.adopted) // a second observation reports nothing new
		if did := pg.Take(); agenttest.FirstRule(w.Tracker) != r.reported || did != r.did {
			t.Errorf("%s: event %q, calls %q", name, agenttest.FirstRule(w.Tracker), did)
		}
	}
}
