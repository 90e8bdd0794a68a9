package sim

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
)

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
