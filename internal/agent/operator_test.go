package agent

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
)

// The leader refuses the request, and this agent sees only that it was removed (row R-108).
func TestAwaitSwitchover_DetectsRefusalByLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newIdleAgent(t, Options{})
		leader := election.Leader{Present: true, Name: "b", ModRevision: 5}
		a.facts.With(func(f *server.Facts) { f.Known.Revision, f.Known.Cluster.Leader = 11, leader })
		req := api.SwitchoverRequest{Leader: "b", Candidate: "c"}
		if r := a.awaitSwitchover(t.Context(), leader, req, time.Now(), 10); r.Outcome() != api.OutcomeFailed ||
			!strings.HasPrefix(r.Text, "Switchover failed: b refused") {
			t.Errorf("refused request: got %+v, want a failure that names the leader", r)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if r := a.awaitSwitchover(ctx, leader, req, time.Now(), 12); r.Outcome() != api.OutcomeUnknown {
			t.Errorf("request not yet observed: got %+v, want an unknown outcome", r)
		}
	})
}

func TestIsEligible_LocalMemberRespectsTags(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		tags     config.Tags
		eligible bool
	}{
		{nil, true},
		{config.Tags{"nofailover": true}, false},
		{config.Tags{"failover_priority": 0}, false},
		{config.Tags{"failover_priority": 0, "nofailover": false}, true}, // nofailover takes precedence
	} {
		a := newIdleAgent(t, Options{Config: &config.Config{Name: "a", Tags: tc.tags}})
		a.facts.With(func(f *server.Facts) { f.Responding = true })
		if got := a.isEligible(t.Context(), election.Member{Name: "a"}, true); got != tc.eligible {
			t.Errorf("tags %v: unexpected eligible = %t", tc.tags, got)
		}
	}
}
