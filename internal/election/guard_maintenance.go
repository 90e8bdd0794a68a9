package election

import (
	"slices"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This section checks the invariants of point-in-time recovery.

// restoreViolation checks that restored data takes no part in the cluster before it is accepted, and that discarded
// data takes none afterwards.
func restoreViolation(v *View, a Action) string {
	c, restored := &v.Store.Cluster, v.Local.Restore.ID != 0
	accepted := c.Restore.ID == v.Local.Restore.ID && c.Restore.Phase == RestoreAccepted &&
		c.LeaderEpoch.Holder == v.Self.Name
	uses := false // the action lets the local data lead, vote or confirm commits
	switch a := a.(type) {
	case RestoreToTarget:
		return overwriteForRestoreViolation(v)
	case EndRestore:
		onRestoredTimeline := accepted && v.Local.Timeline >= c.Restore.Floor
		anotherLeads := !v.LeaderLease.Held() && c.Leader.Present && c.Leader.Name != v.Self.Name
		if onRestoredTimeline || a.Stop && anotherLeads {
			return ""
		}
		return "refusing to end the restore: its data has not been promoted, and no other member is the leader"
	case AcquireLeader:
		return acquireAfterRestoreViolation(v, a, accepted)
	case Promote, StartPrimary:
		uses = !accepted
	case QuorumFailover, CastVote, Clone, ReuseData, ConvertData:
		uses = true
	case Follow:
		uses = a.Upstream != ""
	case StartStandby:
		uses = a.Upstream != ""
	default: // the other actions do not depend on a restore
	}
	if restored && uses {
		return "refusing to " + a.name() + ": the data directory belongs to a restore"
	}
	return ""
}

// overwriteForRestoreViolation checks that a restore overwrites only data that the leader or the archive also has.
func overwriteForRestoreViolation(v *View) string {
	c, l := &v.Store.Cluster, &v.Local
	cleanPrimary := l.CleanShutdown == pgstate.Yes && !l.Signal
	replaceable := l.Data == DataEmpty || cleanPrimary
	switch {
	case v.LeaderLease.Held():
		return "refusing to restore a backup: this member holds the leader key"
	case l.Restore.ID != 0:
		return "" // the data has already been given up
	case !c.Restore.Active() || c.Restore.Member != v.Self.Name:
		return "refusing to restore a backup: no restore of this member was requested"
	case !c.Restore.InPlace:
		return destroyViolation(v, c.Leader.Name)
	case c.Leader.Present || l.Server != ServerDown || !replaceable:
		return "refusing to restore in place: there is a leader, or the primary has not shut down cleanly"
	}
	return ""
}

// acquireAfterRestoreViolation checks the one acquisition that may discard acknowledged commits, and that no other
// acquisition brings them back.
func acquireAfterRestoreViolation(v *View, a AcquireLeader, accepted bool) string {
	c, l := &v.Store.Cluster, &v.Local
	r, manual := &c.Restore, c.Failover.Candidate == v.Self.Name && c.Failover.Leader == ""
	removesVoters := a.Sync != nil && a.Sync.Leader == v.Self.Name && len(openSets(*a.Sync)) == 0
	acceptedInThisEpoch := r.Phase == RestoreReady && r.Accept && r.AcceptEpoch == c.LeaderEpoch.Epoch
	// pg_upgrade starts the converted data on timeline 1, but it continues the last timeline of the old version.
	converted := c.Upgraded() && l.SystemID == c.Upgrade.NewSystemID && c.Upgrade.Timeline >= r.Floor
	onDiscardedTimeline := l.Timeline < r.Floor && !v.Policy.StandbyCluster && a.Revert == nil && !converted
	switch {
	case a.Restore == nil && v.LeaderLease.Held():
		return "" // the holder recreates its deleted key
	case a.Restore == nil && l.Restore.ID != 0:
		return "refusing to acquire the leader key: the data directory belongs to a restore"
	case a.Restore == nil && onDiscardedTimeline && !manual:
		return "refusing to acquire the leader key: the local timeline was discarded by a restore"
	case a.Restore == nil:
		return ""
	case r.ID != l.Restore.ID || !l.Restore.Paused:
		return "refusing to accept the restore: the server is not paused at its target"
	case !accepted && !acceptedInThisEpoch:
		return "refusing to discard commits: no operator has accepted the restore in this leader epoch"
	case a.Restore.Floor != a.LeaderEpoch.NextTimeline ||
		a.Restore.Floor <= max(r.ArchiveTimeline, c.LeaderEpoch.NextTimeline):
		return "refusing to accept the restore: its timeline is not above all earlier ones"
	case c.Sync.Active() && !removesVoters:
		return "refusing to accept the restore: voters with the discarded history could still elect a leader"
	}
	return ""
}

// This section checks the invariants of major upgrades.

// upgradeViolation checks that the converted data is not used before the commit, that the old data is not used after
// it, and that the version which the cluster needs is never deleted.
func upgradeViolation(v *View, a Action) string {
	c, record := &v.Store.Cluster, &v.Local.Upgrade
	u := &c.Upgrade
	outdated := u.Phase == UpgradeCommitted && v.Local.SystemID == u.OldSystemID &&
		c.Initialize.SystemID == u.NewSystemID
	if outdated && u.Kept == v.Self.Name {
		if why, decided := keptDataViolation(v, a); decided {
			return why
		}
	}
	switch a := a.(type) {
	case ConvertData:
		requestedHere := u.Phase == UpgradeRequested && u.Member == v.Self.Name
		if !requestedHere || record.ID != 0 || v.Local.SystemID != u.OldSystemID {
			return "refusing to convert the data: no upgrade of this data was requested"
		}
		return madeWritableViolation(v)
	case CommitUpgrade:
		return commitUpgradeViolation(v)
	case ReuseData:
		return reuseViolation(v, a)
	case EndUpgrade:
		return endUpgradeViolation(v, a)
	case AcquireLeader:
		if a.Revert != nil {
			return "refusing to revert the upgrade: this member does not keep the old version"
		}
		if (record.ID != 0 || outdated) && !v.LeaderLease.Held() { // the holder may recreate its deleted key
			return "refusing to acquire the leader key: the data belongs to an upgrade or to the previous version"
		}
	case Promote, StartPrimary, StartStandby, RestartServer, QuorumFailover, CastVote, Rewind, WriteInitialize:
		if record.ID != 0 || outdated {
			return "refusing to " + a.name() + ": the data belongs to an upgrade or to the previous version"
		}
	case Clone, Bootstrap, RestoreToTarget:
		if record.ID != 0 {
			return "refusing to overwrite data: the data directory belongs to an upgrade"
		}
	default: // the other actions do not depend on an upgrade
	}
	return ""
}

func commitUpgradeViolation(v *View) string {
	c, record := &v.Store.Cluster, &v.Local.Upgrade
	u := &c.Upgrade
	stoppedLeader := v.LeaderLease.Held() && v.Local.Server == ServerDown
	uncommitted := u.Phase == UpgradeRunning && c.Initialize.SystemID == u.OldSystemID
	verified := record.ID == u.ID && record.SystemID != ""
	if !stoppedLeader || !uncommitted || !verified {
		return "refusing to commit the upgrade: this member is not the leader, or has no verified data for it"
	}
	return ""
}

func endUpgradeViolation(v *View, a EndUpgrade) string {
	c, record := &v.Store.Cluster, &v.Local.Upgrade
	committed := record.Installing || record.SystemID != "" && c.Initialize.SystemID == record.SystemID
	mayBeCommitted := c.Upgrade.ID == record.ID && c.Upgrade.Phase != UpgradeFailed && !record.Standby
	switch {
	case record.ID == 0 || v.Local.Server != ServerDown:
		return "refusing to end the upgrade: there is none, or the server is not proven down"
	case a.Install && !committed:
		return "refusing to delete the old data: the upgrade is not committed"
	case !a.Install && (committed || mayBeCommitted):
		return "refusing to delete the converted data: the upgrade is committed, or may still be"
	}
	return ""
}

// reuseViolation checks that the local files have exactly the state that the leader has converted, and that the cluster
// keeps another copy besides the leader's.
func reuseViolation(v *View, a ReuseData) string {
	c, l := &v.Store.Cluster, &v.Local
	u := &c.Upgrade
	stoppedStandby := l.Data == DataCluster && l.Server == ServerDown && l.Signal && l.CleanShutdown == pgstate.Yes
	atCheckpoint := u.Checkpoint != 0 && l.Checkpoint == u.Checkpoint && l.Timeline == u.Timeline && l.LSN <= u.End
	otherCopy := slices.ContainsFunc(c.Members, func(m Member) bool {
		keepsOld := m.State == StateKept || m.State == StateOutdated && rebuiltLater(v, &m)
		return m.Name != v.Self.Name && m.Name != c.Leader.Name && (keepsOld || c.StreamsUpgraded(&m))
	})
	switch {
	case !c.Outdates(l.SystemID) || u.Reverted || l.Upgrade.ID != 0 || a.Source != u.Member:
		return "refusing to reuse the relation files: the source has not upgraded this data"
	case !stoppedStandby || !atCheckpoint:
		return "refusing to reuse the relation files: the standby did not stop at the leader's shutdown checkpoint"
	case !otherCopy:
		return "refusing to reuse the relation files: no other standby has a copy of the data"
	}
	return destroyViolation(v, a.Source)
}

// This section checks the invariants of the way back from a major upgrade.

// keptDataViolation checks an action of the standby that keeps the old version. Jobs are refused unless they are known
// to leave that data intact. decided is false if the checks for all outdated data apply.
func keptDataViolation(v *View, a Action) (why string, decided bool) {
	c := &v.Store.Cluster
	u := &c.Upgrade
	switch a := a.(type) {
	case StopServer, Demote:
		return "", true
	case StartStandby:
		if u.Revert != "" && a.Upstream == "" {
			return "", true
		}
	case AcquireLeader:
		if a.Revert != nil {
			return revertViolation(v, a), true
		}
	default:
	}
	if IsJob(a) {
		return "refusing to " + a.name() + ": the data is kept until the upgrade is finished", true
	}
	return "", false
}

// revertViolation checks the acquisition that discards all commits of the new version.
func revertViolation(v *View, a AcquireLeader) string {
	c := &v.Store.Cluster
	l := &v.Local
	r := a.Revert
	u := &c.Upgrade
	complete := u.End != 0 && l.LSN >= u.End && l.Timeline == u.Timeline
	outdatesNew := r.Phase == UpgradeCommitted && r.OldSystemID == c.Initialize.SystemID && r.NewSystemID == l.SystemID
	removesVoters := a.Sync != nil && a.Sync.Leader == v.Self.Name && len(openSets(*a.Sync)) == 0
	switch {
	case u.Revert != RevertAccepted || u.RevertEpoch != c.LeaderEpoch.Epoch:
		return "refusing to discard commits: no operator has accepted the revert in this leader epoch"
	case l.Server != ServerRunning || l.Role != pgstate.RoleStandby || !complete:
		return "refusing to revert the upgrade: the server is not a standby with all WAL of the old version"
	case !outdatesNew || c.Sync.Active() && !removesVoters:
		return "refusing to revert the upgrade: a member of the new version could still become the leader"
	case r.Timeline < c.LeaderEpoch.NextTimeline || a.LeaderEpoch.NextTimeline <= r.Timeline:
		return "refusing to revert the upgrade: its timeline is not above all earlier ones"
	}
	return ""
}
