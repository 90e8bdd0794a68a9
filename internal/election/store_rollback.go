package election

import "github.com/pgha/pgha/internal/base/pgstate"

// A store that was restored from an older backup shows the leader at the time of the backup. That member may long since
// be following another, which continues as the primary: it still has its leader lease, and its fencer holds the
// corresponding deadline. The old key therefore makes no member the leader. The primary restores its own key, and the
// standbys keep following it until then.

// staleKeyTTLs is the number of TTLs for which an outdated leader key may survive: until its lease is abandoned, one
// TTL after that, and as long again whenever etcd elects a new leader.
const staleKeyTTLs = 5

// Rollback records a rollback of the store. The zero value means that none was detected.
type Rollback struct {
	At Instant // when it was detected
	// Revision is the store's revision at that time. Keys at or below it may be outdated.
	Revision int64
	// LeaderEpoch and Sync are the newest values observed before the rollback.
	LeaderEpoch LeaderEpoch
	Sync        SyncState
}

// rolledBack reports whether the store was restored from an older backup. Revisions only increase, so a revision below
// the last observed one indicates a rollback. So does a lower revision of the epoch key, in case later writes have let
// the store's revision catch up. A missing epoch key was deleted manually.
func rolledBack(before LeaderEpoch, seen int64, now LeaderEpoch, revision int64) bool {
	return revision < max(seen, before.ModRevision) || now.ModRevision != 0 && now.ModRevision < before.ModRevision
}

// outdated reports whether the epoch in the store is older than one that this agent has observed. That ends with the
// next epoch or with the expiry of the old key, which no agent renews because none holds it.
func (v *View) outdated() bool { return v.Store.Rollback.outdates(&v.Store.Cluster) }

func (b *Rollback) outdates(c *Cluster) bool {
	return b.LeaderEpoch.Epoch != 0 && max(c.Leader.ModRevision, c.LeaderEpoch.ModRevision) <= b.Revision &&
		c.LeaderEpoch.ModRevision != b.LeaderEpoch.ModRevision && c.LeaderEpoch.Epoch <= b.LeaderEpoch.Epoch
}

// Supersedes reports whether this agent has observed a later leader than the one in c, which was read directly from the
// store. Its leader key must not be rewritten: after a rollback, the other members would then take it for a current
// one.
func (s *Store) Supersedes(c *Cluster) bool {
	newest := s.Cluster.LeaderEpoch.Epoch
	if s.Rollback.outdates(c) {
		newest = max(newest, s.Rollback.LeaderEpoch.Epoch)
	}
	return c.LeaderEpoch.Epoch != 0 && c.LeaderEpoch.Epoch < newest
}

// LeaderEpochToKeep returns the epoch that the agent should persist, so that it also detects a rollback after a
// restart.
func LeaderEpochToKeep(v *View) (LeaderEpoch, bool) {
	return v.Store.Cluster.LeaderEpoch, v.Store.Seen &&
		(!v.outdated() || v.Now-v.Store.Rollback.At > staleKeyTTLs*v.Policy.TTL)
}

// ledLast reports whether the newest epoch belongs to this server, which is still the primary.
func (v *View) ledLast() bool {
	r := &v.Store.Rollback.LeaderEpoch
	return r.Holder == v.Self.Name && v.Fencer.Revision == r.ModRevision && v.primary()
}

// newestLeaderEpoch returns the epoch in the store, or the later one that was lost in a rollback.
func (v *View) newestLeaderEpoch() LeaderEpoch {
	if v.outdated() {
		return v.Store.Rollback.LeaderEpoch
	}
	return v.Store.Cluster.LeaderEpoch
}

// mayRestoreKey reports whether this primary holds the newest epoch and no other member can have a leader lease.
func mayRestoreKey(v *View) bool {
	// An agent that has just started has no leader lease yet, but its fencer is still armed.
	return v.ledLast() && (v.Policy.Pause ||
		v.Fencer.Armed && v.Now < v.Fencer.Until &&
			(!v.LeaderLease.Held() || v.Now < v.LeaderLease.DemoteAt(v.Policy.Margin)))
}

func restoreLeaderKey(v *View) Plan {
	if v.Lease == 0 {
		return problem("the consensus store was restored from an older backup and has lost this leader's key and lease",
			"a new lease").wake(shortRetry)
	}
	return problem("the consensus store was restored from an older backup and has lost this leader's key; restoring it",
		"",
		RestoreLeaderKey{LeaderEpoch: nextLeaderEpoch(v), Sync: v.Store.Rollback.Sync}).wake(shortRetry)
}

func waitAfterRollback(v *View) Plan {
	before := "the cluster did not exist"
	if l := v.Store.Cluster.Leader; l.Present {
		before = l.Name + " was the leader"
	}
	last := v.Store.Rollback.LeaderEpoch.Holder
	return problem(
		"the consensus store was restored from an older backup, taken when "+before+": "+last+
			" has become the leader since",
		"restoration of the leader key by "+last+", or expiry of the old key",
	)
}

// restoreKeyViolation checks that a leader key is replaced only by the primary of a later epoch, while no other member
// can have a leader lease.
func restoreKeyViolation(v *View, a RestoreLeaderKey) string {
	b, c := v.Store.Rollback, &v.Store.Cluster
	if m := c.member(v.Self.Name); m != nil && !m.IsPgha() && b.LeaderEpoch.Epoch == 0 && v.LeaderLease.Revision == 0 &&
		c.Leader.Name == v.Self.Name && c.LeaderEpoch.ModRevision < c.Leader.ModRevision &&
		v.Local.Role == pgstate.RolePrimary && v.Local.SystemID == c.Initialize.SystemID {
		return "" // written by the Patroni that previously ran on this node
	}
	switch {
	case b.LeaderEpoch.Holder != v.Self.Name || v.Fencer.Revision != b.LeaderEpoch.ModRevision ||
		v.Local.Role != pgstate.RolePrimary:
		return "refusing to restore the leader key: this member was not the last leader"
	case c.Leader.ModRevision > b.Revision || c.LeaderEpoch.ModRevision > b.Revision:
		return "refusing to restore the leader key: it has been written since the rollback"
	case !v.Policy.Pause && (!v.Fencer.Armed || v.Now >= v.Fencer.Until):
		return "refusing to restore the leader key: the leader lease has expired"
	case a.LeaderEpoch.Epoch <= b.LeaderEpoch.Epoch:
		return "refusing to restore the leader key: the epoch number was already used"
	}
	return ""
}
