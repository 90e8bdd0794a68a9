//go:build integration

package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// longTTL is the default TTL. An event within a third of it cannot have waited for the lease to expire.
const longTTL = 30 * time.Second

// waitVoters waits until the sync key lists n standbys and no change is in progress.
func (s *scenario) waitVoters(n int) {
	s.Helper()
	s.must(s.WaitVoters(s.ctx, n, recoveryTimeout))
}

// syncStandby returns the only standby in the sync key.
func (s *scenario) syncStandby() *cluster.Member {
	s.Helper()
	text, err := s.Get(s.ctx, "sync")
	s.must(err)
	for _, m := range s.Members {
		if strings.Contains(text, fmt.Sprintf("%q:%q", "sync_standby", m.Name)) {
			return m
		}
	}
	s.Fatalf("the sync key does not list exactly one standby: %s", text)
	return nil
}

// faultFunc injects a fault into a member, or undoes one.
type faultFunc func(*cluster.Member, context.Context) error

func cutOff(from cluster.From) faultFunc {
	return func(m *cluster.Member, ctx context.Context) error { return m.Partition(ctx, from) }
}

// checkQuorumFailover injects a fault into the primary under load, waits for writes on the new primary and undoes the
// fault. The failover must not wait for the lease, cause split brain or lose a commit. By the time the new primary
// reports its role, the old one must no longer do so, even to local clients.
func (s *scenario) checkQuorumFailover(fault, undo faultFunc) {
	s.Helper()
	s.waitVoters(2)
	w := s.startWriter(cluster.WriterOptions{})
	witness := s.startWitness()
	old := s.waitStable()
	begin := cluster.Mono()
	s.must(fault(old, s.ctx))
	successor, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
	s.must(err)
	if code := old.LocalCode(s.ctx, "/primary"); code == http.StatusOK {
		s.Errorf("%s still reports itself as primary after %s was promoted", old.Name, successor.Name)
	}
	s.waitWritesOn(w, successor)
	s.checkShortOutage(w, begin)
	s.must(undo(old, s.ctx))
	s.verify(noLoss, begin, w, witness)
}

func TestQuorumFailover_NotForIsolatedVoter(t *testing.T) {
	// Not parallel, because it asserts timing.
	s := newScenario(t, cluster.Options{Network: cluster.Namespaces, HAProxy: true})
	w := s.startWriter(cluster.WriterOptions{})
	primary := s.waitStable()
	voter := s.Others(primary)[0]
	fault := cluster.Mono()
	s.must(voter.Partition(s.ctx, cluster.FromEveryone))
	s.checkStaysPrimary(primary, s.Options.TTL/3)
	s.must(w.WaitAcks(s.ctx, 25, shortTimeout))
	s.checkShortOutage(w, fault)
	s.must(voter.Heal(s.ctx))
	s.verify(noLoss, fault, w, nil)
}

// TestQuorumFailover_Faults checks that in quorum mode the standbys replace a failed primary without waiting for its
// lease to expire.
func TestQuorumFailover_Faults(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Network: cluster.Namespaces, HAProxy: true})
	// A vote against the leader must survive the restart, but must not block the voter forever.
	s.step("a lone voter follows the leader again after its agent restarts", func(s *scenario) {
		s.waitVoters(2)
		w := s.startWriter(cluster.WriterOptions{})
		primary := s.waitStable()
		fault := cluster.Mono()
		lone := s.Others(primary)[0]
		other := s.Others(primary)[1]
		// With the other voter down, this one can never reach a quorum.
		s.killAllButEtcd(other)
		s.must(primary.Freeze(s.ctx, cluster.Node))
		s.must(s.WaitFor(s.ctx, shortTimeout, "the voter to detect the loss of the leader", func(ctx context.Context) (bool, string) {
			resp, err := lone.HTTP(ctx, http.MethodGet, "/patroni", nil)
			return err == nil && strings.Contains(resp.Body, "lost_leader"), fmt.Sprint(resp, err)
		}))
		s.must(lone.Kill9(s.ctx, cluster.Agent))
		s.must(lone.Start())
		s.must(primary.Thaw(s.ctx))
		s.must(other.PowerOn(s.ctx))
		s.must(w.WaitAcks(s.ctx, 25, promoteTimeout))
		s.verify(noLoss, fault, w, nil)
	})
	s.step("the primary is isolated completely", func(s *scenario) {
		s.checkQuorumFailover(cutOff(cluster.FromEveryone), (*cluster.Member).Heal)
	})
	s.step("the primary is cut off from its standbys only", func(s *scenario) {
		s.checkQuorumFailover(cutOff(cluster.FromMembers), (*cluster.Member).Heal)
	})
	s.step("the primary's node is frozen and later resumes", func(s *scenario) {
		s.checkQuorumFailover(func(m *cluster.Member, ctx context.Context) error { return m.Freeze(ctx, cluster.Node) },
			(*cluster.Member).Thaw)
	})
}

