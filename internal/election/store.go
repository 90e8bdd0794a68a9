package election

// Store is what is known of the consensus store.
type Store struct {
	// Seen: the cluster was read at least once in this life of the agent.
	Seen bool
	// FreshAt is when the store last answered anything.
	FreshAt Instant
	// SeenAt is when this agent first read the cluster.
	SeenAt  Instant
	Cluster Cluster
	// Revision of the last snapshot. That of Cluster may be newer, by a proof of the leader key.
	Revision int64
	Vacancy  Vacancy
	Back     Back
	// OldConfig: the dynamic configuration in the store is older than the one that this agent goes by.
	OldConfig bool
	// ConfigUnread: that in the store cannot be read, and may ask for a standby cluster, of which this agent does not know.
	ConfigUnread bool
	// FailoverAt is when this agent first saw the present failover request.
	FailoverAt Instant
	// ResumedAt is when this agent saw a pause end, zero if never.
	ResumedAt Instant
	// StatusAt is when this agent last wrote the status key. Zero: never, or not since a replication slot has come or gone.
	StatusAt  Instant
	SyncWrite SyncWrite
	// LastLeader is who was last seen to lead, LedBefore who led before that one.
	LastLeader, LedBefore string
	// LastMembers are the members at the time when somebody was last seen to lead.
	LastMembers []Member
	Gone        []Gone
}

// SyncWrite is a write or deletion of the sync key that this agent sent and whose outcome its snapshot
// does not show yet, be it known otherwise or not. What an earlier life of the agent sent is void before its leader lease counts.
type SyncWrite struct {
	Sent bool
	// Over is the revision of the key that the write compares; zero: it was absent. Once the snapshot
	// shows another the write has arrived, or never will.
	Over int64
}

// syncUnsettled says that the sync key may change any moment by a write of this agent's own.
func (v *View) syncUnsettled() bool {
	w := v.Store.SyncWrite
	return w.Sent && w.Over == v.Store.Cluster.Sync.ModRevision
}

// Fresh says that the store answered within the time to live.
func (v *View) Fresh() bool {
	return v.Store.Seen && v.Now-v.Store.FreshAt < v.Policy.TTL
}

// Take makes a newer snapshot the present one. vanished are the leader keys that were deleted since the last one, those without a
// revision of which the store does not know any more how they ended. back: the store was restored from an older copy.
func (s *Store) Take(c *Cluster, vanished []Leader, now Instant) (back bool) {
	before := &s.Cluster
	back = wentBack(before.LeaderEpoch, s.Revision, c.LeaderEpoch, c.Revision)
	if back = back || c.ConfigRev != 0 && c.ConfigRev < before.ConfigRev; back { // the second: etcd's revision may be raised at a restore
		if before.LeaderEpoch.Epoch >= s.Back.LeaderEpoch.Epoch {
			s.Back.LeaderEpoch, s.Back.Sync = before.LeaderEpoch, before.Sync
		}
		s.Back.At, s.Back.Revision = now, c.Revision
	}
	s.Vacancy = vacancyAfter(s.Vacancy, before, c, back, vanished, now)
	if before.Failover.ModRevision != c.Failover.ModRevision {
		s.FailoverAt = now
	}
	if !s.Seen {
		s.Seen, s.SeenAt = true, now
	}
	if c.Leader.Present {
		s.LastMembers = c.Members
		if s.LastLeader != c.Leader.Name {
			s.LastLeader, s.LedBefore = c.Leader.Name, s.LastLeader
		}
	}
	s.Gone = goneAfter(s.Gone, before, c, now)
	s.Cluster, s.Revision, s.FreshAt = *c, c.Revision, now
	if s.patroniLedSinceSync() {
		// A Patroni leaves the sync key as it is while it wants no other set. It keeps its own fields true, and knows nothing of ours.
		s.Cluster.Sync.QuorumConfig = nil
	}
	return back
}

