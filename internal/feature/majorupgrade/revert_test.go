package majorupgrade

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
)

// No agent acts on the request, as when the kept data does not start.
func TestRevert_TimeoutWithdrawsRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := memory.NewServer(func() time.Duration { return 0 }).Store("/service/demo")
		u := &Upgrader{Env: feature.Env{
			Store:    store,
			Snapshot: func() dcs.Snapshot { s, _ := store.Load(t.Context()); return s },
			Status:   func() *api.State { return &api.State{Decisions: []api.Decision{{Reason: "disk full"}}} },
		}}
		txn := dcs.WriteUpgrade(election.Upgrade{
			ID: 7, Phase: election.UpgradeCommitted, From: 18, To: 19, Kept: "c",
			OldSystemID: "7000000000000000001", NewSystemID: "7000000000000000002",
		})
		txn.Then = append(txn.Then, dcs.Op{Key: dcs.KeyInitialize, Value: []byte("7000000000000000002")},
			dcs.Op{Key: dcs.MemberKey("c"), Value: dcs.EncodeMember(dcs.MemberData{
				Member: election.Member{State: election.StateKept, PghaVersion: "1"},
			})})
		if err := u.apply(t.Context(), txn); err != nil {
			t.Fatal(err)
		}
		_, err := u.runRevert(t.Context(), u.Env, &feature.Execution{Params: []byte(`{"upgrade": 7}`), Attempt: 1})
		if want := "stays on PostgreSQL 19: timeout while starting PostgreSQL 18: disk full"; err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got the error %v, want %q", err, want)
		}
		if c := u.cluster(); c.RevertPhase() != "" || !c.Keeps("c") {
			t.Errorf("the request remains, or the way back is lost: %+v", c.Upgrade)
		}
	})
}

func TestChooseKept_NeedsStandbyThatCanLead(t *testing.T) {
	c := election.Cluster{Leader: election.Leader{Name: "c"}, Members: []election.Member{
		{Name: "a"}, {Name: "b"}, {Name: "c"}, {Name: "d", Tags: election.Tags{NoFailover: true, NoSync: true}},
	}}
	for _, row := range []struct {
		name     string
		required int
		want     string
	}{{"", 0, "b"}, {"a", 1, "a"}, {"a", 2, ""}, {"c", 0, ""}, {"d", 0, ""}, {"unknown", 0, ""}} {
		var found findings
		if got := found.chooseKept(&c, row.name, row.required); got != row.want || found.blocked() != (got == "") {
			t.Errorf("%+v: got %q, %v", row, got, found)
		}
	}
	c.Members = c.Members[1:]
	if got := new(findings).chooseKept(&c, "", 0); got != "" {
		t.Errorf("%s is kept, although no other standby can lead", got)
	}
}
