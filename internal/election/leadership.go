package election

import "time"

// Leadership is determined by the revision of the leader key that this agent wrote and by the time left on its lease.

// shortRetry is the decision interval while waiting for an imminent fact, such as a new lease for a deleted key.
const shortRetry = 50 * time.Millisecond

// leads reports whether this member is the leader: it holds the key at its own revision, no newer observation
// contradicts that, and the lease has not entered its margin.
func (v *View) leads() bool {
	return v.LeaderLease.Held() && !v.keyTaken() && v.Now < v.LeaderLease.DemoteAt(v.Policy.Margin)
}

// leadsRunning reports whether this member leads and its server is a running primary.
func (v *View) leadsRunning() bool { return v.primary() && v.leads() }

// leadsStandbyCluster reports whether this member leads a standby cluster.
func (v *View) leadsStandbyCluster() bool { return v.Policy.StandbyCluster && v.leads() }

// followsRemote reports whether this member leads a standby cluster and its server is a running standby.
func (v *View) followsRemote() bool { return v.standby() && v.leadsStandbyCluster() }

// leadsReady reports whether this member leads and its server is running in the role that the cluster requires.
func (v *View) leadsReady() bool { return v.leadsRunning() || v.followsRemote() }

// toBePromoted reports whether this member leads and its server still has to be promoted.
func (v *View) toBePromoted() bool { return v.leads() && v.standby() && !v.Policy.StandbyCluster }

// otherLeads reports whether another member, or an earlier incarnation of this one, holds the leader key.
func (v *View) otherLeads() bool { return v.Store.Cluster.Leader.Present && !v.LeaderLease.Held() }

// noLeader reports whether the leader key is absent. Its last holder may still be writing.
func (v *View) noLeader() bool { return !v.Store.Cluster.Leader.Present }

// snapshotOld reports whether the snapshot predates this member's leader lease, and therefore shows the previous
// leader's quorum configuration.
func (v *View) snapshotOld() bool {
	return v.LeaderLease.Held() && v.Store.Cluster.Revision < v.LeaderLease.Revision
}

// keyMoved reports whether a snapshot newer than the leader lease shows the key at another revision.
func (v *View) keyMoved() bool {
	c := &v.Store.Cluster
	newer := c.Revision > v.LeaderLease.Revision ||
		v.LeaderLease.Revision == v.Store.Rollback.LeaderEpoch.ModRevision // or the store has lost the lease's epoch in a rollback
	otherKey := c.Leader.Present && c.Leader.ModRevision != v.LeaderLease.Revision
	return v.LeaderLease.Held() && newer && otherKey
}

// keyReattached reports whether the key has the revision of the leader lease, but is attached to another lease. That is
// possible only after a rollback, when revisions repeat.
func (v *View) keyReattached() bool {
	l := &v.Store.Cluster.Leader
	return l.ModRevision == v.LeaderLease.Revision && l.Lease != v.LeaderLease.Lease
}

// keyOnOwnLease reports whether the leader key is attached to this agent's lease. Only this agent or a leader that
// hands the key over attaches it there.
func (v *View) keyOnOwnLease() bool {
	l := v.Store.Cluster.Leader
	onOwnLease := v.Lease != 0 && l.Lease == v.Lease
	return l.Present && onOwnLease && l.Name == v.Self.Name
}

// keyTaken reports whether another member has taken the key. The watch may show this agent's own write, such as the
// recreation of a deleted key, before the response arrives; that is no reason to demote.
func (v *View) keyTaken() bool {
	return v.keyMoved() && !v.keyOnOwnLease() ||
		v.LeaderLease.Held() && v.otherLeaderEpoch() && !v.Store.Cluster.Leader.Present
}

// otherLeaderEpoch reports whether another member started an epoch after this member won its leader lease. If the key
// is absent now, it was that member's key that was deleted.
func (v *View) otherLeaderEpoch() bool {
	r := v.Store.Cluster.LeaderEpoch
	return r.ModRevision > v.LeaderLease.Revision && r.Holder != v.Self.Name
}

// keyVanished reports whether a snapshot newer than the leader lease shows no leader key.
func (v *View) keyVanished() bool {
	c := &v.Store.Cluster
	deleted := c.Revision > v.LeaderLease.Revision && !c.Leader.Present
	return v.LeaderLease.Held() && deleted && !v.otherLeaderEpoch()
}

// unleasedKey reports whether the leader key has no lease. Agents never write such a key.
func (v *View) unleasedKey() bool {
	l := &v.Store.Cluster.Leader
	return l.Present && l.Lease == 0
}

// adoptKey returns the plan for a leader key that is attached to this member's lease. A handover writes the release
// record in the same transaction as the key.
func adoptKey(v *View) Plan {
	c := &v.Store.Cluster
	reason := "the leader key is attached to this member's lease; verifying ownership with the consensus store"
	if c.Release.ModRevision == c.Leader.ModRevision && c.Release.Name != v.Self.Name &&
		v.Fencer.Revision != c.Leader.ModRevision {
		reason = c.Release.Name + " handed the leader key over to this member"
	}
	return do(reason, AdoptHandOver{Revision: c.Leader.ModRevision})
}

// waitForOwnName returns the plan for a leader key that has this member's name, but is not backed by a leader lease.
func waitForOwnName(v *View) Plan {
	reason := "the leader key contains this member's name but was not written by this agent"
	if v.Fencer.Revision == v.Store.Cluster.Leader.ModRevision {
		reason = "this member's leader lease has ended, but the last known state of the consensus store still has its leader key"
	}
	return problem(reason, "release or expiry of the leader key, or a quorum failover", startForReads(v)...)
}
