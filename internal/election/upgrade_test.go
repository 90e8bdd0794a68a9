package election

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

const (
	upgradeID = 9
	newSystem = "7000000000000000002"
)

func inPhase(v View, phase UpgradePhase) View {
	c := &v.Store.Cluster
	c.Upgrade = Upgrade{
		ID: upgradeID, Member: "a", Phase: phase, From: 15, To: 18, OldSystemID: testSystem, Timeline: 1, ModRevision: 90,
	}
	if phase == UpgradeCommitted {
		c.Upgrade.NewSystemID, c.Initialize.SystemID = newSystem, newSystem
	}
	return v
}

// converted returns the View of the leader a after it has converted its data.
func converted(phase UpgradePhase) View {
	v := inPhase(healthyLeader(), phase)
	v.Local = Local{Data: DataForeign, Server: ServerDown, Upgrade: LocalUpgrade{ID: upgradeID, SystemID: newSystem}}
	return v
}

// outdatedStandby returns the View of the stopped standby b after a has been promoted on the new version. c is outdated too.
func outdatedStandby() View {
	v := inPhase(downStandby(), UpgradeCommitted)
	setMember(&v, "a", func(m *Member) { m.Timeline = 2 })
	setMember(&v, "c", func(m *Member) { m.State, m.ReplicationState = StateOutdated, "" })
	return v
}

func upgradeRows() []row {
	fail := func(why string) []Action { return []Action{FailUpgrade{Why: why}} }
	return append(reuseRows(), []row{
		{name: "requested", rule: "upgrade.begin", view: inPhase(healthyLeader(), UpgradeRequested), want: []Action{ConvertData{}}},
		{
			name: "upgrade interrupted before the record", rule: "leader.steady", view: inPhase(healthyLeader(), UpgradeRunning),
			also: []RuleID{"reconcile.upgrade_failed"}, want: fail("the agent on a stopped before the data was converted"),
		},
		{
			name: "canceled", rule: "job.upgrade_ended", view: converted(UpgradeFailed),
			with: func(v *View) { v.Job = Job{Kind: JobUpgrade, For: upgradeID} }, want: []Action{CancelJob{Why: "upgrade ended"}},
		},
		{name: "converted", rule: "upgrade.commit", view: converted(UpgradeRunning), want: []Action{CommitUpgrade{}}},
		{
			name: "converted after the lease was lost", rule: "upgrade.fail", view: converted(UpgradeRunning), problem: true,
			with: func(v *View) { v.LeaderLease, v.Store.Cluster.Leader = LeaderLease{}, Leader{} },
			want: fail("a is no longer the leader"), wake: raceRetry,
		},
		{name: "failed", rule: "upgrade.end", view: converted(UpgradeFailed), want: []Action{EndUpgrade{}}},
		{name: "committed", rule: "upgrade.end", view: converted(UpgradeCommitted), want: []Action{EndUpgrade{Install: true}}},
		{
			name: "only copy", rule: "upgrade.acquire", view: inPhase(vacant(), UpgradeCommitted), wake: raceRetry,
			with: func(v *View) {
				c := &v.Store.Cluster
				c.Upgrade.Member, c.Upgrade.Timeline, c.LeaderEpoch.Holder, v.Local.SystemID = "b", 3, "b", newSystem
				setProbe(v, "c", func(p *Probe) { p.Timeline = 1; p.LSN = 900 })
			},
			want: []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{
				Epoch: 2, Holder: "b", ParentTimeline: 1, NextTimeline: 4, LSN: 100, Lease: leaseOf("b"), StatusRevision: statusRev,
			}}},
		},
		{
			name: "old version stays out of the race", rule: "upgrade.stop_outdated", view: inPhase(vacant(), UpgradeCommitted),
			want: []Action{StopServer{Fast: true}},
		},
		{name: "first turn", rule: "upgrade.rebuild", view: outdatedStandby(), want: []Action{Clone{Source: "a", ConnURL: urlOf("a")}}},
		{
			name: "missed the end of its restore", rule: "upgrade.rebuild", view: outdatedStandby(),
			with: func(v *View) { v.Local.Restore.ID = 1 }, want: []Action{EndRestore{Stop: true}},
		},
		{
			name: "keeps its restore record during a pause", rule: "upgrade.rebuild", view: outdatedStandby(),
			with: func(v *View) { v.Local.Restore.ID, v.Policy.Pause = 1, true }, contains: "pghactl resume",
		},
		{
			name: "another standby is being cloned", rule: "upgrade.rebuild", view: outdatedStandby(), wake: time.Second,
			with: func(v *View) { setMember(v, "c", func(m *Member) { m.State = StateCreating }) }, contains: "c streaming",
		},
	}...)
}

func TestOutdatedDataRedundant_NeedsSecondCopy(t *testing.T) {
	other := func(change func(*Member)) func(*View) { return func(v *View) { setMember(v, "c", change) } }
	streaming := func(tl pgstate.Timeline) func(*View) {
		return other(func(m *Member) { m.State, m.ReplicationState, m.Timeline = StateRunning, "streaming", tl })
	}
	for _, c := range []struct {
		name   string
		change func(*View)
		want   bool
	}{
		{"a later member keeps the old version", func(*View) {}, true},
		{"a standby streams the new version", streaming(2), true},
		{"its key predates the commit", streaming(1), false},
		{"this member has the last turn", func(v *View) { v.Self.Name = "d" }, false},
		{"the other member is being cloned", other(func(m *Member) { m.State = StateCreating }), false},
		{"a former primary may have its own commits", func(v *View) { v.Local.Signal = false }, false},
		{"another cluster's data", func(v *View) { v.Local.SystemID = "7000000000000000003" }, false},
	} {
		v := outdatedStandby()
		setMember(&v, "b", func(m *Member) { m.State = StateOutdated })
		if c.change(&v); OutdatedDataRedundant(&v) != c.want {
			t.Errorf("%s: got %t, want %t", c.name, !c.want, c.want)
		}
	}
}

func TestGuard_RejectsUnsafeUpgrades(t *testing.T) {
	unverified := converted(UpgradeRunning)
	unverified.Local.Upgrade.SystemID = ""
	for _, c := range []struct {
		name   string
		view   View
		action Action
		want   string
	}{
		{"not requested", healthyLeader(), ConvertData{}, "no upgrade of this data"},
		{"unverified data", unverified, CommitUpgrade{}, "no verified data"},
		{"commit after a failure", converted(UpgradeFailed), CommitUpgrade{}, "refusing to commit"},
		{"start before the commit", converted(UpgradeRunning), StartPrimary{}, "belongs to an upgrade"},
		{"old data deleted early", converted(UpgradeRunning), EndUpgrade{Install: true}, "not committed"},
		{"commit may be in flight", converted(UpgradeRunning), EndUpgrade{}, "may still be"},
		{"new data deleted", converted(UpgradeCommitted), EndUpgrade{}, "is committed"},
		{"old version elected", inPhase(vacant(), UpgradeCommitted), AcquireLeader{}, "previous version"},
		{"old version votes", inPhase(vacant(), UpgradeCommitted), CastVote{}, "previous version"},
		{"clone without a leader", inPhase(vacant(), UpgradeCommitted), Clone{Source: "a"}, "no other member"},
	} {
		if got := Violation(c.view, Plan{Actions: []Action{c.action}}); !strings.Contains(got, c.want) {
			t.Errorf("%s: got violation %q, want it to contain %q", c.name, got, c.want)
		}
	}
}
