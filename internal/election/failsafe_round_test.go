package election

import (
	"testing"
	"time"
)

func TestPromisedUntil(t *testing.T) {
	set, led := Cluster{FailsafeRev: 5}, Cluster{FailsafeRev: 5, Leader: Leader{Present: true}}
	patroni := Cluster{FailsafeRev: 5, Members: []Member{{Name: "p"}}}
	for _, r := range []struct {
		name              string
		c                 Cluster
		given, lost, want Instant
	}{
		{"nothing", set, 0, 0, 0},
		{"a promise", set, 50, 0, 50},
		{"the record is lost", set, 0, 100, 110},
		{"record lost, promise given since", set, 105, 100, 110},
		{"record lost, longer promise given since", set, 150, 100, 150},
		{"a Patroni member may have received a longer promise", patroni, 0, 100, 100 + PatroniTTL},
		{"no failsafe set, so no promise was requested", Cluster{}, 0, 100, 0},
		{"a leader exists, so there is no race", led, 50, 100, 50},
	} {
		if got := PromisedUntil(&r.c, 10, r.given, r.lost); got != r.want {
			t.Errorf("%s: until %d, want %d", r.name, got, r.want)
		}
	}
}

// Members of a set that may be in the store are contacted regardless of the outcome of the write.
func TestFailsafeRounds_UnsettledSetIsContacted(t *testing.T) {
	var f FailsafeRounds
	c := Cluster{Revision: 20, FailsafeRev: 5, Failsafe: []FailsafeMember{{Name: "a"}}}
	v := View{LeaderLease: LeaderLease{Revision: 10, Sent: time.Second}, Store: Store{Cluster: c}}
	if first, ok := f.BeginWrite(&v, []FailsafeMember{{Name: "a"}, {Name: "b"}}); !first || !ok {
		t.Fatal("the first write is refused")
	}
	if first, ok := f.BeginWrite(&v, nil); first || !ok {
		t.Fatal("a second write counts as the first, or is refused")
	}
	if r := f.Snapshot(v.LeaderLease, &c); len(r.Unsettled) != 2 || !r.UnsettledEmpty || len(r.Members) != 1 {
		t.Errorf("with two writes in flight: %+v", r)
	}
	c.FailsafeRev = 6
	if r := f.Snapshot(v.LeaderLease, &c); len(r.Unsettled) != 0 || r.UnsettledEmpty {
		t.Errorf("writes are still unsettled after the set changed: %+v", r)
	}
	if r := f.Snapshot(LeaderLease{}, &c); len(r.Members) != 0 {
		t.Errorf("a member without the leader lease has a set: %+v", r)
	}
}

func TestFailsafeRounds_NoWriteDuringRound(t *testing.T) {
	var f FailsafeRounds
	v := View{LeaderLease: LeaderLease{Revision: 10, Sent: 50}}
	f.BeginRound()
	if _, ok := f.BeginWrite(&v, nil); ok {
		t.Error("a set is written while promises are being requested")
	}
	f.RecordUnconfirmed(60)
	f.EndRound("the fencer is not responding", 70)
	if _, ok := f.BeginWrite(&v, nil); ok {
		t.Error("a set decided before the end of the round is written")
	}
	if r := f.Snapshot(v.LeaderLease, &Cluster{}); !r.FencerUnconfirmed || r.DoneAt != 70 || r.Refused == "" {
		t.Errorf("after the round: %+v", r)
	}
	if v.LeaderLease.Sent = 65; f.Snapshot(v.LeaderLease, &Cluster{}).FencerUnconfirmed {
		t.Error("the round is still unconfirmed after a later proof of ownership")
	}
	v.Failsafe.DoneAt = 70
	if _, ok := f.BeginWrite(&v, nil); !ok {
		t.Error("a set decided after the round is not written")
	}
}
