package election

import "github.com/pgha/pgha/internal/base/pgstate"

// Store is the agent's knowledge of the consensus store.
type Store struct {
	// Seen is true once this agent process has read the cluster state.
	Seen bool
	// FreshAt is the time of the last response from the store.
	FreshAt Instant
	// FailingAt is the last time at which requests to the store were failing, or zero.
	FailingAt Instant
	// SeenAt is when this agent first read the cluster state.
	SeenAt  Instant
	Cluster Cluster
	// Revision is the revision of the last snapshot. Cluster.Revision may be newer after a read of the leader key.
	Revision int64
	Vacancy  Vacancy
	Rollback Rollback
	// History lists the stores that the cluster has left.
	History StoreHistory
	// KeyAtStop is the leader key that an earlier agent process could not release after it had stopped its server.
	KeyAtStop Leader
	// OldConfig is true if the dynamic configuration in the store is older than the one that this agent uses.
	OldConfig bool
	// ConfigUnread is true if the configuration in the store cannot be parsed. It might define a standby cluster.
	ConfigUnread bool
	// FailoverAt is when this agent first observed the current failover request.
	FailoverAt Instant
	// VotedAt is when this agent last observed a new vote of any member, or zero.
	VotedAt Instant
	// ArrivedAt is when this agent last observed a new agent process of any member, including its own.
	ArrivedAt Instant
	// ResumedAt is when this agent last observed the end of a pause, or zero.
	ResumedAt Instant
	// StatusAt is when this agent last wrote the status key. It is reset to zero when a replication slot is created or
	// dropped.
	StatusAt  Instant
	SyncWrite SyncWrite
	// LastLeader is the last observed leader, and PreviousLeader the one before it.
	LastLeader, PreviousLeader string
	// LastMembers lists the members at the last time that a leader was observed.
	LastMembers []Member
	Departed    []DepartedMember
	// Starved lists the members that are named by a replicatefrom tag and receive no WAL from the current leader.
	Starved []MemberSince
	// WorkingDisks lists the members that publish Member.DiskWorks.
	WorkingDisks []MemberSince
}

// SyncWrite is a write or deletion of the sync key that this agent sent and that the snapshot does not reflect yet,
// even if its outcome is known by other means. Requests from an earlier incarnation of the agent are invalidated before
// its leader lease takes effect.
type SyncWrite struct {
	Sent bool
	// Over is the revision that the write compares, or zero if the key was absent. Once the snapshot shows another
	// revision, the write has either been applied or can no longer be.
	Over int64
}

// syncUnsettled reports whether a pending write from this agent may still change the sync key.
func (v *View) syncUnsettled() bool {
	w := v.Store.SyncWrite
	return w.Sent && w.Over == v.Store.Cluster.Sync.ModRevision
}

// Fresh reports whether the store has responded within the last TTL.
func (v *View) Fresh() bool {
	return v.Store.Seen && v.Now-v.Store.FreshAt < v.Policy.TTL
}

// ApplySnapshot replaces the current snapshot with a newer one. vanished lists the leader keys deleted since the
// previous snapshot; an entry without a revision means that the store no longer has the key's final value. The result
// is true if the store was rolled back.
func (s *Store) ApplySnapshot(c *Cluster, vanished []Leader, now Instant) (rollback bool) {
	before := &s.Cluster
	rollback = rolledBack(before.LeaderEpoch, s.Revision, c.LeaderEpoch, c.Revision) || s.Seen && before.Era != c.Era
	// a restore may bump etcd's revision
	rollback = rollback || c.ConfigRev != 0 && c.ConfigRev < before.ConfigRev
	if rollback {
		if before.LeaderEpoch.Epoch >= s.Rollback.LeaderEpoch.Epoch {
			s.Rollback.LeaderEpoch, s.Rollback.Sync = before.LeaderEpoch, before.Sync
		}
		s.Rollback.At, s.Rollback.Revision = now, c.Revision
	}
	s.Vacancy = vacancyAfter(s.Vacancy, before, c, rollback, vanished, now)
	if before.Failover.ModRevision != c.Failover.ModRevision {
		s.FailoverAt = now
	}
	for _, vote := range c.Votes {
		if old, _ := before.Vote(vote.Name); vote.Active() && vote != old {
			s.VotedAt = now
		}
	}
	for i := range c.Members {
		if old := before.member(c.Members[i].Name); old == nil || old.Incarnation != c.Members[i].Incarnation {
			s.ArrivedAt = now
		}
	}
	if !s.Seen {
		s.ArrivedAt = now
		s.Seen, s.SeenAt = true, now
	}
	if c.Leader.Present {
		s.LastMembers = c.Members
		if s.LastLeader != c.Leader.Name {
			s.LastLeader, s.PreviousLeader = c.Leader.Name, s.LastLeader
		}
	}
	s.Departed = departedAfter(s.Departed, before, c, now)
	s.WorkingDisks = workingDisksAfter(s.WorkingDisks, c, now)
	s.Starved = starvedAfter(s.Starved, before, c, now)
	s.Cluster = *c
	s.Revision = c.Revision
	s.FreshAt = now
	if s.patroniLedSinceSync() {
		// Patroni rewrites the sync key only when its set changes. It maintains its own fields but not ours.
		s.Cluster.Sync.QuorumConfig = nil
	}
	return rollback
}

