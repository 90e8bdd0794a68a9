package dcs_test

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// The recipient of the leader key and the reserved timeline follow from the decision.
func TestHandOverTo_UsesDecidedOffer(t *testing.T) {
	v := election.View{Self: election.Self{Name: "a"}, LeaderLease: election.LeaderLease{Revision: 7}, Policy: election.Policy{TTL: 10 * time.Second}}
	v.Store.Cluster.LeaderEpoch = election.LeaderEpoch{Epoch: 3, NextTimeline: 4, TTL: 20 * time.Second}
	v.Store.Cluster.Offers = []election.Offer{{Name: "b", Lease: 70, ModRevision: 9, TTL: 15 * time.Second}}
	act := election.HandOver{Candidate: "b", OfferRevision: 9}
	got, err := dcs.HandOverTo(&v, act, 90, 100, 5)
	if err != nil {
		t.Fatal(err)
	}
	record := election.Release{Name: "a", Checkpoint: 100, Timeline: 5, Reason: "switchover to b"}
	status := dcs.WithOptime(election.Status{}, 90)
	want := dcs.HandOver(dcs.HandOverSpec{
		LeaderRevision: 7, Offer: v.Store.Cluster.Offers[0], Seen: v.Store.Cluster, Release: record, Status: &status, ClearFailover: true,
		LeaderEpoch: election.LeaderEpoch{Epoch: 4, Holder: "b", ParentTimeline: 5, NextTimeline: 6, LSN: 100, Lease: 70, TTL: 20 * time.Second},
	})
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	act.OfferRevision = 8
	if _, err := dcs.HandOverTo(&v, act, 90, 100, 5); err == nil {
		t.Error("the key goes to a newer offer")
	}
	act.OfferRevision = 0
	if got, err := dcs.HandOverTo(&v, act, 90, 100, 5); err != nil || cmp.Diff(dcs.ReleaseLeader(7, record, &status), got) != "" {
		t.Errorf("the key is not released for a Patroni candidate without an offer: %v, %v", got, err)
	}
}

func TestForAction_WriteInitialize(t *testing.T) {
	v := election.View{Local: election.Local{SystemID: "42"}}
	for own, want := range map[int64]dcs.Txn{0: dcs.AdoptInitialize(election.Initialize{}, "42"), 7: dcs.WriteInitialize(7, election.Initialize{}, "42")} {
		v.LeaderLease.Revision = own
		if got, ok := dcs.ForAction(&v, election.WriteInitialize{}); !ok || cmp.Diff(want, got) != "" {
			t.Errorf("with the leader key of revision %d: %v", own, got)
		}
	}
	if _, ok := dcs.ForAction(&v, election.ReleaseLeader{}); ok {
		t.Error("an action that needs more than a write has a transaction")
	}
}
