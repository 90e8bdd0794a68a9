package agent

import (
	"slices"
	"testing"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
)

func TestFailsafe_RejectsRequestForAnotherMember(t *testing.T) {
	t.Parallel()
	a := newIdleAgent(t, Options{Config: &config.Config{Name: "d", Scope: "demo"}})
	for _, req := range []api.FailsafeRequest{
		{Name: "a", Extra: api.FailsafeExtra{To: "c", Scope: "demo"}}, {Name: "a", Extra: api.FailsafeExtra{To: "d", Scope: "other"}},
	} {
		if got, _ := a.Failsafe(t.Context(), req); got.OK() ||
			got.Text != "request reached the wrong member: this is member d of cluster demo" {
			t.Errorf("%+v: %+v", req, got)
		}
	}
}

func TestFailsafe_ResponsesUpdateMemberPositions(t *testing.T) {
	t.Parallel()
	a := newIdleAgent(t, Options{})
	before := []election.Member{{Name: "b", XlogLocation: 5}, {Name: "c", XlogLocation: 5}}
	a.facts.Known.Cluster.Members = before
	recordMemberPositions(&a.facts, []client.FailsafeResult{
		{Target: client.Target{Name: "b"}, LSN: 9}, {Target: client.Target{Name: "c"}},
	})
	if now := a.facts.Known.Cluster.Members; now[0].XlogLocation != 9 || now[1].XlogLocation != 5 ||
		before[0].XlogLocation != 5 {
		t.Errorf("got members %v and earlier view %v, want only b advanced and the earlier view unchanged", now, before)
	}
}

// While the store is unreachable, a standby receives slot positions in the primary's failsafe requests.
func TestFailsafe_RequestUpdatesSlotPositions(t *testing.T) {
	t.Parallel()
	a := newIdleAgent(t, Options{})
	a.facts.With(func(f *server.Facts) {
		recordSlotPositions(f, map[string]pgstate.LSN{"z": 3, "cdc": 7})
		recordSlotPositions(f, nil) // a request without slots keeps the previous positions
		want := []election.SlotPosition{{Name: "cdc", LSN: 7}, {Name: "z", LSN: 3}}
		if got := f.Known.Cluster.Status.Slots; !slices.Equal(got, want) {
			t.Errorf("got slots %v, want cdc at 7 and z at 3", got)
		}
	})
}
