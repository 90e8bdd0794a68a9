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

// longTTL is long enough that an event within a third of it cannot have waited for the lease to expire.
const longTTL = 30 * time.Second

// syncOptions returns the options for a cluster whose agents manage synchronous_standby_names.
func synchronous(t *testing.T, mode cluster.Mode, ttl time.Duration) cluster.Options {
	t.Helper()
	o := cluster.Options{HAProxy: true, TTL: ttl}
	if err := o.SetMode(mode); err != nil {
		t.Fatal(err)
	}
	return o
}

// waitVoters waits until the sync key lists n standbys and no change is in progress.
func (s *story) voters(n int) {
	s.Helper()
	s.ok(s.WaitVoters(s.ctx, n, healTime))
}

// syncStandby returns the only standby in the sync key.
func (s *story) chosen() *cluster.Member {
	s.Helper()
	text, err := s.Get(s.ctx, "sync")
	s.ok(err)
	for _, m := range s.Members {
		if strings.Contains(text, fmt.Sprintf("%q:%q", "sync_standby", m.Name)) {
			return m
		}
	}
	s.Fatalf("the sync key does not list exactly one standby: %s", text)
	return nil
}

// faultFunc injects a fault into a member, or undoes one.
type strike func(*cluster.Member, context.Context) error

func cutOff(from cluster.From) strike {
	return func(m *cluster.Member, ctx context.Context) error { return m.Partition(ctx, from) }
}

// checkQuorumFailover injects a fault into the primary under load, waits for writes on the new primary and undoes the
// fault. The failover must not wait for the lease, cause split brain or lose a commit. By the time the new primary
// reports its role, the old one must no longer do so, even to local clients.
func (s *story) takenFrom(fault, undo strike) {
	s.Helper()
	s.voters(2)
	w := s.load(cluster.WriterOptions{})
	witness := s.witness()
	old := s.settle()
	begin := cluster.Mono()
	s.ok(fault(old, s.ctx))
	successor, err := s.WaitPrimary(s.ctx, promoteTime, old)
	s.ok(err)
	if code := old.LocalCode(s.ctx, "/primary"); code == http.StatusOK {
		s.Errorf("%s still reports itself as primary after %s was promoted", old.Name, successor.Name)
	}
	s.resumed(w, successor)
	s.soon(w, begin)
	s.ok(undo(old, s.ctx))
	s.judge(nothingLost, begin, w, witness)
}

// TestQuorumFailover_Faults checks that in quorum mode the standbys replace a failed primary without waiting for its
// lease to expire.
func TestQuorumFailover_Faults(t *testing.T) {
	t.Parallel()
	o := synchronous(t, cluster.Quorum, longTTL)
	o.Network = cluster.Namespaces
	s := begin(t, o)
	s.chapter("the primary's node fails", func(s *story) {
		s.takenFrom((*cluster.Member).PowerOff, (*cluster.Member).PowerOn)
	})
	s.chapter("the primary is isolated completely", func(s *story) {
		s.takenFrom(cutOff(cluster.FromEveryone), (*cluster.Member).Heal)
	})
	s.chapter("the primary is cut off from its standbys only", func(s *story) {
		s.takenFrom(cutOff(cluster.FromMembers), (*cluster.Member).Heal)
	})
	s.chapter("the primary's node is frozen and later resumes", func(s *story) {
		s.takenFrom(func(m *cluster.Member, ctx context.Context) error { return m.Freeze(ctx, cluster.Node) }, (*cluster.Member).Thaw)
	})
	s.chapter("isolating a voter does not cause a failover", func(s *story) {
		s.voters(2)
		w := s.load(cluster.WriterOptions{})
		primary := s.settle()
		voter := s.Others(primary)[0]
		fault := cluster.Mono()
		s.ok(voter.Partition(s.ctx, cluster.FromEveryone))
		s.staysPrimary(primary, s.Options.TTL/3)
		s.ok(w.WaitAcks(s.ctx, 25, noticeTime))
		s.soon(w, fault)
		s.ok(voter.Heal(s.ctx))
		s.judge(nothingLost, fault, w, nil)
	})
	s.chapter("manual failover from a hung primary", failoverFromAHungServer(nothingLost))
	s.chapter("switchover under load", func(s *story) {
		s.voters(2)
		w := s.load(cluster.WriterOptions{})
		witness := s.witness()
		start := cluster.Mono()
		for range 2 {
			old := s.settle()
			s.voters(2)
			candidate := s.Others(old)[0]
			fault := cluster.Mono()
			s.post("/switchover", map[string]any{"leader": old.Name, "candidate": candidate.Name}, http.StatusOK, candidate.Name)
			s.ok(s.WaitRole(s.ctx, candidate, "primary", promoteTime))
			s.resumed(w, candidate)
			s.soon(w, fault)
		}
		s.judge(nothingLost, start, w, witness)
	})
}

