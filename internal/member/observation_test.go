package member

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// The local state is derived from the server, the fencer, the files and the previous observation.
func TestRead_DerivesLocalState(t *testing.T) {
	const data = election.DataCluster
	primary := postgres.Observation{Role: pgstate.RolePrimary, Timeline: 3, SystemID: 7, FlushLSN: 500, CheckpointTimeline: 2}
	standby := postgres.Observation{Role: pgstate.RoleStandby, Timeline: 3, SystemID: 7, StartTime: time.Unix(9, 0), ReceiveLSN: 500, ReplayLSN: 400}
	running := election.Local{Server: election.ServerRunning, Role: pgstate.RolePrimary, SystemID: "7", Timeline: 3, LSN: 400, DataID: "x"}
	crashed := wal.ControlData{SystemID: 7, State: wal.InProduction, Checkpoint: 300, Timeline: 3}
	promoting := wal.ControlData{SystemID: 7, State: wal.InArchiveRecovery, MinRecoveryEnd: 450, MinRecoveryEndTimeline: 4, Timeline: 3}
	for name, c := range map[string]struct {
		before    election.Local
		seen      Observation
		asPrimary bool // what the fencer has started
		want      election.Local
	}{
		"a primary that was just promoted": {
			running,
			Observation{Postmaster: 1, Response: &primary},
			false,
			election.Local{Server: election.ServerRunning, Role: pgstate.RolePrimary, SystemID: "7", Timeline: 3, LSN: 500, DataID: "x", PromotedCheckpoint: pgstate.No, SlotsKnown: true},
		},
		"a standby": {
			running,
			Observation{Postmaster: 1, Response: &standby},
			false,
			election.Local{Server: election.ServerRunning, Role: pgstate.RoleStandby, Signal: true, SystemID: "7", Timeline: 3, LSN: 500, ReplayLag: 100, Restarted: true, PromotedCheckpoint: pgstate.No, SlotsKnown: true},
		},
		"a server that returns an error": {
			running,
			Observation{Postmaster: 1, Response: &primary, Refused: true},
			false,
			election.Local{Server: election.ServerRunning, Role: pgstate.RolePrimary, SystemID: "7", Timeline: 3, LSN: 500},
		},
		"a stalled server keeps its last state": {
			running,
			Observation{Postmaster: 1, Ready: postgres.NoResponse},
			false,
			election.Local{Server: election.ServerUnresponsive, Role: pgstate.RolePrimary, SystemID: "7", Timeline: 3, LSN: 400},
		},
		"a server that has never responded is starting": {
			election.Local{Server: election.ServerDown},
			Observation{Postmaster: 1, Ready: postgres.NoResponse},
			true,
			election.Local{Server: election.ServerStarting, Role: pgstate.RolePrimary},
		},
		"a server that is shutting down": {
			running,
			Observation{Postmaster: 1, Ready: postgres.ShuttingDown},
			false,
			election.Local{Server: election.ServerDying, Role: pgstate.RolePrimary, SystemID: "7"},
		},
		"an exiting server keeps its data directory ID": {
			running, Observation{Dying: true}, false, election.Local{Server: election.ServerDying, Role: pgstate.RolePrimary, SystemID: "7", DataID: "x"},
		},
		"a crashed server": {
			running,
			Observation{Control: &crashed},
			false,
			election.Local{Server: election.ServerDown, SystemID: "7", Timeline: 3, LSN: 300, Checkpoint: 300, CleanShutdown: pgstate.No},
		},
		"a server that died during promotion must start as a standby": {
			running,
			Observation{Control: &promoting},
			false,
			election.Local{Server: election.ServerDown, Signal: true, SystemID: "7", Timeline: 4, LSN: 450, CleanShutdown: pgstate.No},
		},
		"data that cannot be read": {
			running, Observation{}, false, election.Local{Server: election.ServerDown, SystemID: "7"},
		},
	} {
		m, _, f := lone(t)
		m.Fencer.Connected(f, fencer.State{Primary: c.asPrimary})
		m.facts.Local = c.before
		c.seen.Data, c.want.Data = data, data
		held(m, m.observer.read)(&c.seen, time.Hour)
		if diff := cmp.Diff(c.want, c.seen.Local, cmpopts.EquateEmpty()); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}

// endOfWAL is a stopped server whose WAL ends at a given position.
type endOfWAL struct {
	serving
	end pgstate.LSN
}

func (endOfWAL) Observe(_ context.Context, s *Observation) func() {
	s.Data, s.DataID = election.DataCluster, "x"
	s.Control = &wal.ControlData{State: wal.InProduction, Checkpoint: 300}
	return nil
}

func (e endOfWAL) WALEnd(context.Context, pgstate.LSN) (pgstate.LSN, error) { return e.end, nil }

// Other members wait for one that may be ahead, so the end of the WAL is searched immediately, and only once.
func TestFindWALEnd_CrashedServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _, _ := lone(t)
		m.server.impl = endOfWAL{end: 480}
		m.ObserveNow(t.Context())
		if m.facts.Local.WALEnd != 0 {
			t.Errorf("known before the search: %s", m.facts.Local.WALEnd)
		}
		time.Sleep(time.Second)
		synctest.Wait()
		m.server.impl = endOfWAL{end: 990}
		m.ObserveNow(t.Context())
		if m.facts.Local.WALEnd != 480 {
			t.Errorf("the WAL ends at %s, want 0/1E0", m.facts.Local.WALEnd)
		}
	})
}

