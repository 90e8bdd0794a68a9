//go:build integration

package failover

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// syncStandby returns the only standby in the sync key.
func syncStandby(s *harness.Scenario) *cluster.Member {
	s.Helper()
	text, err := s.Get(s.Ctx, "sync")
	s.Must(err)
	for _, m := range s.Members {
		if strings.Contains(text, fmt.Sprintf("%q:%q", "sync_standby", m.Name)) {
			return m
		}
	}
	s.Fatalf("the sync key does not list exactly one standby: %s", text)
	return nil
}

// TestSync_SingleStandby checks synchronous mode, in which commits wait for one selected standby.
func TestSync_SingleStandby(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{HAProxy: true, Mode: cluster.Synchronous})
	replaceStandby := func(what string, leave, back func(*cluster.Member)) {
		s.Step("the synchronous standby "+what+" and is replaced", func(s *harness.Scenario) {
			s.WaitStable()
			s.WaitForVoters(1)
			w := s.NewWriter(cluster.WriterOptions{})
			fault := cluster.Mono()
			chosen := syncStandby(s)
			leave(chosen)
			s.WaitForVoters(1)
			// A restart may finish before the primary selects another standby.
			if now := syncStandby(s); now == chosen && !now.Running() {
				s.Errorf("%s is still the synchronous standby", now.Name)
			}
			s.Must(w.WaitAcks(s.Ctx, 20, harness.ShortTimeout))
			s.CheckSameServer(w, fault)
			back(chosen)
			s.CheckLedger(harness.NoLoss, fault, w, nil)
		})
	}
	replaceStandby("stops", func(m *cluster.Member) { s.Must(m.Stop(s.Ctx)) },
		func(m *cluster.Member) { s.Must(m.Start()) })
	replaceStandby("is restarted", func(m *cluster.Member) {
		before := m.PostmasterPID()
		if a, err := m.HTTP(s.Ctx, http.MethodPost, "/restart", map[string]any{}); err != nil || a.Code != http.StatusOK {
			s.Fatalf("/restart: %v %v", a, err)
		}
		if m.PostmasterPID() == before {
			s.Error("PostgreSQL was not restarted")
		}
	}, func(*cluster.Member) {})
	s.Step("the primary's node fails", func(s *harness.Scenario) {
		s.WaitForVoters(1)
		w := s.NewWriter(cluster.WriterOptions{})
		witness := s.NewWitness()
		old := s.WaitStable()
		fault := cluster.Mono()
		s.Must(old.Crash(s.Ctx))
		successor, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
		s.Must(err)
		if took := cluster.Mono() - fault; took > s.Options.TTL/2 {
			s.Errorf("%s was promoted after %s with a TTL of %s: the failover waited for the lease to expire",
				successor.Name, took, s.Options.TTL)
		}
		// Commits may be blocked for longer. The asynchronous third member may have received WAL that the new leader
		// lacks, and must then be rewound first.
		s.WaitWritesOn(w, successor)
		s.Outage(w, fault)
		s.Must(old.PowerOn(s.Ctx))
		s.CheckLedger(harness.NoLoss, fault, w, witness)
	})
	s.Step("commits block without data loss when both standbys fail", func(s *harness.Scenario) {
		s.WaitForVoters(1)
		w := s.NewWriter(cluster.WriterOptions{})
		primary := s.WaitStable()
		fault := cluster.Mono()
		s.KillAllButEtcd(s.Others(primary)...)
		gone := cluster.Mono()
		s.Must(s.Holds(s.Ctx, s.Options.TTL/6, "no commit is acknowledged", func(context.Context) (bool, string) {
			acks := w.Ledger.Acks()
			last := acks[len(acks)-1]
			return last.Sent < gone, fmt.Sprintf("a commit sent %s after the last standby failed was acknowledged",
				last.Sent-gone)
		}))
		for _, m := range s.Others(primary) {
			s.Must(m.PowerOn(s.Ctx))
		}
		s.Must(w.WaitAcks(s.Ctx, 25, harness.PromoteTimeout))
		s.CheckLedger(harness.NoLoss, fault, w, nil)
	})
}