// TestKill_QuorumMode kills the processes on the primary's node, individually and in combination. A surviving agent
// releases the leader key when its server is down, so the standbys take over without waiting for the failover timeout.
func TestKill_QuorumMode(t *testing.T) {
	t.Parallel()
	s := begin(t, synchronous(t, cluster.Quorum, longTTL))
	for _, kinds := range []cluster.Kind{
		cluster.Postmaster,
		cluster.Server,
		cluster.Agent | cluster.Server,
		cluster.Fencers,
		cluster.Agent | cluster.Fencers,
		cluster.Agent | cluster.Fencers | cluster.Server,
	} {
		s.chapter(fmt.Sprintf("kill -9 of %s", kinds), func(s *story) {
			s.voters(2)
			w := s.load(cluster.WriterOptions{})
			witness := s.witness()
			old := s.settle()
			fault := cluster.Mono()
			s.ok(old.Kill9(s.ctx, kinds))
			if kinds&cluster.Server == 0 {
				s.ok(old.Start())
			}
			s.stillServed(w, old)
			s.soon(w, fault)
			s.ok(old.PowerOn(s.ctx))
			s.judge(nothingLost, fault, w, witness)
		})
	}
}

// TestQuorumFailover_VoterRestart kills a voter's agent while its WAL receiver is frozen. A vote against the leader
// must survive the restart, but must not block the voter forever.
func TestQuorumFailover_VoterRestart(t *testing.T) {
	t.Parallel()
	o := synchronous(t, cluster.Quorum, longTTL)
	o.Network = cluster.Namespaces
	s := begin(t, o)
	s.chapter("a lone voter follows the leader again after its agent restarts", func(s *story) {
		s.voters(2)
		w := s.load(cluster.WriterOptions{})
		primary := s.settle()
		fault := cluster.Mono()
		lone := s.Others(primary)[0]
		other := s.Others(primary)[1]
		// With the other voter down, this one can never reach a quorum.
		s.ok(other.PowerOff(s.ctx))
		s.ok(primary.Freeze(s.ctx, cluster.Node))
		s.ok(s.WaitFor(s.ctx, noticeTime, "the voter to detect the loss of the leader", func(ctx context.Context) (bool, string) {
			answer, err := lone.HTTP(ctx, http.MethodGet, "/patroni", nil)
			return err == nil && strings.Contains(answer.Body, "lost_leader"), fmt.Sprint(answer, err)
		}))
		s.ok(lone.Kill9(s.ctx, cluster.Agent))
		s.ok(lone.Start())
		s.ok(primary.Thaw(s.ctx))
		s.ok(other.PowerOn(s.ctx))
		s.ok(w.WaitAcks(s.ctx, 25, promoteTime))
		s.judge(nothingLost, fault, w, nil)
	})
}

