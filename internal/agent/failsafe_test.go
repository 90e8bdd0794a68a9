package agent

import (
	"slices"
	"testing"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
	"github.com/pgha/pgha/internal/restapi/client"
)

func TestNobodyPromisesForAnother(t *testing.T) {
	t.Parallel()
	a := idle(t, Options{Config: &config.Config{Name: "d", Scope: "demo"}})
	for _, req := range []restapi.FailsafeRequest{{Name: "a", To: "c", Scope: "demo"}, {Name: "a", To: "d", Scope: "other"}} {
		if got, _ := a.Failsafe(t.Context(), req); got.OK() || got.Text != "this is d of demo" {
			t.Errorf("%+v: %+v", req, got)
		}
	}
}

func TestAPromiseSaysHowFarAMemberIs(t *testing.T) {
	t.Parallel()
	a := idle(t, Options{})
	before := []election.Member{{Name: "b", XlogLocation: 5}, {Name: "c", XlogLocation: 5}}
	a.facts.Known.Cluster.Members = before
	hearMembers(&a.facts, []client.FailsafeAnswer{{Target: client.Target{Name: "b"}, LSN: 9}, {Target: client.Target{Name: "c"}}})
	if now := a.facts.Known.Cluster.Members; now[0].XlogLocation != 9 || now[1].XlogLocation != 5 || before[0].XlogLocation != 5 {
		t.Errorf("now %v, before %v", now, before)
	}
}

// Without the store a standby hears from the primary how far the readers of slots are.
func TestAPromiseBringsThePositionsOfSlots(t *testing.T) {
	t.Parallel()
	a := idle(t, Options{})
	a.facts.With(func(f *server.Facts) {
		hearSlots(f, map[string]election.LSN{"z": 3, "cdc": 7})
		hearSlots(f, nil) // a primary that has none says nothing of those that were there
		want := []election.SlotPosition{{Name: "cdc", LSN: 7}, {Name: "z", LSN: 3}}
		if got := f.Known.Cluster.Status.Slots; !slices.Equal(got, want) {
			t.Errorf("got %v", got)
		}
	})
}