// While a cluster is being converted to a standby cluster, its primary keeps the durability guarantees of its commits.
func TestConfigure_PrimaryKeepsPolicyUntilDemoted(t *testing.T) {
	m, _, _ := lone(t)
	quorum := election.SyncPolicy{Mode: election.SyncQuorum}
	m.facts.Local.Role = pgstate.RolePrimary
	m.facts.Configure(election.Policy{StandbyCluster: true}, PrimaryPolicy{Sync: quorum, FailsafeMode: true}, 0)
	if m.facts.Policy.Sync.Mode != quorum.Mode || !m.facts.Policy.FailsafeMode || !m.facts.Policy.StandbyCluster {
		t.Errorf("the primary uses %+v", m.facts.Policy)
	}
	m.facts.recordObservation(&Observation{Local: election.Local{Role: pgstate.RoleStandby}}, time.Second)
	if m.facts.Policy.Sync.Mode != election.SyncOff || m.facts.Policy.FailsafeMode {
		t.Errorf("the standby uses %+v", m.facts.Policy)
	}
}

func TestReceiver_StreamingMustPersist(t *testing.T) {
	const streaming, waiting = "streaming", "waiting"
	type sample struct {
		after  time.Duration
		pid    int
		status string
	}
	const ms = time.Millisecond
	for _, tc := range []struct {
		name    string
		samples []sample
		want    []bool
	}{
		{"stable receiver", []sample{{0, 7, streaming}, {100 * ms, 7, streaming}, {100 * ms, 7, streaming}}, []bool{false, true, true}},
		{"connecting, from PostgreSQL 19", []sample{{0, 7, "connecting"}, {600 * ms, 7, "connecting"}}, []bool{false, false}},
		{"new receiver", []sample{{0, 7, streaming}, {10 * ms, 7, streaming}}, []bool{false, false}},
		{"another process each time", []sample{{0, 7, streaming}, {100 * ms, 8, streaming}, {100 * ms, 9, streaming}}, []bool{false, false, false}},
		{"none in between", []sample{{0, 7, streaming}, {100 * ms, 0, ""}, {100 * ms, 7, streaming}}, []bool{false, false, false}},
		{
			"the same process restarts streaming repeatedly",
			[]sample{{0, 7, streaming}, {100 * ms, 7, streaming}, {100 * ms, 7, waiting}, {100 * ms, 7, streaming}, {100 * ms, 7, streaming}, {100 * ms, 7, waiting}, {100 * ms, 7, streaming}},
			[]bool{false, true, false, false, false, false, false},
		},
		{
			"the same process on the next timeline",
			[]sample{{0, 7, streaming}, {100 * ms, 7, streaming}, {100 * ms, 7, waiting}, {100 * ms, 7, streaming}, {600 * ms, 7, streaming}},
			[]bool{false, true, false, false, true},
		},
		{"one that was seen before it streamed", []sample{{0, 7, "starting"}, {100 * ms, 7, "starting"}, {100 * ms, 7, streaming}, {100 * ms, 7, streaming}}, []bool{false, false, false, true}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var r receiver
			var got []bool
			now := time.Hour
			for _, l := range tc.samples {
				now += l.after
				var w *postgres.WalReceiver
				if l.pid != 0 {
					w = &postgres.WalReceiver{PID: l.pid, Status: l.status}
				}
				got = append(got, r.observe(w, now))
			}
			if !slices.Equal(got, tc.want) {
				t.Errorf("got %v, want %v", got, tc.want)
			}
		})
	}
}

