package admin

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
)

var aToB = cluster.Move{Leader: "a", Candidate: "b"}

const pendingMove = `{"leader":"a","member":"b"}`

func TestSwitchover_SucceedsOnlyWhenCandidateAcceptsWrites(t *testing.T) {
	c := newTestCluster(t, "demo")
	c.put(dcs.KeyFailover, pendingMove)
	c.update("a", replies(api.SwitchoverRequest{}.StatusUnknown(time.Second)))
	c.steps = []func(){
		func() { c.store.SetFaults(memory.Faults{Partition: true}) },
		func() { c.store.SetFaults(memory.Faults{}) },
		func() { c.put(dcs.KeyLeader, "b") },
	}
	c.later("b", hasRole(api.RolePrimary))
	c.later("b", func(a *testAgent) { a.leads, a.key.Timeline = true, 2 })
	c.later("c", func(a *testAgent) { a.key.Timeline = 2 })
	result, err := c.Switchover(t.Context(), c.state(), aToB, waitLimit)
	must(t, err)
	if result.Leader != "b" || !slices.Equal(result.Rejoining, []string{"a"}) {
		t.Errorf("leader %q, rejoining %q; want b and a", result.Leader, result.Rejoining)
	}
	c.expectRequests("a switchover")
}

func TestSwitchover_DistinguishesFailureFromUnknownOutcome(t *testing.T) {
	for want, step := range map[string]func(*testCluster){
		"failed: c became the leader instead of b": func(c *testCluster) { c.lead("c", api.RolePrimary) },
		"failed: a is still the leader":            func(c *testCluster) { c.put(dcs.KeyFailover, "{}") },
		"is unknown: timed out":                    func(c *testCluster) { c.put(dcs.KeyLeader, "b") },
	} {
		c := newTestCluster(t, "demo")
		c.put(dcs.KeyFailover, pendingMove)
		c.steps = []func(){func() { step(c) }}
		_, err := c.Switchover(t.Context(), c.state(), aToB, waitLimit)
		expectError(t, err, want)
	}
}

func TestSwitchover_WritesToStoreOnlyIfNotDelivered(t *testing.T) {
	abort := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		panic(http.ErrAbortHandler)
	}))
	defer abort.Close()
	for name, tc := range map[string]struct {
		leader        func(*testAgent)
		want, written string
	}{
		"connection refused": {unreachable, "", "b"},
		"response lost":      {func(a *testAgent) { a.key.APIURL = abort.URL }, "is unknown", ""},
		"request refused":    {replies(api.PreconditionFailed("lag")), "switchover refused", ""},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTestCluster(t, "demo")
			c.update("a", tc.leader)
			_, err := c.Switchover(t.Context(), c.state(), aToB, 0)
			expectError(t, err, tc.want)
			if got := c.state().Failover.Candidate; got != tc.written {
				t.Errorf("the store has candidate %q, want %q", got, tc.written)
			}
		})
	}
}

func TestSwitchover_SparesLeaderElectedAfterConfirmation(t *testing.T) {
	for _, move := range []cluster.Move{aToB, {Failover: true, Candidate: "b"}} {
		c := newTestCluster(t, "demo")
		if !move.Failover { // otherwise the agent compares the leader
			c.update("a", unreachable)
		}
		confirmed := c.state()
		c.lead("c", api.RolePrimary)
		_, err := c.Switchover(t.Context(), confirmed, move, waitLimit)
		expectError(t, err, "the leader changed in the meantime")
		c.expectRequests()
		if !c.state().Failover.IsZero() {
			t.Errorf("the %s was written to the store", move.Kind())
		}
	}
}

func TestFlushSwitchover_WithoutAgentsCancelsOnlyConfirmedRequest(t *testing.T) {
	c := newTestCluster(t, "demo")
	for name := range c.agents {
		c.update(name, unreachable)
	}
	c.put(dcs.KeyFailover, `{"leader":"a","member":"b","scheduled_at":"2031-05-04T03:00:00+00:00"}`)
	confirmed := c.state()
	c.put(dcs.KeyFailover, `{"leader":"a","member":"c","scheduled_at":"2031-05-04T03:00:00+00:00"}`)
	_, err := c.FlushSwitchover(t.Context(), confirmed)
	expectError(t, err, "another client changed it")
	result, err := c.FlushSwitchover(t.Context(), c.state())
	if err != nil || result.Outcome != api.OutcomeDone || c.state().SwitchoverScheduled() {
		t.Errorf("got %+v, %v; the store has %+v", result, err, c.state().Failover)
	}
}
