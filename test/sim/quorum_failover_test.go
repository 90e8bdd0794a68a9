package sim

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// quorumWorld returns a converged cluster in quorum mode, in which all standbys are voters, and its leader.
func quorumWorld(t *testing.T, seed uint64, cfg Config, nodes int) (*World, *node) {
	t.Helper()
	cfg.Sync = election.SyncPolicy{Mode: election.SyncQuorum, Nodes: nodes, FailoverTimeout: 700 * time.Millisecond}
	w := NewWorld(seed, cfg, true)
	t.Cleanup(w.Close)
	if !w.runUntil(bootstrapTimeout, func() bool {
		e := w.store.decoded().Sync.QuorumConfig
		return w.checks.unconverged() == "" && len(e.Sets) == 1 && len(e.Sets[0].Voters) == cfg.Members-1
	}) {
		t.Fatal("not converged: " + w.checks.unconverged())
	}
	return w, w.node(w.checks.holder)
}

// delayReplay keeps a standby's replay behind the WAL that it receives for d.
func (s *server) delayReplay(d time.Duration) {
	s.lagsUntil = s.w.now + d
	s.later(d, func() {
		s.replayed = s.disk().end()
		s.noteReplay()
	})
}

// A failover waits for the replay of a voter only if its vote is needed, and then no longer than that replay takes. No
// voter gives up meanwhile, whether or not the leader key expires.
func TestQuorumFailover_VoterReplays(t *testing.T) {
	t.Parallel()
	const vote, failover = 500 * time.Millisecond, 3 * time.Second // in simulated time, without replay
	for name, c := range map[string]struct {
		members, nodes int
		replay, wait   time.Duration
	}{
		"within the lease":   {3, 1, 5 * time.Second, 5 * time.Second},
		"beyond the lease":   {3, 1, 41 * time.Second, 41 * time.Second},
		"vote is not needed": {4, 2, time.Hour, 0},
	} {
		for seed := range uint64(5) {
			w, leader := quorumWorld(t, seed, FaultFree(c.members), c.nodes)
			slow := &w.nodes[(leader.index+1)%c.members].pg
			slow.delayReplay(c.replay)
			begin := w.now
			if !w.runUntil(time.Second, func() bool { return slow.replayed < slow.disk().end() }) {
				t.Fatalf("%s, seed %d: replay does not lag", name, seed)
			}
			leader.powerOff()
			w.runUntil(time.Minute, func() bool { return w.checks.holder != leader.name && w.checks.holder != "" })
			took, abandoned := w.now-begin, w.Rules["freeze.withdraw"]+w.Rules["freeze.thaw"]
			if took < c.wait || took > max(c.wait+vote, failover) || abandoned > 0 || w.violation != nil {
				t.Fatalf("%s, seed %d: elected after %s, %d steps to abandon a freeze, violation %v\n%s", name, seed, took,
					abandoned, w.violation, strings.Join(w.trace, "\n"))
			}
		}
	}
}

// Voters do not wait for the failover timeout if the leader refuses connections. If it is alive behind a firewall, its
// health check must nevertheless fail before that of its successor passes.
func TestQuorumFailover_LeaderRefusesConnections(t *testing.T) {
	t.Parallel()
	for seed := range uint64(20) {
		cfg := FaultFree(3)
		cfg.Refusals, cfg.Firewalls, cfg.Drift, cfg.PromoteMax = true, true, 240, 25*time.Millisecond
		w, leader := quorumWorld(t, seed, cfg, 1)
		w.runUntil(time.Second+time.Duration(seed)*10*time.Millisecond, func() bool { return false })
		if seed%2 == 0 {
			leader.kill("everything", time.Hour)
		} else {
			w.net.severBoth(leader.index, (leader.index+1)%3)
			w.net.severBoth(leader.index, (leader.index+2)%3)
		}
		early := w.runUntil(w.cfg.Sync.FailoverTimeout*5/8, func() bool { return w.Rules["freeze.probe"] > 0 })
		replaced := w.runUntil(time.Minute, func() bool {
			n := w.node(w.checks.holder)
			return n != nil && n != leader && w.checks.healthy(n)
		})
		if !early || !replaced || w.checks.healthy(leader) || w.violation != nil {
			t.Fatalf("seed %d: lost early %t, replaced %t, violation %v\n%s", seed, early, replaced, w.violation,
				strings.Join(w.trace, "\n"))
		}
	}
}

// Both voters have all WAL of the failed leader. One acquires the key and fails immediately, before it has observed the
// other. The remaining member must become the leader although neither failed node returns.
func TestQuorumFailover_NewLeaderFailsImmediately(t *testing.T) {
	t.Parallel()
	for seed := range uint64(20) {
		cfg := FaultFree(3)
		cfg.Sync = election.SyncPolicy{Mode: election.SyncQuorum, Nodes: 1, FailoverTimeout: 700 * time.Millisecond}
		cfg.CommitEvery = time.Second
		w := NewWorld(seed, cfg, true)
		defer w.Close()
		if !w.runUntil(bootstrapTimeout, func() bool { return w.checks.unconverged() == "" }) {
			t.Fatal("not converged: " + w.checks.unconverged())
		}
		caughtUp := func() bool {
			e := w.store.decoded().Sync.QuorumConfig
			return len(e.Sets) == 1 && len(e.Sets[0].Voters) == 2 && w.nodes[0].disk.end() == w.nodes[1].disk.end() &&
				w.nodes[1].disk.end() == w.nodes[2].disk.end()
		}
		for lost := range 2 {
			p := w.node(w.checks.holder)
			if lost == 0 && !w.runUntil(time.Minute, caughtUp) {
				t.Fatal("the standbys never caught up")
			}
			p.powerOff()
			if !w.runUntil(time.Minute, func() bool { return w.checks.holder != p.name }) {
				t.Errorf("seed %d: no member replaced the leader %s\n%s", seed, p.name, strings.Join(w.trace, "\n"))
				return
			}
		}
		if w.violation != nil {
			t.Errorf("seed %d: %s", seed, w.violation)
		}
	}
}