func TestReceiver_SilenceIgnoresServersClock(t *testing.T) {
	var r receiver
	for i, step := range []struct {
		message int64
		want    time.Duration
	}{{100, 0}, {100, time.Second}, {100, 2 * time.Second}, {50, 0}, {50, time.Second}, {51, 0}} {
		w := &postgres.WalReceiver{LastMessage: time.Unix(step.message, 0)}
		if got := r.silence(w, time.Hour+time.Duration(i)*time.Second); got != step.want {
			t.Errorf("observation %d: got %s, want %s", i, got, step.want)
		}
	}
}

func TestCatchUp_EndsAtUpstreamsFirstPosition(t *testing.T) {
	var c catchUp
	for _, step := range []struct {
		what               string
		received, upstream pgstate.LSN
		want               bool
	}{
		{"before the first message", 0, 0, true},
		{"behind", 150, 200, true},
		{"at the first position, although the upstream has advanced", 200, 300, false},
	} {
		o := &postgres.Observation{
			ReceiveLSN: step.received, ReplayLSN: 100, CheckpointerPID: 1,
			WalReceiver: &postgres.WalReceiver{LatestEndLSN: step.upstream},
		}
		if got := c.observe(o, true, false); got != step.want {
			t.Errorf("%s: got restarted %t", step.what, got)
		}
	}
}

func sender(name string, lsn pgstate.LSN) postgres.WalSender {
	return postgres.WalSender{PID: int(name[0]), ApplicationName: name, State: "streaming", FlushLSN: lsn, SentLSN: lsn}
}

// PostgreSQL keeps the WAL sender of a dead host for a minute. Commits must not wait that long.
func TestReplicas_IgnoreStaleWALSender(t *testing.T) {
	var r replicas
	names := func(list []election.Walsender) (out []string) {
		for _, w := range list {
			out = append(out, w.Name)
		}
		return out
	}
	dead, live := sender("b", 100), sender("c", 100)
	dead.SentLSN = 200
	observe := func(now election.Instant) []string {
		live.ReplyTime = time.Unix(0, int64(now))
		got, _ := r.observe(&postgres.Observation{Role: pgstate.RolePrimary, Replication: []postgres.WalSender{dead, live}}, now)
		return names(got)
	}
	if diff := cmp.Diff([]string{"b", "c"}, observe(time.Second)); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff([]string{"b", "c"}, observe(time.Second+staleReply)); diff != "" {
		t.Errorf("left out too early: %s", diff)
	}
	if diff := cmp.Diff([]string{"c"}, observe(2*time.Second+staleReply)); diff != "" {
		t.Errorf("the stale WAL sender counts: %s", diff)
	}
	dead.SentLSN = dead.FlushLSN
	if diff := cmp.Diff([]string{"b", "c"}, observe(time.Hour)); diff != "" {
		t.Errorf("a standby that has nothing to confirm was left out: %s", diff)
	}
	r.observe(&postgres.Observation{Role: pgstate.RolePrimary}, 2*time.Hour)
	_, streamed := r.observe(&postgres.Observation{Role: pgstate.RolePrimary}, 3*time.Hour)
	want := []election.Streamed{{Name: "b", At: 2 * time.Hour}, {Name: "c", At: 2 * time.Hour}}
	if diff := cmp.Diff(want, streamed); diff != "" {
		t.Errorf("last seen: %s", diff)
	}
}

// If restore_command takes longer than the interval between its calls, the startup process is never observed waiting.
// The position used to stay unknown, and the only server of a cluster was never promoted again.
func TestReadPosition_SlowRestoreCommand(t *testing.T) {
	asking := postgres.Observation{Role: pgstate.RoleStandby, StartTime: time.Unix(100, 0), StartupWait: "RestoreCommand", ReplayLSN: 100}
	for name, test := range map[string]struct {
		end  walEnd
		data string
		want pgstate.LSN
	}{
		"it has replayed all that was on disk":      {walEnd{"x", 100, true}, "x", 100},
		"it has not":                                {walEnd{"x", 101, true}, "x", 0},
		"the WAL could not be read":                 {walEnd{"x", 100, false}, "x", 0},
		"the WAL belongs to another data directory": {walEnd{"y", 100, true}, "x", 0},
		"the data directory ID is unknown":          {walEnd{"", 100, true}, "", 0},
		"the WAL was not read before the start":     {walEnd{}, "x", 0},
	} {
		m, _, _ := lone(t)
		m.observer.walEnd = test.end
		l := election.Local{DataID: test.data}
		if held(m, m.observer.readPosition)(&asking, &l); l.LSN != test.want {
			t.Errorf("%s: at %s, want %s", name, l.LSN, test.want)
		}
	}
}
