package election

import "slices"

// CaughtUp identifies the members that are known to have no more WAL than the member that starts a leader epoch.
// PostgreSQL lets a standby acknowledge any WAL that it has, from any history (docs/concepts/safety.md, hazard 21), so
// acknowledgments from all other members count only later.
type CaughtUp struct {
	Epoch uint64   // the leader epoch that this applies to
	All   bool     // the previous leader shut down cleanly, and the new one has all of its WAL
	Names []string // the counted voters; the new leader has at least as much WAL as each
}

// CaughtUpAtAcquisition returns the CaughtUp for the acquisition of a vacant leader key.
func CaughtUpAtAcquisition(v View, epoch uint64) CaughtUp {
	rel := v.Store.Cluster.Release
	return CaughtUp{Epoch: epoch, All: rel.LeaderRevision != 0 && rel.LeaderRevision == v.Store.Vacancy.Revision &&
		rel.Checkpoint != 0 && rel.Checkpoint <= v.Local.LSN && rel.Timeline == v.Local.Timeline}
}

// CaughtUpAtQuorumFailover returns the CaughtUp for a quorum failover.
func CaughtUpAtQuorumFailover(act QuorumFailover) CaughtUp {
	l := CaughtUp{Epoch: act.LeaderEpoch.Epoch}
	for _, vote := range act.Votes {
		l.Names = append(l.Names, vote.Name)
	}
	return l
}

// MayBeAhead returns those of the named standbys that may have received more WAL than this member, which is about to be
// promoted. A voter does not restore from the archive until it streams from the new leader.
func (l CaughtUp) MayBeAhead(v View, names []string) []string {
	c := &v.Store.Cluster
	switch {
	case c.Release.ModRevision == v.LeaderLease.Revision && c.Release.Checkpoint != 0:
		return nil // the handover waited until this member had all of the previous leader's WAL
	case l.Epoch != c.LeaderEpoch.Epoch || c.LeaderEpoch.Holder != v.Self.Name:
		l = CaughtUp{} // belongs to another leader epoch
	case l.All:
		return nil
	}
	return slices.DeleteFunc(slices.Clone(names), func(n string) bool { return slices.Contains(l.Names, n) })
}
