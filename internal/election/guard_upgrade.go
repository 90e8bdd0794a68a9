package election

import (
	"slices"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This file checks the invariants of major upgrades.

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
		keepsOld := m.State == StateKept || m.State == StateOutdated && m.Name > v.Self.Name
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
