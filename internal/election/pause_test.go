package election

import (
	"testing"
	"time"
)

func TestPauseUnconfirmed(t *testing.T) {
	b, c := PauseReport{Name: "b", Paused: true}, PauseReport{Name: "c", Paused: true}
	for _, tt := range []struct {
		reports []PauseReport
		want    string
		refuted bool
	}{
		{[]PauseReport{b, c}, "", false},
		{[]PauseReport{b}, "c does not respond", false},
		{nil, "c does not respond", false},
		{[]PauseReport{{Name: "c"}}, "c is no longer paused", true},
		{[]PauseReport{b, {Name: "c", Paused: true, Primary: true}}, "c is a primary", true},
	} {
		v := healthyLeader()
		if got, refuted := PauseUnconfirmed(&v, tt.reports); got != tt.want || refuted != tt.refuted {
			t.Errorf("%+v: got %q, %t", tt.reports, got, refuted)
		}
	}
}

func TestNeedsPauseConfirmation_BeforeLeaseEnds(t *testing.T) {
	v := healthyLeader()
	v.Policy.Pause = true
	if NeedsPauseConfirmation(&v) {
		t.Error("needed although the store responds")
	}
	v.Now += testTTL/3 + time.Millisecond
	if !NeedsPauseConfirmation(&v) || !v.leads() {
		t.Error("not needed while the lease is still valid")
	}
	if v.Policy.Pause = false; NeedsPauseConfirmation(&v) {
		t.Error("needed without a pause")
	}
}

func TestUnfencedLeader(t *testing.T) {
	held, expired, released := healthyStandby().Store.Cluster, vacant().Store.Cluster, vacant().Store.Cluster
	released.Release = Release{Name: "a", LeaderRevision: leaderRev, ModRevision: statusRev}
	for name, tt := range map[string]struct {
		cluster Cluster
		want    string
	}{"held": {held, "a"}, "expired": {expired, "a"}, "released": {released, ""}, "never held": {Cluster{}, ""}} {
		if got := tt.cluster.UnfencedLeader(); got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
