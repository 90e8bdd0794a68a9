package election

import "github.com/pgha/pgha/internal/base/pgstate"

// This file checks the invariants of point-in-time recovery.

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