// TestSync_ModeChangesUnderLoad switches between the synchronous modes under write load, and checks that commits
// continue without standbys when the mode is not strict.
func TestSync_ModeChangesUnderLoad(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{HAProxy: true})
	s.Step("quorum, on, off, quorum: no write fails", func(s *harness.Scenario) {
		primary := s.WaitStable()
		w := s.NewWriter(cluster.WriterOptions{DSN: primary.DSN(), ConnectTimeout: harness.ShortTimeout, StatementTimeout: harness.ShortTimeout})
		begin := cluster.Mono()
		s.Patch(map[string]any{"synchronous_node_count": 2})
		s.WaitSyncNames(primary, "ANY 2")
		s.Patch(map[string]any{"synchronous_node_count": nil})
		s.WaitSyncNames(primary, "ANY 1")
		s.Patch(map[string]any{"synchronous_mode": true})
		s.WaitForVoters(1)
		s.DisableSynchronousMode(primary)
		s.Patch(map[string]any{"synchronous_mode": "quorum"})
		s.Options.Mode = cluster.Quorum
		s.WaitForVoters(2)
		s.Must(w.WaitAcks(s.Ctx, 20, harness.ShortTimeout))
		s.CheckSameServer(w, begin)
		s.CheckNoFailedWrites(w)
		s.CheckLedger(harness.NoLoss, begin, w, nil)
	})
	s.Step("non-strict: a synchronous standby announces its shutdown", func(s *harness.Scenario) {
		s.Patch(map[string]any{"synchronous_mode_strict": false})
		w := s.NewWriter(cluster.WriterOptions{})
		leaving := s.Standby()
		fault := cluster.Mono()
		s.Must(leaving.Stop(s.Ctx))
		if !leaving.Reported(cluster.Rule("stop.announce")) {
			s.Errorf("%s stopped without announcing it while commits depended on it", leaving.Name)
		}
		s.WaitForVoters(1)
		s.Must(w.WaitAcks(s.Ctx, 20, harness.ShortTimeout))
		s.CheckSameServer(w, fault)
		s.Must(leaving.Start())
		s.CheckLedger(harness.NoLoss, fault, w, nil)
	})
	s.Step("non-strict: commits resume soon after both standbys fail", func(s *harness.Scenario) {
		s.WaitForVoters(2)
		w := s.NewWriter(cluster.WriterOptions{})
		primary := s.WaitStable()
		fault := cluster.Mono()
		s.KillAllButEtcd(s.Others(primary)...)
		s.WaitSyncNames(primary, "")
		s.Must(w.WaitAcks(s.Ctx, 20, harness.ShortTimeout))
		s.CheckShortOutage(w, fault)
		for _, m := range s.Others(primary) {
			s.Must(m.PowerOn(s.Ctx))
		}
		s.WaitForVoters(2)
		s.CheckLedger(harness.NoLoss, fault, w, nil)
	})
}

// TestSync_RestartedPrimaryHidesUnconfirmedCommits checks that /primary fails after a crash until the standbys have
// caught up. Crash recovery makes commits visible that were still waiting for confirmation.
func TestSync_RestartedPrimaryHidesUnconfirmedCommits(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{HAProxy: true})
	s.WaitForVoters(2)
	primary := s.WaitStable()
	for _, m := range s.Others(primary) {
		s.Must(m.Freeze(s.Ctx, cluster.Server))
	}
	resp := make(chan error, 1)
	go func() {
		_, err := primary.SQLOnce(s.Ctx, "CREATE TABLE unconfirmed AS SELECT 1 AS id")
		resp <- err
	}()
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the commit to wait for a standby", func(ctx context.Context) (bool, string) {
		n, err := primary.SQL(ctx, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE 'CREATE TABLE unconfirmed%'")
		return n == "1", fmt.Sprint(n, err)
	}))
	s.Must(primary.Kill9(s.Ctx, cluster.Postmaster))
	if err := <-resp; err == nil {
		s.Fatal("a commit was acknowledged although all standbys are frozen")
	}
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the primary to return with the table", func(ctx context.Context) (bool, string) {
		n, err := primary.SQL(ctx, "SELECT count(*) FROM unconfirmed WHERE NOT pg_is_in_recovery()")
		return n == "1", fmt.Sprint(n, err)
	}))
	s.Must(s.Holds(s.Ctx, 2*time.Second, "/primary keeps failing", func(ctx context.Context) (bool, string) {
		code := primary.Code(ctx, "/primary")
		return code != http.StatusOK, fmt.Sprintf("/primary returned %d", code)
	}))
	for _, m := range s.Others(primary) {
		s.Must(m.Thaw(s.Ctx))
	}
	s.WaitStable()
}

// TestFencer_StaleDeadlineSparesStandby restarts a primary that was replaced by a quorum failover before its lease
// would have expired. Its fencer is still armed with the old deadline and must not kill the server, which is now a
// standby.
func TestFencer_StaleDeadlineSparesStandby(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{HAProxy: true})
	s.WaitForVoters(2)
	old := s.WaitStable()
	s.Must(old.Crash(s.Ctx))
	deadline := cluster.Mono() + s.Options.TTL
	_, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
	s.Must(err)
	s.Must(old.PowerOn(s.Ctx))
	s.Must(s.WaitRole(s.Ctx, old, "replica", harness.RecoveryTimeout))
	left := deadline - cluster.Mono()
	if left < 0 {
		s.Fatalf("inconclusive: the member rejoined %s after the old deadline", -left)
	}
	server := old.PostmasterPID()
	s.Must(s.Holds(s.Ctx, left+2*time.Second, "the standby keeps running", func(context.Context) (bool, string) {
		now := old.PostmasterPID()
		return now == server, fmt.Sprintf("postmaster PID changed from %d to %d", server, now)
	}))
}
