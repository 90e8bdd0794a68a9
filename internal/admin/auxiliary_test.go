package admin

import (
	"testing"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

func TestWaits_DelayedStandbyOnlyHasToRun(t *testing.T) {
	for _, auxiliary := range []bool{true, false} {
		c := newTestCluster(t, "demo")
		c.update("c", func(a *testAgent) {
			a.key.ReplicationState, a.key.XlogLocation = "", 1
			a.tags = map[string]any{"nofailover": true, "nosync": auxiliary}
		})
		// The key of a voter can still have nosync from before its restart.
		c.put(dcs.MemberKey("c"), string(dcs.EncodeMember(dcs.MemberData{
			Member: c.agents["c"].key, Tags: map[string]any{"nofailover": true, "nosync": true},
		})))
		want := "timed out"
		if auxiliary {
			want = ""
		}
		expectError(t, c.WaitCaughtUp(t.Context(), "c", true, waitLimit), want)
		expectError(t, c.waitRunning(t.Context(), "c", waitLimit), want)

		c.mu.Lock()
		c.agents["c"].key.State = election.StateStarting
		c.mu.Unlock()
		expectError(t, c.WaitCaughtUp(t.Context(), "c", false, waitLimit), "timed out")
	}
}
