package election

import (
	"fmt"
	"time"
)

// This file decides the way back from a major upgrade (docs/concepts/safety.md, "Reverting an upgrade"). One standby
// keeps its data of the old version. If an operator reverts the upgrade, it acquires the leader key in a transaction
// that records an upgrade in the opposite direction. The rules in upgrade.go then replace the data of the new version.

// RevertPhase is the progress of a revert. No phase has a lasting effect. The zero value means none.
type RevertPhase string

// Revert phases.
const (
	RevertRequested RevertPhase = "requested" // the kept standby starts its server
	RevertReady     RevertPhase = "ready"     // that server has all WAL of the old version
	RevertAccepted  RevertPhase = "accepted"  // the leader steps down, and the kept standby succeeds it
)

// StateKept is the published state of the standby that keeps the old version.
const StateKept MemberState = "kept"

// UpdateUpgrade replaces the upgrade key, provided that it still has Upgrade.ModRevision.
type UpdateUpgrade struct{ Upgrade Upgrade }

func (UpdateUpgrade) name() string { return "record the progress of the revert" }

// Revertible reports whether the cluster was upgraded with a kept standby, and that upgrade is not finished.
func (c *Cluster) Revertible() bool { return c.Upgraded() && c.Upgrade.Kept != "" }

// Keeps reports whether the named member must keep its data of the old version.
func (c *Cluster) Keeps(name string) bool { return c.Revertible() && c.Upgrade.Kept == name }

// Reverted reports whether the cluster's data is the result of a revert.
func (c *Cluster) Reverted() bool { return c.Upgraded() && c.Upgrade.Reverted }

// RevertPhase returns the phase of the revert in progress, or "". A new leader epoch ends a revert, so that a forgotten
// request cannot take effect later.
func (c *Cluster) RevertPhase() RevertPhase {
	if !c.Revertible() || c.Upgrade.RevertEpoch != c.LeaderEpoch.Epoch {
		return ""
	}
	return c.Upgrade.Revert
}

// DataKept reports whether the local data is the cluster's way back to the old version.
func (v *View) DataKept() bool { return v.DataOutdated() && v.Store.Cluster.Keeps(v.Self.Name) }

// reverting reports whether this member has the kept data, and a revert is in progress.
func (v *View) reverting() bool {
	otherLease := v.LeaderLease.Held() && v.Store.Revision >= v.LeaderLease.Revision
	return v.DataKept() && v.Store.Cluster.RevertPhase() != "" && !v.writable() && !otherLease
}

func keepOutdated(v *View) Plan {
	reason := fmt.Sprintf("this member keeps the PostgreSQL %d data for a revert of the upgrade",
		v.Store.Cluster.Upgrade.From)
	switch {
	case !v.down() || v.LeaderLease.Held():
		return stopOutdated(v)
	case len(v.Commands) > 0:
		why := reason + "; run pghactl upgrade finish first"
		return do("command refused: "+why, RefuseCommand{Command: v.Commands[0].ID, Why: why}).wake(shortRetry)
	}
	return waits(reason, "pghactl upgrade finish, or pghactl upgrade revert")
}

// revertRefusal returns the reason why the running kept standby cannot become the leader now, or "".
func revertRefusal(v *View) string {
	c, l := &v.Store.Cluster, &v.Local
	switch u := &c.Upgrade; {
	case c.Restore.Active():
		return "a restore is in progress"
	case u.End == 0 || l.LSN < u.End || l.Timeline != u.Timeline:
		return fmt.Sprintf("its WAL ends at %s on timeline %d, but the old version ended at %s on timeline %d",
			l.LSN, l.Timeline, u.End, u.Timeline)
	}
	after := *v
	after.Store.Cluster.Upgrade = Upgrade{} // the data will no longer be outdated
	return acceptRefusal(&after)
}

