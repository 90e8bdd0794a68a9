package admin

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Cluster implements GET /cluster, with which CheckResume probes the leader.
func (a *testAgent) Cluster(context.Context) (api.ClusterView, error) {
	a.owner.mu.Lock()
	defer a.owner.mu.Unlock()
	if a.lacksStore {
		return api.ClusterView{}, errors.New("no store")
	}
	return api.ClusterView{}, nil
}

func TestCommands_RefusedAfterFailoverDuringPrompt(t *testing.T) {
	c := newTestCluster(t, "demo")
	seen := c.state()
	c.lead("b", api.RolePrimary)
	results, err := c.Restart(t.Context(), seen, RestartRequest{Members: []string{"b"}})
	must(t, err)
	expectError(t, results[0].Err, "it became the leader in the meantime")
	m, _ := seen.Find("c")
	expectError(t, c.Reinit(t.Context(), seen, m, ReinitOptions{}).Err, "the leader changed in the meantime")
	c.expectRequests()
}

func TestSwitchover_RequestInStoreEndsWithWait(t *testing.T) {
	c := newTestCluster(t, "demo")
	c.update("a", unreachable)
	_, err := c.Switchover(t.Context(), c.state(), cluster.Move{Candidate: "b", Failover: true}, waitLimit)
	expectError(t, err, "failover refused: it had not started, so the request was withdrawn")
	if f := c.state().Failover; !f.IsZero() {
		t.Errorf("the store still has the request %+v", f)
	}
}

func TestSwitchover_StartedRequestOutlastsWait(t *testing.T) {
	c := newTestCluster(t, "demo")
	c.update("a", unreachable)
	c.later("a", func(a *testAgent) { a.key.State = election.StateStopping })
	_, err := c.Switchover(t.Context(), c.state(), cluster.Move{Leader: "a", Candidate: "b"}, waitLimit)
	expectError(t, err, "the outcome of the switchover is unknown")
	if c.state().Failover.IsZero() {
		t.Error("the request was removed during the handover")
	}
}

func TestResume_RefusedWithoutLeader(t *testing.T) {
	for name, fault := range map[string]func(*testAgent){
		"agent is down": unreachable, "agent lacks the store": func(a *testAgent) { a.lacksStore = true },
	} {
		t.Run(name, func(t *testing.T) {
			c := newTestCluster(t, "demo")
			c.put(dcs.KeyConfig, `{"pause":true}`)
			c.update("a", fault)
			_, err := c.SetPause(t.Context(), c.state(), PauseRequest{})
			for _, err := range []error{err, c.ReplaceConfig(t.Context(), c.state(), map[string]any{})} {
				expectError(t, err, "could not resume: the leader a does not respond")
				if hint := errhint.Of(err); !strings.HasSuffix(hint, "pghactl resume demo --without-leader") {
					t.Errorf("the hint is %q", hint)
				}
			}
			must(t, c.ReplaceConfig(t.Context(), c.state(), map[string]any{"pause": true, "loop_wait": 5}))
			_, err = c.SetPause(t.Context(), c.state(), PauseRequest{WithoutLeader: true})
			if must(t, err); c.state().Config.Pause {
				t.Error("the cluster is still paused")
			}
			c.expectRequests()
		})
	}
}