// TestSync_SingleStandby checks synchronous mode, in which commits wait for one selected standby.
func TestSync_SingleStandby(t *testing.T) {
	t.Parallel()
	o := synchronous(t, cluster.Synchronous, longTTL)
	o.DCS["synchronous_mode_strict"] = true
	s := begin(t, o)
	leaves := func(what string, leave, back func(*cluster.Member)) {
		s.chapter("the synchronous standby "+what+" and is replaced", func(s *story) {
			s.settle()
			s.voters(1)
			w := s.load(cluster.WriterOptions{})
			fault := cluster.Mono()
			chosen := s.chosen()
			leave(chosen)
			s.voters(1)
			// A restart may finish before the primary selects another standby.
			if now := s.chosen(); now == chosen && !now.Running() {
				s.Errorf("%s is still the synchronous standby", now.Name)
			}
			s.ok(w.WaitAcks(s.ctx, 20, noticeTime))
			s.steady(w, fault)
			back(chosen)
			s.judge(nothingLost, fault, w, nil)
		})
	}
	leaves("stops", func(m *cluster.Member) { s.ok(m.Stop(s.ctx)) }, func(m *cluster.Member) { s.ok(m.Start()) })
	leaves("is restarted", func(m *cluster.Member) {
		before := m.PostmasterPID()
		if a, err := m.HTTP(s.ctx, http.MethodPost, "/restart", map[string]any{}); err != nil || a.Code != http.StatusOK {
			s.Fatalf("/restart: %v %v", a, err)
		}
		if m.PostmasterPID() == before {
			s.Error("PostgreSQL was not restarted")
		}
	}, func(*cluster.Member) {})
	s.chapter("the primary's node fails", func(s *story) {
		s.voters(1)
		w := s.load(cluster.WriterOptions{})
		witness := s.witness()
		old := s.settle()
		fault := cluster.Mono()
		s.ok(old.PowerOff(s.ctx))
		successor, err := s.WaitPrimary(s.ctx, promoteTime, old)
		s.ok(err)
		if took := cluster.Mono() - fault; took > s.Options.TTL/2 {
			s.Errorf("%s was promoted after %s with a TTL of %s: the failover waited for the lease to expire", successor.Name, took, s.Options.TTL)
		}
		// Commits may be blocked for longer. The asynchronous third member may have received WAL that the new leader
		// lacks, and must then be rewound first.
		s.resumed(w, successor)
		s.outage(w, fault)
		s.ok(old.PowerOn(s.ctx))
		s.judge(nothingLost, fault, w, witness)
	})
	s.chapter("commits block without data loss when both standbys fail", func(s *story) {
		s.voters(1)
		w := s.load(cluster.WriterOptions{})
		primary := s.settle()
		fault := cluster.Mono()
		for _, m := range s.Others(primary) {
			s.ok(m.PowerOff(s.ctx))
		}
		gone := cluster.Mono()
		s.ok(s.Holds(s.ctx, s.Options.TTL/6, "no commit is acknowledged", func(context.Context) (bool, string) {
			acks := w.Ledger.Acks()
			last := acks[len(acks)-1]
			return last.Sent < gone, fmt.Sprintf("a commit sent %s after the last standby failed was acknowledged", last.Sent-gone)
		}))
		for _, m := range s.Others(primary) {
			s.ok(m.PowerOn(s.ctx))
		}
		s.ok(w.WaitAcks(s.ctx, 25, promoteTime))
		s.judge(nothingLost, fault, w, nil)
	})
}

