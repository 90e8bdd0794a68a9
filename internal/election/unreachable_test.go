package election

import (
	"testing"
	"time"
)

// unreachableFor returns the View of a voter after checks of the leader's port have failed. Each element is true if the
// other voter was reachable in that check.
func unreachableFor(exclusive ...bool) View {
	v := syncVoter()
	v.Policy.StallTimeout = 3 * NetworkCheckInterval
	for _, e := range exclusive {
		v.Unreachable = v.Unreachable.With(leaderRev, testNow-time.Minute, e, "i/o timeout")
	}
	return v
}

func TestUnreachable_LeaderIsLostOnlyIfFailoverHelps(t *testing.T) {
	changed := func(change func(*View)) View {
		v := unreachableFor(true, true, true)
		change(&v)
		return v
	}
	for name, tt := range map[string]struct {
		view           View
		reported, lost bool
	}{
		"one check":                   {unreachableFor(true), false, false},
		"before the timeout":          {unreachableFor(true, true), true, false},
		"at the timeout":              {unreachableFor(true, true, true), true, true},
		"other voter unreachable":     {unreachableFor(false, false, false), true, false},
		"whole network was cut":       {unreachableFor(true, true, false, true, true), true, false},
		"stall_timeout is zero":       {changed(func(v *View) { v.Policy.StallTimeout = 0 }), true, false},
		"checks of an earlier key":    {changed(func(v *View) { v.Unreachable.Revision-- }), false, false},
		"the heartbeats fail too":     {changed(func(v *View) { v.LeaderHeartbeat.Refused = lostAfter }), false, true},
		"leader of a standby cluster": {changed(func(v *View) { v.Policy.StandbyCluster = true }), true, false},
		"no voter may lead": {changed(func(v *View) {
			setMember(v, "b", func(m *Member) { m.Tags.NoFailover = true })
			setMember(v, "c", func(m *Member) { m.Tags.NoFailover = true })
		}), true, false},
	} {
		if reported, lost := ReportsUnreachable(&tt.view), tt.view.lost(); reported != tt.reported || lost != tt.lost {
			t.Errorf("%s: reported %t, lost %t", name, reported, lost)
		}
	}
}

func TestNetworkCheckTargets_OnlyServingLeader(t *testing.T) {
	v := syncVoter()
	if leader, others := NetworkCheckTargets(&v); leader == nil || len(others) != 1 || others[0].Name != "c" {
		t.Errorf("got %v and %v, want a and c", leader, others)
	}
	for name, change := range map[string]func(*Member){
		"stalled":    func(m *Member) { m.Stalled = true },
		"restarting": func(m *Member) { m.State = StateRestarting },
		"upgrading":  func(m *Member) { m.State = StateUpgrading },
	} {
		v := syncVoter()
		setMember(&v, "a", change)
		if leader, _ := NetworkCheckTargets(&v); leader != nil {
			t.Errorf("a leader that is %s is checked", name)
		}
	}
}
