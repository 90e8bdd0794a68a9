package election

import "github.com/pgha/pgha/internal/base/pgstate"

// This file checks the invariants of the way back from a major upgrade.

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