// TestSync_ModeChangesUnderLoad switches between the synchronous modes under write load, and checks that commits
// continue without standbys when the mode is not strict.
func TestSync_ModeChangesUnderLoad(t *testing.T) {
	t.Parallel()
	s := begin(t, cluster.Options{HAProxy: true, TTL: longTTL})
	s.chapter("off, quorum, on, off: no write fails", func(s *story) {
		primary := s.settle()
		w := s.load(cluster.WriterOptions{DSN: primary.DSN(), ConnectTimeout: noticeTime, StatementTimeout: noticeTime})
		begin := cluster.Mono()
		s.patch(map[string]any{"synchronous_mode": "quorum"})
		s.voters(2)
		s.patch(map[string]any{"synchronous_node_count": 2})
		s.waitsFor(primary, "ANY 2")
		s.patch(map[string]any{"synchronous_node_count": nil})
		s.waitsFor(primary, "ANY 1")
		s.patch(map[string]any{"synchronous_mode": true})
		s.voters(1)
		s.patch(map[string]any{"synchronous_mode": false})
		s.ok(s.WaitFor(s.ctx, healTime, "the sync key to be removed", func(ctx context.Context) (bool, string) {
			text, err := s.Get(ctx, "sync")
			return err == nil && text == "", fmt.Sprint(text, err)
		}))
		s.waitsFor(primary, "")
		s.ok(w.WaitAcks(s.ctx, 20, noticeTime))
		s.steady(w, begin)
		s.unfailing(w)
		s.judge(nothingLost, begin, w, nil)
	})
	s.chapter("non-strict: a synchronous standby announces its shutdown", func(s *story) {
		s.patch(map[string]any{"synchronous_mode": "quorum"})
		s.voters(2)
		w := s.load(cluster.WriterOptions{})
		leaving := s.standby()
		fault := cluster.Mono()
		s.ok(leaving.Stop(s.ctx))
		if !leaving.Logged("stop.announce") {
			s.Errorf("%s stopped without announcing it while commits depended on it", leaving.Name)
		}
		s.voters(1)
		s.ok(w.WaitAcks(s.ctx, 20, noticeTime))
		s.steady(w, fault)
		s.ok(leaving.Start())
		s.judge(nothingLost, fault, w, nil)
	})
	s.chapter("non-strict: commits resume soon after both standbys fail", func(s *story) {
		s.voters(2)
		w := s.load(cluster.WriterOptions{})
		primary := s.settle()
		fault := cluster.Mono()
		for _, m := range s.Others(primary) {
			s.ok(m.PowerOff(s.ctx))
		}
		s.waitsFor(primary, "")
		s.ok(w.WaitAcks(s.ctx, 20, noticeTime))
		s.soon(w, fault)
		for _, m := range s.Others(primary) {
			s.ok(m.PowerOn(s.ctx))
		}
		s.voters(2)
		s.judge(nothingLost, fault, w, nil)
	})
}

// waitSyncNames waits until the primary's synchronous_standby_names starts with prefix. An empty prefix requires an
// empty setting.
func (s *story) waitsFor(primary *cluster.Member, prefix string) {
	s.Helper()
	s.ok(s.WaitFor(s.ctx, healTime, fmt.Sprintf("synchronous_standby_names to start with %q", prefix), func(ctx context.Context) (bool, string) {
		text, err := primary.SQL(ctx, "SHOW synchronous_standby_names")
		return err == nil && strings.HasPrefix(text, prefix) && (prefix != "" || text == ""), fmt.Sprint(text, err)
	}))
}

// TestFailsafe_EtcdOutage stops etcd in a cluster whose members promise the primary not to compete for the leader key.
func TestFailsafe_EtcdOutage(t *testing.T) {
	t.Parallel()
	s := begin(t, cluster.Options{
		Network: cluster.Namespaces, HAProxy: true, TTL: 7 * time.Second, DCS: map[string]any{"failsafe_mode": true},
	})
	s.chapter("etcd is down for two TTLs and all members are reachable", func(s *story) {
		s.failsafeOf(len(s.Members))
		w := s.load(cluster.WriterOptions{})
		witness := s.witness()
		old := s.settle()
		fault := cluster.Mono()
		_, err := s.Etcd.KillMajority(s.ctx)
		s.ok(err)
		s.undisturbed(w, old, fault, 2*s.Options.TTL)
		s.ok(s.Etcd.Restore(s.ctx))
		s.undisturbed(w, old, fault, s.Options.TTL)
		s.judge(nothingLost, fault, w, witness)
	})
	s.chapter("the primary is demoted when etcd is down and a member is unreachable", func(s *story) {
		s.failsafeOf(len(s.Members))
		w := s.load(cluster.WriterOptions{})
		witness := s.witness()
		primary := s.settle()
		missing := s.Others(primary)[0]
		s.ok(missing.Partition(s.ctx, cluster.FromEveryone))
		fault := cluster.Mono()
		_, err := s.Etcd.KillMajority(s.ctx)
		s.ok(err)
		gone := cluster.Mono()
		s.ok(s.WaitFor(s.ctx, s.Options.TTL+noticeTime, "the primary to step down", func(ctx context.Context) (bool, string) {
			code := primary.Code(ctx, "/primary")
			return code != http.StatusOK, fmt.Sprintf("/primary returned %d", code)
		}))
		s.nobodyWrites(gone+s.Options.TTL, w.Ledger, witness.Ledger)
		s.ok(missing.Heal(s.ctx))
		s.ok(s.Etcd.Restore(s.ctx))
		s.settle()
		s.ok(w.WaitAcks(s.ctx, 25, promoteTime))
		s.outage(w, fault)
		s.judge(nothingLost, fault, w, witness)
	})
}