// TestSync_SingleStandby checks synchronous mode, in which commits wait for one selected standby.
func TestSync_SingleStandby(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{HAProxy: true, Mode: cluster.Synchronous})
	replaceStandby := func(what string, leave, back func(*cluster.Member)) {
		s.step("the synchronous standby "+what+" and is replaced", func(s *scenario) {
			s.waitStable()
			s.waitVoters(1)
			w := s.startWriter(cluster.WriterOptions{})
			fault := cluster.Mono()
			chosen := s.syncStandby()
			leave(chosen)
			s.waitVoters(1)
			// A restart may finish before the primary selects another standby.
			if now := s.syncStandby(); now == chosen && !now.Running() {
				s.Errorf("%s is still the synchronous standby", now.Name)
			}
			s.must(w.WaitAcks(s.ctx, 20, shortTimeout))
			s.checkSameServer(w, fault)
			back(chosen)
			s.verify(noLoss, fault, w, nil)
		})
	}
	replaceStandby("stops", func(m *cluster.Member) { s.must(m.Stop(s.ctx)) },
		func(m *cluster.Member) { s.must(m.Start()) })
	replaceStandby("is restarted", func(m *cluster.Member) {
		before := m.PostmasterPID()
		if a, err := m.HTTP(s.ctx, http.MethodPost, "/restart", map[string]any{}); err != nil || a.Code != http.StatusOK {
			s.Fatalf("/restart: %v %v", a, err)
		}
		if m.PostmasterPID() == before {
			s.Error("PostgreSQL was not restarted")
		}
	}, func(*cluster.Member) {})
	s.step("the primary's node fails", func(s *scenario) {
		s.waitVoters(1)
		w := s.startWriter(cluster.WriterOptions{})
		witness := s.startWitness()
		old := s.waitStable()
		fault := cluster.Mono()
		s.must(old.Crash(s.ctx))
		successor, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
		s.must(err)
		if took := cluster.Mono() - fault; took > s.Options.TTL/2 {
			s.Errorf("%s was promoted after %s with a TTL of %s: the failover waited for the lease to expire",
				successor.Name, took, s.Options.TTL)
		}
		// Commits may be blocked for longer. The asynchronous third member may have received WAL that the new leader
		// lacks, and must then be rewound first.
		s.waitWritesOn(w, successor)
		s.outage(w, fault)
		s.must(old.PowerOn(s.ctx))
		s.verify(noLoss, fault, w, witness)
	})
	s.step("commits block without data loss when both standbys fail", func(s *scenario) {
		s.waitVoters(1)
		w := s.startWriter(cluster.WriterOptions{})
		primary := s.waitStable()
		fault := cluster.Mono()
		s.killAllButEtcd(s.Others(primary)...)
		gone := cluster.Mono()
		s.must(s.Holds(s.ctx, s.Options.TTL/6, "no commit is acknowledged", func(context.Context) (bool, string) {
			acks := w.Ledger.Acks()
			last := acks[len(acks)-1]
			return last.Sent < gone, fmt.Sprintf("a commit sent %s after the last standby failed was acknowledged",
				last.Sent-gone)
		}))
		for _, m := range s.Others(primary) {
			s.must(m.PowerOn(s.ctx))
		}
		s.must(w.WaitAcks(s.ctx, 25, promoteTimeout))
		s.verify(noLoss, fault, w, nil)
	})
}

