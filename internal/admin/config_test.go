package admin

import (
	"slices"
	"testing"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/election"
)

func TestReplaceConfig_ReportsWhatWasWritten(t *testing.T) {
	for name, tc := range map[string]struct {
		fault        func(*testCluster)
		want, stored string
	}{
		"no fault": {func(*testCluster) {}, "", `{"ttl":60}`},
		"concurrent edit": {
			func(c *testCluster) { c.put(dcs.KeyConfig, `{"ttl":50}`) }, "nothing was written", `{"ttl":50}`,
		},
		"response lost": {
			func(c *testCluster) { c.store.SetFaults(memory.Faults{Writes: memory.UnknownDone}) },
			dcs.ErrUnknownOutcome.Error(), `{"ttl":60}`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTestCluster(t, "demo")
			confirmed := c.state()
			tc.fault(c)
			expectError(t, c.ReplaceConfig(t.Context(), confirmed, map[string]any{"ttl": 60}), tc.want)
			if got := string(c.state().Config.Raw); got != tc.stored {
				t.Errorf("the store has %s, want %s", got, tc.stored)
			}
		})
	}
}

func TestSetPause_TriesEachMemberLeaderFirst(t *testing.T) {
	c := newTestCluster(t, "demo")
	c.lead("c", api.RolePrimary)
	c.update("c", replies(api.WriteFailed()))
	c.update("a", unreachable)
	_, err := c.SetPause(t.Context(), c.state(), PauseRequest{Pause: true})
	must(t, err)
	c.expectRequests("c config", "b config")
	c.update("b", unreachable)
	_, err = c.SetPause(t.Context(), c.state(), PauseRequest{})
	expectError(t, err, "no member of cluster demo accepted the change")
}

func TestSetPause_WaitsForEachRunningMember(t *testing.T) {
	for state, want := range map[election.MemberState]string{
		election.StateRunning: "not yet seen by c",
		election.StateStopped: "",
	} {
		c := newTestCluster(t, "demo")
		c.update("c", func(a *testAgent) { a.key.State = state })
		c.later("a", func(a *testAgent) { a.key.Pause = true })
		c.later("b", func(a *testAgent) { a.key.Pause = true })
		result, err := c.SetPause(t.Context(), c.state(), PauseRequest{Pause: true, Wait: true})
		expectError(t, err, want)
		if !slices.Equal(result.SeenBy, []string{"a", "b"}) {
			t.Errorf("c is %s: seen by %q", state, result.SeenBy)
		}
	}
}