// revertUpgrade proves that the kept data works before the new version is stopped, and then makes it the cluster's.
func revertUpgrade(v *View) Plan {
	c := &v.Store.Cluster
	u := c.Upgrade
	switch {
	case v.LeaderLease.Held():
		return do("waiting to read the revert from the consensus store before promoting").wake(shortRetry)
	case v.down() && !v.Policy.Pause:
		return startStandby(v, fmt.Sprintf("starting PostgreSQL %d to revert the upgrade", u.From), StartStandby{})
	case !v.standby():
		return do("the upgrade is to be reverted, and PostgreSQL is not ready").wake(time.Second)
	case revertRefusal(v) != "":
		return problem("this member cannot revert the upgrade: "+revertRefusal(v), "").wake(time.Second)
	case u.Revert == RevertRequested:
		u.Revert = RevertReady
		return do("the kept data has all WAL of the old version", UpdateUpgrade{u}).wake(raceRetry)
	case u.Revert != RevertAccepted || c.Leader.Present:
		return waits("this member is ready to revert the upgrade", "the shutdown of the new version")
	case !vacancyProven(v):
		return waitForLease(v)
	}
	act := AcquireLeader{LeaderEpoch: nextLeaderEpoch(v)}
	act.Revert = &Upgrade{
		ID: u.ID + 1, Member: v.Self.Name, Phase: UpgradeCommitted, Reverted: true, From: u.To, To: u.From,
		OldSystemID: u.NewSystemID, NewSystemID: u.OldSystemID, Timeline: act.LeaderEpoch.NextTimeline - 1,
	}
	if released(c, v.Store.Vacancy) {
		act.Revert.End = c.Release.Checkpoint
	}
	act.Sync = newHistorySync(v, WaiverRevert) // the voters have the new version
	return do("reverting the upgrade; acquiring the leader key", act).wake(raceRetry)
}

// keptMemberReady reports whether a revert was accepted and the kept standby is still registered.
func keptMemberReady(v *View) bool {
	c := &v.Store.Cluster
	if c.RevertPhase() != RevertAccepted {
		return false
	}
	m := c.member(c.Upgrade.Kept)
	return m != nil && m.State == StateKept && v.mayRestoreCluster() && !c.Restore.Active()
}

// stepDownForRevert also applies to a server that does not work, which may be the reason for the revert.
func stepDownForRevert(v *View) Plan {
	const why = "an operator reverts the upgrade"
	switch {
	case v.down():
		return do("releasing the leader key: "+why, ReleaseLeader{Why: why})
	case v.Local.Server != ServerRunning:
		return problem("demoting PostgreSQL: "+why, "", Demote{Why: why})
	}
	return do("stopping PostgreSQL: "+why, StopServer{Fast: true, ReleaseAfter: true})
}

// revertRules precede upgradeRules, so that no rule for outdated data applies to the kept standby.
//
//nolint:gochecknoglobals // a constant in all but name
var revertRules = []rule{
	{
		id: "upgrade.revert",
		doc: "An operator reverts the upgrade. The kept standby starts its server and verifies that it has all WAL of " +
			"the old version. Once the last leader cannot write, it acquires the leader key. The same transaction " +
			"restores the old system identifier and removes all voters.",
		when: (*View).reverting,
		then: revertUpgrade,
	},
	{
		id: "upgrade.keep",
		doc: "This standby keeps the data of the old version until the upgrade is finished. Its server is stopped, and " +
			"the agent refuses a restart or a reinitialization.",
		when: (*View).DataKept,
		then: keepOutdated,
	},
	{
		id:  "upgrade.step_down",
		doc: "The kept standby is ready to revert the upgrade. The leader stops PostgreSQL and releases the leader key.",
		when: func(v *View) bool {
			return keptMemberReady(v) && v.leads() && v.Store.Revision >= v.LeaderLease.Revision
		},
		then: stepDownForRevert,
	},
	{
		id: "upgrade.yield",
		doc: "This member leaves the vacant leader key to the kept standby for up to five seconds. If another member " +
			"acquires it, the revert has failed and the cluster stays on the new version.",
		when: func(v *View) bool {
			follower := v.noLeader() && !v.LeaderLease.Held() && !v.writable()
			return follower && keptMemberReady(v) && v.Now-v.Store.Vacancy.Since < acceptTimeout
		},
		then: func(v *View) Plan {
			return waits("yielding the leader key to "+v.Store.Cluster.Upgrade.Kept+", which reverts the upgrade",
				ago(acceptTimeout)+" of waiting").wake(raceRetry)
		},
	},
}
