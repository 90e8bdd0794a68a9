package sim

import (
	"testing"

	"github.com/pgha/pgha/internal/election"
)

// Waivers arrive at any moment, also during failovers, restores and upgrades. Only they allow commits without a
// standby, they lose no commit in an automatic failover, and they end.
func TestStrict_Waivers(t *testing.T) {
	t.Parallel()
	relaxed := 0
	for seed := range uint64(18) {
		cfg := Random(seed | SyncTasks | []uint64{0, Restores, Upgrades}[seed%3])
		cfg.Members, cfg.Waivers = 3, true
		cfg.Sync.Mode, cfg.Sync.Strict = election.SyncQuorum, true
		cfg.Kinds = []weighted{
			{"waive strict mode", 2},
			{"block all replication, waive strict mode", 4},
			{"power off", 2},
			{"kill agent", 1},
			{"stop agent", 2},
			{"isolate", 1},
			{"cut from store one way", 1},
			{"switchover", 1},
		}
		r := RunConfig(seed, cfg, false)
		if r.Violation != nil {
			t.Fatal(RunConfig(seed, cfg, true).Report(traceLines))
		}
		relaxed += r.Waived
	}
	if relaxed == 0 {
		t.Error("no waiver took effect")
	}
}