// TestSync_ModeChangesUnderLoad switches between the synchronous modes under write load, and checks that commits
// continue without standbys when the mode is not strict.
func TestSync_ModeChangesUnderLoad(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{HAProxy: true})
	s.step("quorum, on, off, quorum: no write fails", func(s *scenario) {
		primary := s.waitStable()
		w := s.startWriter(cluster.WriterOptions{DSN: primary.DSN(), ConnectTimeout: shortTimeout, StatementTimeout: shortTimeout})
		begin := cluster.Mono()
		s.patch(map[string]any{"synchronous_node_count": 2})
		s.waitSyncNames(primary, "ANY 2")
		s.patch(map[string]any{"synchronous_node_count": nil})
		s.waitSyncNames(primary, "ANY 1")
		s.patch(map[string]any{"synchronous_mode": true})
		s.waitVoters(1)
		s.disableSynchronousMode(primary)
		s.patch(map[string]any{"synchronous_mode": "quorum"})
		s.Options.Mode = cluster.Quorum
		s.waitVoters(2)
		s.must(w.WaitAcks(s.ctx, 20, shortTimeout))
		s.checkSameServer(w, begin)
		s.checkNoFailedWrites(w)
		s.verify(noLoss, begin, w, nil)
	})
	s.step("non-strict: a synchronous standby announces its shutdown", func(s *scenario) {
		s.patch(map[string]any{"synchronous_mode_strict": false})
		w := s.startWriter(cluster.WriterOptions{})
		leaving := s.standby()
		fault := cluster.Mono()
		s.must(leaving.Stop(s.ctx))
		if !leaving.Reported(cluster.Rule("stop.announce")) {
			s.Errorf("%s stopped without announcing it while commits depended on it", leaving.Name)
		}
		s.waitVoters(1)
		s.must(w.WaitAcks(s.ctx, 20, shortTimeout))
		s.checkSameServer(w, fault)
		s.must(leaving.Start())
		s.verify(noLoss, fault, w, nil)
	})
	s.step("non-strict: commits resume soon after both standbys fail", func(s *scenario) {
		s.waitVoters(2)
		w := s.startWriter(cluster.WriterOptions{})
		primary := s.waitStable()
		fault := cluster.Mono()
		s.killAllButEtcd(s.Others(primary)...)
		s.waitSyncNames(primary, "")
		s.must(w.WaitAcks(s.ctx, 20, shortTimeout))
		s.checkShortOutage(w, fault)
		for _, m := range s.Others(primary) {
			s.must(m.PowerOn(s.ctx))
		}
		s.waitVoters(2)
		s.verify(noLoss, fault, w, nil)
	})
}

// disableSynchronousMode makes a running cluster asynchronous.
func (s *scenario) disableSynchronousMode(primary *cluster.Member) {
	s.Helper()
	s.patch(map[string]any{"synchronous_mode": false})
	s.Options.Mode = cluster.Asynchronous
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "the sync key to be removed", func(ctx context.Context) (bool, string) {
		text, err := s.Get(ctx, "sync")
		return err == nil && text == "", fmt.Sprint(text, err)
	}))
	s.waitSyncNames(primary, "")
}

// waitSyncNames waits until the primary's synchronous_standby_names starts with prefix. An empty prefix requires an
// empty setting.
func (s *scenario) waitSyncNames(primary *cluster.Member, prefix string) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, recoveryTimeout, fmt.Sprintf("synchronous_standby_names to start with %q", prefix),
		func(ctx context.Context) (bool, string) {
			text, err := primary.SQL(ctx, "SHOW synchronous_standby_names")
			return err == nil && strings.HasPrefix(text, prefix) && (prefix != "" || text == ""), fmt.Sprint(text, err)
		}))
}

// TestFailsafe_EtcdOutage stops etcd in a cluster whose members promise the primary not to compete for the leader key.
func TestFailsafe_EtcdOutage(t *testing.T) {
	// Not parallel, because it asserts timing.
	s := newScenario(t, cluster.Options{
		Network: cluster.Namespaces, HAProxy: true,
		TTL: 7 * time.Second, // the outages last for several leases
	})
	s.step("the store is down for several TTLs and all members are reachable", func(s *scenario) {
		s.waitFailsafeMembers(len(s.Members))
		w := s.startWriter(cluster.WriterOptions{})
		witness := s.startWitness()
		old := s.waitStable()
		fault := cluster.Mono()
		_, err := s.Etcd.KillMajority(s.ctx)
		s.must(err)
		outage := 2 * s.Options.TTL
		if !s.Options.Etcd.IsEtcd() { // long enough for several timers of the observers to start again
			outage *= 3
		}
		s.checkUndisturbed(w, old, fault, outage)
		s.must(s.Etcd.Restore(s.ctx))
		s.checkUndisturbed(w, old, fault, s.Options.TTL)
		s.verify(noLoss, fault, w, witness)
	})
	s.step("the primary is demoted when etcd is down and a member is unreachable", func(s *scenario) {
		s.waitFailsafeMembers(len(s.Members))
		w := s.startWriter(cluster.WriterOptions{})
		witness := s.startWitness()
		primary := s.waitStable()
		missing := s.Others(primary)[0]
		fault := cluster.Mono()
		_, err := s.Etcd.KillMajority(s.ctx)
		s.must(err)
		s.must(missing.Partition(s.ctx, cluster.FromEveryone))
		gone := cluster.Mono()
		s.must(s.WaitFor(s.ctx, s.Options.TTL+shortTimeout, "the primary to step down", func(ctx context.Context) (bool, string) {
			code := primary.Code(ctx, "/primary")
			return code != http.StatusOK, fmt.Sprintf("/primary returned %d", code)
		}))
		s.checkNoWritesAfter(gone+s.Options.TTL, w.Ledger, witness.Ledger)
		s.must(missing.Heal(s.ctx))
		s.must(s.Etcd.Restore(s.ctx))
		s.waitStable()
		s.must(w.WaitAcks(s.ctx, 25, promoteTimeout))
		s.outage(w, fault)
		s.verify(noLoss, fault, w, witness)
	})
}