// patroniLedSinceSync says that a Patroni wrote the last leader key, after the sync key was written. A key without a lease was written by hand,
// and a leader epoch that is missing was deleted by hand.
func (s *Store) patroniLedSinceSync() bool {
	c := &s.Cluster
	return patroniLedLast(s) && c.LeaderEpoch.ModRevision != 0 && max(c.Leader.ModRevision, s.Vacancy.Revision) > c.Sync.ModRevision && (c.Leader.Lease != 0 || !c.Leader.Present)
}

// TakeProof takes up the leader key as a read of it showed it at a revision, if that is newer than what is known.
func (s *Store) TakeProof(l Leader, revision int64, now Instant) (newer bool) {
	if revision <= s.Cluster.Revision {
		return false
	}
	s.Cluster.Revision, s.Cluster.Leader = revision, l
	if !l.Present && s.Vacancy.Since == 0 {
		s.Vacancy = Vacancy{Since: now}
	}
	return true
}

// TakeLease takes up the store's word on whether a lease is gone.
func (s *Store) TakeLease(lease LeaseID, gone bool) {
	if s.Vacancy.Since != 0 && s.Vacancy.Lease == lease {
		s.Vacancy.LeaseGone = KnownBool(gone)
	}
}

// Vacancy describes a leader key that is not there.
type Vacancy struct {
	// Since is when this agent saw the key gone; zero if the key is there.
	Since Instant
	// Revision and Lease of the key that went, when that is known.
	Revision int64
	Lease    LeaseID
	// LeaseGone is the store's own word about Lease.
	LeaseGone Tristate
	// Patroni is who held the key, if that is known to have been a Patroni.
	Patroni string
	// Replaced: the store is not the one that held the key, so that its word about leases and
	// releases means nothing and only time counts.
	Replaced bool
}

// vacancyAfter follows the leader key's absence from one snapshot to the next.
func vacancyAfter(v Vacancy, before, after *Cluster, back bool, vanished []Leader, now Instant) Vacancy {
	if after.Leader.Present {
		return Vacancy{}
	}
	gone := Vacancy{Since: now}
	switch {
	case back || before.ClusterID != 0 && before.ClusterID != after.ClusterID:
		// Another store than before, or an older copy: whatever it says about old leases means nothing.
		gone.Replaced = true
		return gone
	case before.Leader.Present:
		gone.Revision, gone.Lease = before.Leader.ModRevision, before.Leader.Lease
		if m := before.member(before.Leader.Name); m != nil && !m.IsPgha() {
			gone.Patroni = m.Name
		}
	case v.Since != 0:
		gone = v
	case after.LeaderEpoch.Lease != 0: // v is the zero value: this is the first look
		// Gone before this agent looked: the last leader epoch tells which lease it hung on.
		gone.Lease = after.LeaderEpoch.Lease
	}
	known := gone.Revision
	if known == 0 && v.Since != 0 {
		known = before.LeaderEpoch.ModRevision
	}
	if r := &after.LeaderEpoch; (known != 0 || v.Since != 0) && r.ModRevision > known {
		// Somebody led since, whose key is gone as well.
		gone = Vacancy{Since: now, Revision: r.ModRevision, Lease: r.Lease}
	}
	// The store's own word about what was deleted is newer than the last snapshot: the key may have
	// come and gone in between, or hung on another lease at its end. If the store does not know any
	// more (its history is compacted), the last value seen must not be believed either; what the store says now is worth
	// what it is at a first look, unless the leader epoch is gone, too.
	for _, l := range vanished {
		switch {
		case l.ModRevision == 0:
			gone = Vacancy{Since: now, Replaced: after.LeaderEpoch.ModRevision == 0}
		case l.ModRevision > gone.Revision:
			gone = Vacancy{Since: now, Revision: l.ModRevision, Lease: l.Lease}
		}
	}
	if gone.Revision != 0 && gone.Lease == 0 {
		// Somebody wrote that key by hand, and nobody led by it. The last leader is still that of the leader epoch, and votes count against it.
		return Vacancy{Since: gone.Since}
	}
	return gone
}
