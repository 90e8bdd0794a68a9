package member

import (
	"context"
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
