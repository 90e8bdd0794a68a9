package admin

import (
	"testing"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
)

func TestRefresh_QueriesOnlyTheAgentsThatResponded(t *testing.T) {
	c := newTestCluster(t, "demo")
	state, err := c.Load(t.Context())
	must(t, err)
	o := c.Survey(t.Context(), state)
	const old = "an old rule"
	for i := range o.Reports {
		o.Reports[i].Now.Rule = old
	}
	o.Reports[0] = cluster.Report{Member: "a", Reach: cluster.TimedOut, Error: "timed out"} // it would now respond
	c.lead("b", api.RolePrimary)
	state, err = c.Load(t.Context())
	must(t, err)
	state.Members[2].APIURL = "invalid://" // c no longer responds

	got := c.Refresh(t.Context(), o, state)
	if r := got.Reports[0]; r.Reach != cluster.TimedOut || got.State.Leader.Name != "b" {
		t.Errorf("a was queried again, or the state is old: %+v", r)
	}
	if r := got.Reports[1]; !r.Reachable || r.Now.Rule == old || o.Reports[1].Now.Rule != old {
		t.Errorf("the report of b is old, or the earlier observation has changed: %+v", r)
	}
	if r := got.Reports[2]; r.Reachable || r.Error == "" || r.Reach != cluster.Reached {
		t.Errorf("c counts as verified, or has a cause that no survey has found: %+v", r)
	}
}