// waitFailsafeMembers waits until the failsafe key lists n members.
func (s *story) failsafeOf(n int) {
	s.Helper()
	s.ok(s.WaitFor(s.ctx, healTime, fmt.Sprintf("%d members in the failsafe key", n), func(ctx context.Context) (bool, string) {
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
	s := begin(t, synchronous(t, cluster.Quorum, longTTL))
	s.patch(map[string]any{"synchronous_mode_strict": true})
	s.voters(2)
	primary := s.settle()
	for _, m := range s.Others(primary) {
		s.ok(m.Freeze(s.ctx, cluster.Server))
	}
	answer := make(chan error, 1)
	go func() {
		_, err := primary.SQL(s.ctx, "CREATE TABLE unconfirmed AS SELECT 1 AS id")
		answer <- err
	}()
	s.ok(s.WaitFor(s.ctx, noticeTime, "the commit to wait for a standby", func(ctx context.Context) (bool, string) {
		n, err := primary.SQL(ctx, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE 'CREATE TABLE unconfirmed%'")
		return n == "1", fmt.Sprint(n, err)
	}))
	s.ok(primary.Kill9(s.ctx, cluster.Postmaster))
	if err := <-answer; err == nil {
		s.Fatal("a commit was acknowledged although all standbys are frozen")
	}
	s.ok(s.WaitFor(s.ctx, healTime, "PostgreSQL to restart with the table", func(ctx context.Context) (bool, string) {
		n, err := primary.SQL(ctx, "SELECT count(*) FROM unconfirmed")
		return n == "1", fmt.Sprint(n, err)
	}))
	s.ok(s.Holds(s.ctx, 2*time.Second, "/primary keeps failing", func(ctx context.Context) (bool, string) {
		code := primary.Code(ctx, "/primary")
		return code != http.StatusOK, fmt.Sprintf("/primary returned %d", code)
	}))
	for _, m := range s.Others(primary) {
		s.ok(m.Thaw(s.ctx))
	}
	s.settle()
}

// TestFencer_StaleDeadlineSparesStandby restarts a primary that was replaced by a quorum failover before its lease
// would have expired. Its fencer is still armed with the old deadline and must not kill the server, which is now a
// standby.
func TestFencer_StaleDeadlineSparesStandby(t *testing.T) {
	t.Parallel()
	s := begin(t, synchronous(t, cluster.Quorum, longTTL))
	s.voters(2)
	old := s.settle()
	s.ok(old.PowerOff(s.ctx))
	deadline := cluster.Mono() + s.Options.TTL
	_, err := s.WaitPrimary(s.ctx, promoteTime, old)
	s.ok(err)
	s.ok(old.PowerOn(s.ctx))
	s.ok(s.WaitRole(s.ctx, old, "replica", healTime))
	left := deadline - cluster.Mono()
	if left < 0 {
		s.Fatalf("inconclusive: the member rejoined %s after the old deadline", -left)
	}
	server := old.PostmasterPID()
	s.ok(s.Holds(s.ctx, left+2*time.Second, "the standby keeps running", func(context.Context) (bool, string) {
		now := old.PostmasterPID()
		return now == server, fmt.Sprintf("postmaster PID changed from %d to %d", server, now)
	}))
}
