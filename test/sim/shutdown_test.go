package sim

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// When one of two members stops cleanly, commits wait for it only in strict mode.
func TestShutdown_OneOfTwoMembers(t *testing.T) {
	t.Parallel()
	const resume = 5 * time.Second // in simulated time; less than the grace period of a voter
	for name, policy := range map[string]election.SyncPolicy{
		"asynchronous": {},
		"synchronous":  {Mode: election.SyncOn, Nodes: 1, FailoverTimeout: 3 * time.Second},
		"quorum":       {Mode: election.SyncQuorum, Nodes: 1, FailoverTimeout: 3 * time.Second},
		"strict":       {Mode: election.SyncQuorum, Nodes: 1, FailoverTimeout: 3 * time.Second, Strict: true},
	} {
		for seed := range 10 {
			cfg := FaultFree(2)
			cfg.Sync, cfg.CommitEvery = policy, 50*time.Millisecond
			w := NewWorld(uint64(seed), cfg, true)
			t.Cleanup(w.Close)
			converged := func() bool { return w.checks.unconverged() == "" }
			if !w.runUntil(bootstrapTimeout, converged) {
				t.Fatal("not converged: " + w.checks.unconverged())
			}
			leaving := w.nodes[(w.node(w.checks.holder).index+seed)%2] // the leader for even seeds
			leaving.agent.run(func() {
				leaving.agent.RequestStop(leaving.now())
				leaving.agent.Wake()
			})
			if !w.runUntil(time.Minute, func() bool { return w.Rules["stop.done"] > 0 }) {
				t.Fatalf("%s, seed %d: the agent did not exit", name, seed)
			}
			leaving.powerOff()
			acked, limit := w.checks.Acked, resume
			if policy.Strict {
				limit = time.Minute
			}
			resumed := w.runUntil(limit, func() bool { return w.checks.Acked > acked })
			if resumed == policy.Strict || w.violation != nil {
				t.Fatalf("%s, seed %d: commits resumed: %t, violation %v\n%s", name, seed, resumed, w.violation,
					strings.Join(w.trace, "\n"))
			}
		}
	}
}