// patroniLedSinceSync reports whether Patroni wrote the last leader key after the sync key was written. A leader key
// without a lease and a missing epoch key result from manual edits and do not count.
func (s *Store) patroniLedSinceSync() bool {
	c := &s.Cluster
	return patroniLedLast(s) && c.LeaderEpoch.ModRevision != 0 &&
		max(c.Leader.ModRevision, s.Vacancy.Revision) > c.Sync.ModRevision && (c.Leader.Lease != 0 || !c.Leader.Present)
}

// ApplyLeaderRead records the leader key as read at the given revision, and reports whether that is newer than the
// current state.
func (s *Store) ApplyLeaderRead(l Leader, revision int64, now Instant) (newer bool) {
	if revision <= s.Cluster.Revision {
		return false
	}
	s.Cluster.Revision, s.Cluster.Leader = revision, l
	if !l.Present && s.Vacancy.Since == 0 {
		s.Vacancy = Vacancy{Since: now}
	}
	return true
}

// ApplyLeaseStatus records whether the store reported a lease as expired.
func (s *Store) ApplyLeaseStatus(lease LeaseID, gone bool) {
	if s.Vacancy.Since != 0 && s.Vacancy.Lease == lease {
		s.Vacancy.LeaseExpired = pgstate.KnownBool(gone)
	}
}

// Vacancy describes the absence of the leader key.
type Vacancy struct {
	// Since is when this agent observed that the key was absent. It is zero while the key exists.
	Since Instant
	// Revision and Lease are those of the deleted key, if known.
	Revision int64
	Lease    LeaseID
	// LeaseExpired is the status of Lease as reported by the store.
	LeaseExpired pgstate.Tristate
	// Patroni is the name of the last holder, if it is known to be a Patroni member.
	Patroni string
	// Replaced is true if this store is not the one that held the key. Its leases and release records are then
	// meaningless, and only waiting proves the vacancy.
	Replaced bool
}

// vacancyAfter updates the vacancy from one snapshot to the next.
func vacancyAfter(v Vacancy, before, after *Cluster, rollback bool, vanished []Leader, now Instant) Vacancy {
	if after.Leader.Present {
		return Vacancy{}
	}
	gone := Vacancy{Since: now}
	switch {
	case rollback || before.ClusterID != 0 && before.ClusterID != after.ClusterID:
		// The store was replaced or rolled back, so its information about old leases is meaningless.
		gone.Replaced = true
		return gone
	case before.Leader.Present:
		gone.Revision, gone.Lease = before.Leader.ModRevision, before.Leader.Lease
		if m := before.member(before.Leader.Name); m != nil && !m.IsPgha() {
			gone.Patroni = m.Name
		}
	case v.Since != 0:
		gone = v
	case after.LeaderEpoch.Lease != 0: // v is zero, so this is the first snapshot
		// The key was deleted before the agent started. The last leader epoch records its lease.
		gone.Lease = after.LeaderEpoch.Lease
	}
	known := gone.Revision
	if known == 0 && v.Since != 0 {
		known = before.LeaderEpoch.ModRevision
	}
	if r := &after.LeaderEpoch; (known != 0 || v.Since != 0) && r.ModRevision > known {
		// Another member has led in between, and its key was deleted too.
		gone = Vacancy{Since: now, Revision: r.ModRevision, Lease: r.Lease}
	}
	// Deletion events are newer than the last snapshot: the key may have been created and deleted in between, or moved
	// to another lease. If the history has been compacted, the last observed value is unreliable too. The current
	// content is then treated like a first snapshot, unless the epoch key is also missing.
	for _, l := range vanished {
		switch {
		case l.ModRevision == 0:
			gone = Vacancy{Since: now, Replaced: after.LeaderEpoch.ModRevision == 0}
		case l.ModRevision > gone.Revision:
			gone = Vacancy{Since: now, Revision: l.ModRevision, Lease: l.Lease}
		}
	}
	if gone.Revision != 0 && gone.Lease == 0 {
		// A key without a lease was written manually and made no member the leader. The last leader is still the holder
		// of the epoch, and votes count against that epoch.
		return Vacancy{Since: gone.Since}
	}
	return gone
}
