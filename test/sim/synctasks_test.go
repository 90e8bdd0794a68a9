package sim

import (
	"testing"

	"github.com/pgha/pgha/internal/election"
)

func TestSyncTasks_RunAndKeepInvariants(t *testing.T) {
	t.Parallel()
	runs := map[string]int{}
	for seed, tried := uint64(SyncTasks), 0; tried < 30; seed++ {
		if Random(seed).Sync.Mode == election.SyncOff {
			continue
		}
		tried++
		for id, n := range try(t, seed).Rules {
			runs[id] += n
		}
	}
	for _, task := range []string{ranAdmit, ranPreload} {
		if t.Logf("%s: %d runs", task, runs[task]); runs[task] == 0 {
			t.Errorf("%s never ran", task)
		}
	}
}
