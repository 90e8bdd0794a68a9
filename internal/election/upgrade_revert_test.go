package election

import (
	"strings"
	"testing"
	"time"
)

// keeping returns v after an upgrade in which b was kept.
func keeping(v View, phase RevertPhase) View {
	v = inPhase(v, UpgradeCommitted)
	c := &v.Store.Cluster
	v.Store.Revision = c.Revision
	c.Upgrade.Kept, c.Upgrade.End, c.Upgrade.Revert, c.Upgrade.RevertEpoch = "b", 100, phase, c.LeaderEpoch.Epoch
	setMember(&v, "b", func(m *Member) { m.State = StateKept })
	return v
}

func revertAcquisition() AcquireLeader {
	return AcquireLeader{
		LeaderEpoch: LeaderEpoch{
			Epoch: 2, Holder: "b", ParentTimeline: 1, NextTimeline: 2, LSN: 100, Lease: leaseOf("b"), StatusRevision: statusRev,
		},
		Revert: &Upgrade{
			ID: upgradeID + 1, Member: "b", Phase: UpgradeCommitted, Reverted: true, From: 18, To: 15,
			OldSystemID: newSystem, NewSystemID: testSystem, Timeline: 1,
		},
	}
}

func revertRows() []row {
	upgraded := func(v *View) { v.Local.SystemID = newSystem }
	return []row{
		{name: "kept", rule: "upgrade.keep", view: keeping(outdatedStandby(), "")},
		{
			name: "the kept standby takes no turn", rule: "upgrade.rebuild", view: keeping(outdatedStandby(), ""),
			with: func(v *View) { v.Self.Name = "c" }, want: []Action{Clone{Source: "a", ConnURL: urlOf("a")}},
		},
		{name: "revert requested", rule: "upgrade.revert", view: keeping(outdatedStandby(), RevertRequested), want: []Action{StartStandby{}}},
		{
			name: "kept data is complete", rule: "upgrade.revert", view: keeping(vacant(), RevertRequested), wake: raceRetry,
			want: []Action{UpdateUpgrade{keeping(vacant(), RevertReady).Store.Cluster.Upgrade}},
		},
		{
			name: "kept data lacks WAL", rule: "upgrade.revert", view: keeping(vacant(), RevertRequested), wake: time.Second,
			with: func(v *View) { v.Local.LSN-- }, problem: true, contains: "its WAL ends at",
		},
		{name: "revert not accepted yet", rule: "upgrade.revert", view: keeping(vacant(), RevertReady)},
		{
			name: "revert accepted", rule: "upgrade.revert", view: keeping(vacant(), RevertAccepted), wake: raceRetry,
			want: []Action{revertAcquisition()},
		},
		{
			name: "revert of an earlier epoch", rule: "upgrade.keep", view: keeping(vacant(), RevertAccepted),
			with: func(v *View) { v.Store.Cluster.LeaderEpoch.Epoch++ }, want: []Action{StopServer{Fast: true}},
		},
		{
			name: "leader during a revert", rule: "upgrade.step_down", view: keeping(healthyLeader(), RevertAccepted),
			with: upgraded, want: []Action{StopServer{Fast: true, ReleaseAfter: true}},
		},
		{
			name: "standby during a revert", rule: "upgrade.yield", view: keeping(vacant(), RevertAccepted), wake: raceRetry,
			with: func(v *View) { upgraded(v); v.Self.Name, v.Store.Vacancy.Since = "c", v.Now },
		},
	}
}

func TestGuard_RejectsUnsafeReverts(t *testing.T) {
	revert := revertAcquisition()
	for _, c := range []struct {
		name   string
		change func(*View, *Cluster)
		action Action
		want   string
	}{
		{"clone", func(*View, *Cluster) {}, Clone{Source: "a"}, "is kept"},
		{"promotion", func(*View, *Cluster) {}, Promote{}, "is kept"},
		{"streaming", func(*View, *Cluster) {}, StartStandby{Upstream: "a"}, "is kept"},
		{"election", func(*View, *Cluster) {}, AcquireLeader{}, "previous version"},
		{"finished", func(_ *View, c *Cluster) { c.Upgrade.Kept = "" }, revert, "does not keep"},
		{"new version", func(v *View, _ *Cluster) { v.Local.SystemID = newSystem }, revert, "does not keep"},
		{"not accepted", func(_ *View, c *Cluster) { c.Upgrade.Revert = RevertReady }, revert, "no operator"},
		{"later epoch", func(_ *View, c *Cluster) { c.LeaderEpoch.Epoch++ }, revert, "no operator"},
		{"missing WAL", func(v *View, _ *Cluster) { v.Local.LSN-- }, revert, "all WAL"},
		{"voters remain", func(_ *View, c *Cluster) { c.Sync.Leader = "a" }, revert, "could still become"},
		{"timeline in use", func(_ *View, c *Cluster) { c.LeaderEpoch.NextTimeline = 2 }, revert, "timeline"},
		{"leader runs", func(_ *View, c *Cluster) { c.Leader.Present = true }, revert, "still exists"},
	} {
		v := keeping(vacant(), RevertAccepted)
		c.change(&v, &v.Store.Cluster)
		if got := Violation(v, Plan{Actions: []Action{c.action}}); !strings.Contains(got, c.want) {
			t.Errorf("%s: got violation %q, want it to contain %q", c.name, got, c.want)
		}
	}
}

func TestSuccessors_NoneForAcceptedRevert(t *testing.T) {
	for phase, want := range map[RevertPhase]int{RevertReady: 1, RevertAccepted: 0} {
		v := keeping(healthyLeader(), phase)
		v.Local.SystemID = newSystem
		if got := len(Successors(&v)); got != want {
			t.Errorf("%s: got %d successors, want %d", phase, got, want)
		}
	}
}
