package admin

import (
	"testing"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/election"
)

func TestReinit_NeedsAnotherMemberAsLeader(t *testing.T) {
	c := newTestCluster(t, "demo")
	state := c.state()
	leader, _ := state.Find("a")
	standby, _ := state.Find("b")
	expectError(t, c.Reinit(t.Context(), state, leader, ReinitOptions{}).Err, "is the leader")
	must(t, c.Reinit(t.Context(), state, standby, ReinitOptions{}).Err)
	state.Leader.Present = false
	expectError(t, c.Reinit(t.Context(), state, standby, ReinitOptions{}).Err, "has no leader")
	c.expectRequests("b reinitialize")
}

func TestWaitReinit_SucceedsOnlyOnNewDataDirectory(t *testing.T) {
	for _, tc := range []struct {
		state  election.MemberState
		dataID string
		want   api.Outcome
	}{
		{election.StateRunning, "new", api.OutcomeDone},
		{election.StateRunning, "old", api.OutcomeFailed},
		{election.StateStartFailed, "new", api.OutcomeFailed},
		{election.StateStarting, "new", api.OutcomeUnknown},
	} {
		c := newTestCluster(t, "demo")
		c.later("b", func(a *testAgent) { a.key.State = election.StateCreating })
		c.later("b", func(a *testAgent) { a.key.State, a.dataID = tc.state, tc.dataID })
		m, _ := c.state().Find("b")
		got := c.WaitReinit(t.Context(), m, c.DataID(t.Context(), m), waitLimit)
		if got.Outcome != tc.want || got.OK != (tc.want == api.OutcomeDone) {
			t.Errorf("%+v: got %+v", tc, got)
		}
	}
}