// waitFailsafeMembers waits until the failsafe key lists n members.
func (s *scenario) waitFailsafeMembers(n int) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, recoveryTimeout, fmt.Sprintf("%d members in the failsafe key", n),
		func(ctx context.Context) (bool, string) {
			text, err := s.Get(ctx, "failsafe")
			members := map[string]string{}
			if err == nil {
				err = json.Unmarshal([]byte(text), &members)
			}
			return err == nil && len(members) == n, fmt.Sprint(text, err)
		}))
}

// TestSync_RestartedPrimaryHidesUnconfirmedCommits checks that /primary fails after a crash until the standbys have
// caught up. Crash recovery makes commits visible that were still waiting for confirmation.
func TestSync_RestartedPrimaryHidesUnconfirmedCommits(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{HAProxy: true})
	s.waitVoters(2)
	primary := s.waitStable()
	for _, m := range s.Others(primary) {
		s.must(m.Freeze(s.ctx, cluster.Server))
	}
	resp := make(chan error, 1)
	go func() {
		_, err := primary.SQLOnce(s.ctx, "CREATE TABLE unconfirmed AS SELECT 1 AS id")
		resp <- err
	}()
	s.must(s.WaitFor(s.ctx, shortTimeout, "the commit to wait for a standby", func(ctx context.Context) (bool, string) {
		n, err := primary.SQL(ctx, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE 'CREATE TABLE unconfirmed%'")
		return n == "1", fmt.Sprint(n, err)
	}))
	s.must(primary.Kill9(s.ctx, cluster.Postmaster))
	if err := <-resp; err == nil {
		s.Fatal("a commit was acknowledged although all standbys are frozen")
	}
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "the primary to return with the table", func(ctx context.Context) (bool, string) {
		n, err := primary.SQL(ctx, "SELECT count(*) FROM unconfirmed WHERE NOT pg_is_in_recovery()")
		return n == "1", fmt.Sprint(n, err)
	}))
	s.must(s.Holds(s.ctx, 2*time.Second, "/primary keeps failing", func(ctx context.Context) (bool, string) {
		code := primary.Code(ctx, "/primary")
		return code != http.StatusOK, fmt.Sprintf("/primary returned %d", code)
	}))
	for _, m := range s.Others(primary) {
		s.must(m.Thaw(s.ctx))
	}
	s.waitStable()
}

// TestFencer_StaleDeadlineSparesStandby restarts a primary that was replaced by a quorum failover before its lease
// would have expired. Its fencer is still armed with the old deadline and must not kill the server, which is now a
// standby.
func TestFencer_StaleDeadlineSparesStandby(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{HAProxy: true})
	s.waitVoters(2)
	old := s.waitStable()
	s.must(old.Crash(s.ctx))
	deadline := cluster.Mono() + s.Options.TTL
	_, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
	s.must(err)
	s.must(old.PowerOn(s.ctx))
	s.must(s.WaitRole(s.ctx, old, "replica", recoveryTimeout))
	left := deadline - cluster.Mono()
	if left < 0 {
		s.Fatalf("inconclusive: the member rejoined %s after the old deadline", -left)
	}
	server := old.PostmasterPID()
	s.must(s.Holds(s.ctx, left+2*time.Second, "the standby keeps running", func(context.Context) (bool, string) {
		now := old.PostmasterPID()
		return now == server, fmt.Sprintf("postmaster PID changed from %d to %d", server, now)
	}))
}
