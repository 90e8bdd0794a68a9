package election

import "github.com/pgha/pgha/internal/base/pgstate"

// A leader key can outlive its holder's leader lease by a whole TTL, because the store restarts all leases after an
// outage. This file decides when that need not be waited for (docs/concepts/safety.md, hazard 28).

// ReasonAbandoned is the reason in the release record of an abandoned key. Unlike a leader that releases its key for
// any other reason, its holder is still a candidate.
const ReasonAbandoned = "leader lease had ended"

// DisownsKey reports whether the leader key names this member, although this agent cannot lead with it and the server
// is not a primary. The key may belong to another host, so this justifies a quorum failover and nothing else.
func (v *View) DisownsKey() bool {
	l := &v.Store.Cluster.Leader
	named := v.Store.Seen && v.otherLeads() && l.Name == v.Self.Name
	return named && l.Lease != v.Lease && !v.outdated() && (v.down() || v.knownStandby())
}

// keyHeldHere reports whether the leader key is proven to have been this server's. The fencer's token does not survive
// a reboot or a copy. The record of a stopped agent does, but is true wherever it is read.
func (v *View) keyHeldHere() bool {
	l := v.Store.Cluster.Leader
	inToken := v.Fencer.Lease == l.Lease && v.Fencer.Revision == l.ModRevision
	return l.Lease != 0 && (inToken || v.Store.KeyAtStop == l)
}

// disarmed reports whether the fencer is known to allow no writable server.
func (v *View) disarmed() bool { return v.Fencer.Alive && !v.Fencer.Armed && !v.Policy.Pause }

// mayReleaseAbandoned reports whether this member releases a key for which it has no leader lease. It waits until it
// can report its WAL position, because it may have commits that the other candidates lack.
func (v *View) mayReleaseAbandoned() bool {
	ready := v.standby() && !v.Fencer.Promoted && v.Local.LSN != 0 && v.Lease != 0
	return ready && v.DisownsKey() && v.keyHeldHere() && v.disarmed()
}

// KeyAtStop returns the leader key that an exiting agent could not release although its server is down, if there is
// one. The agent persists it for its successor, which sets Store.KeyAtStop.
func KeyAtStop(v *View) (Leader, bool) {
	stopped := v.Stopping && v.down() && v.Job.Kind == JobNone
	return v.Store.Cluster.Leader, stopped && v.otherLeads() && v.keyHeldHere() && v.disarmed()
}

// abandonedViolation checks that no server can write under a key that is released without a leader lease.
func abandonedViolation(v *View, a ReleaseAbandonedKey) string {
	f := &v.Fencer
	inRecovery := v.Local.Server == ServerRunning && v.Local.Role == pgstate.RoleStandby && !f.Promoted
	inToken := f.Lease == a.Key.Lease && f.Revision == a.Key.ModRevision
	switch {
	case a.Key.Lease == 0 || !inToken && v.Store.KeyAtStop != a.Key:
		return "refusing to release the leader key: another host may hold it"
	case v.LeaderLease.Revision != 0 || v.Lease == a.Key.Lease:
		return "refusing to release the leader key: this agent may still lead with it"
	case !f.Alive || f.Armed || v.Policy.Pause || !inRecovery:
		return "refusing to release the leader key: the server may be or become writable"
	case v.outdated():
		return "refusing to release the leader key: the consensus store was rolled back"
	}
	return ""
}
