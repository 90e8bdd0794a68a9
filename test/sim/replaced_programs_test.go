package sim

import (
	"testing"
	"time"
)

// No server is restarted for an update until the failover has elected a leader, and then only the one that must stream.
func TestReplacedPrograms_WritesResumeAfterFailover(t *testing.T) {
	t.Parallel()
	for seed := range uint64(16) {
		w, old := newSettledWorld(t, seed, shippedConfig(seed*4))
		for _, n := range w.nodes {
			n.pg.replaced = true
		}
		restarted := func() (count int) {
			for _, n := range w.nodes {
				if n != old && !n.pg.replaced {
					count++
				}
			}
			return count
		}
		w.run(time.Minute)
		if restarted() != 0 {
			t.Fatalf("seed %d: a voter restarted although it was streaming\n%s", seed, lastLines(w.trace, 60))
		}
		old.powerOff()
		cut := w.now
		reach(t, w, 10*time.Second, "a new leader", func() bool { return w.checks.holder != old.name && w.checks.holder != "" })
		acked := w.Acked
		reach(t, w, cut+10*time.Second-w.now, "a commit", func() bool { return w.Acked > acked })
		old.powerOn()
		if leader := settledLeader(t, w); w.Lost != 0 || restarted() != 1 || !leader.pg.replaced {
			t.Errorf("seed %d: %d commits were lost, and %d servers restarted", seed, w.Lost, restarted())
		}
	}
}
