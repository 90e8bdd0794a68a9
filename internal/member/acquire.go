package member

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/election/lease"
)

// Acquiring the leader key: when it is vacant, by quorum failover, by restoring it, or by adopting it after a handover.
// An unknown outcome needs no handling: if the write succeeded, the key is attached to this member's lease, and the
// snapshot that shows it triggers rule lease.adopt.

// acquire tries to create the leader key.
func (m *Member) acquire(ctx context.Context, v *election.View, act election.AcquireLeader) error {
	l, err := m.fresh(ctx)
	if err != nil {
		return err
	}
	// The key may be missing because this member has just given it up. Return an error, so that the step backs off.
	releasing, superseded := false, false
	m.With(func() {
		releasing, superseded = m.ReleasePending(v.LeaderLease.Revision), v.LeaderLease.Held() && m.Leader().Revision != v.LeaderLease.Revision
	})
	if releasing || superseded {
		return errors.New("did not acquire the leader key: this member has released it, or may have")
	}
	epoch := act.LeaderEpoch
	epoch.Lease, epoch.TTL = l.ID, l.TTL
	if v.LeaderLease.Held() && v.Store.Cluster.LeaderEpoch.ModRevision > v.LeaderLease.Revision {
		return errors.New("did not acquire the leader key: a newer leader epoch has begun, so the deleted key was " +
			"not this member's")
	}
	// Restoring one's own key is not a race, because the promises were given to this leader. A later promise belongs to
	// a newer leader epoch, which this transaction cannot replace.
	if why := m.beginRace(v.Store.Cluster.LeaderEpoch.ModRevision, v.LeaderLease.Held() || election.LeaderEndedCleanly(v)); why != "" {
		return errors.New("did not acquire the leader key: " + why)
	}
	m.With(func() { m.Sync.Level = election.CaughtUpAtAcquisition(*v, epoch.Epoch) })
	txn := dcs.AcquireLeader(m.name, l.ID, v.Store.Cluster, epoch, act.Sync)
	if act.Restore != nil {
		txn = dcs.AcceptRestore(txn, *act.Restore)
	}
	if act.Revert != nil {
		txn = dcs.RevertUpgrade(txn, v.Store.Cluster, *act.Revert)
	}
	res, err := m.store.Apply(ctx, txn)
	m.With(func() { m.Race.End(res.MayBeDone(err)) })
	if err != nil {
		return fmt.Errorf("could not acquire the leader key: %w", err)
	}
	if !res.Done {
		m.readKey(ctx, v.LeaderLease.Revision)
		return fmt.Errorf("could not acquire the leader key: %w", errChanged)
	}
	m.log.Info("leader key acquired", zap.Int64("revision", res.Revision), zap.Uint64("epoch", epoch.Epoch))
	return m.won(ctx, l, res)
}

// takeOver performs a quorum failover: it replaces the leader key, conditional on the votes that the plan counted.
func (m *Member) takeOver(ctx context.Context, v *election.View, act election.QuorumFailover) error {
	l, err := m.fresh(ctx)
	if err != nil {
		return err
	}
	act.LeaderEpoch.Lease, act.LeaderEpoch.TTL = l.ID, l.TTL
	if why := m.beginRace(v.Store.Cluster.LeaderEpoch.ModRevision, true); why != "" {
		return errors.New("did not attempt the quorum failover: " + why)
	}
	m.With(func() { m.Sync.Level = election.CaughtUpAtQuorumFailover(act) })
	c := &v.Store.Cluster
	res, err := m.store.Apply(ctx, dcs.QuorumFailover(m.name, l.ID, *c, act))
	m.With(func() {
		m.Race.End(res.MayBeDone(err))
		if res.MayBeDone(err) && (act.Over != 0 || c.Release.LeaderRevision != c.LeaderEpoch.ModRevision) {
			m.takenFromLive(err == nil)
		}
	})
	if err != nil {
		return fmt.Errorf("could not complete the quorum failover: %w", err)
	}
	if !res.Done {
		m.readKey(ctx, v.LeaderLease.Revision)
		return fmt.Errorf("could not complete the quorum failover, because the leader key, the sync key or a vote "+
			"has changed: %w", errChanged)
	}
	m.Count.QuorumFailovers.Add(1)
	m.log.Info(
		"leader key acquired by quorum failover",
		zap.Int64("revision", res.Revision),
		zap.Uint64("epoch", act.LeaderEpoch.Epoch),
		zap.Int64("over", act.Over),
		zap.Int("votes", len(act.Votes)),
	)
	return m.won(ctx, l, res)
}

// readKey reads the leader key after a failed attempt to acquire it. The result may be newer than the watch.
func (m *Member) readKey(ctx context.Context, revision int64) {
	if p, err := m.store.Prove(ctx); err == nil {
		m.contradicted(p, revision)
	}
}

// won records a leader key acquired by a transaction. If the preceding keep-alive was served in another raft term, it
// may have come from a deposed etcd leader. The key is then adopted later, with a separate proof of ownership.
func (m *Member) won(ctx context.Context, l lease.Lease, res dcs.TxnResult) error {
	m.Count.Writes.Add(1)
	leadership, confirmed := l.LeaderLease(res.Revision, res.RaftTerm)
	if !confirmed {
		m.log.Info("the consensus store's term changed while acquiring the leader key; verifying ownership")
		return nil
	}
	return m.take(ctx, leadership)
}

// take records a new leader lease and arms the fencer with it.
func (m *Member) take(ctx context.Context, leadership election.LeaderLease) error {
	voters := false
	m.With(func() {
		m.Won(leadership, false)
		_, voters = m.lastQuorumHeartbeat()
	})
	if err := m.armWon(ctx, leadership); err != nil {
		return err
	}
	if voters {
		m.ProveNow() // the health check needs a recent proof
	}
	m.Wake()
	return nil
}

// armWon arms the fencer with a new leader lease, unless a concurrent step already has.
func (m *Member) armWon(ctx context.Context, leadership election.LeaderLease) error {
	m.arming.Lock()
	defer m.arming.Unlock()
	done := false
	m.With(func() {
		f := m.Fencer.View()
		done = m.FencerHolds(f) && f.Revision == leadership.Revision
	})
	if done {
		return nil
	}
	// The leader lease exists even if the caller's context has ended. The request has its own timeout.
	armed, err := m.Fencer.arm(context.WithoutCancel(ctx), m.token(leadership))
	if err != nil {
		return fmt.Errorf("could not arm the fencer: %w", err)
	}
	m.With(func() { m.ArmedFor(leadership.Revision, armed) })
	return nil
}

// ensureArmed arms the fencer with the current leader lease unless it already holds it.
func (m *Member) ensureArmed(ctx context.Context) (armed uint64, err error) {
	m.arming.Lock()
	defer m.arming.Unlock()
	var leadership election.LeaderLease
	ready := false
	m.With(func() {
		ready, err = m.Ready(m.Fencer.View())
		leadership, armed = m.Leadership, m.Armed
	})
	switch {
	case err != nil:
		return 0, err
	case ready:
		return armed, m.Fencer.mayLead(ctx)
	}
	if armed, err = m.Fencer.arm(ctx, m.token(leadership)); err != nil {
		return 0, fmt.Errorf("could not arm the fencer: %w", err)
	}
	releasing := false
	m.With(func() {
		m.Armed = armed
		releasing = m.ReleasePending(leadership.Revision)
	})
	if releasing { // a concurrent release may not have seen this arm
		return 0, errors.Join(errors.New("the leader key is being released"), m.Fencer.disarm(ctx, armed))
	}
	return armed, m.Fencer.mayLead(ctx)
}

// adopt accepts a leader key that is attached to this member's lease. A key is attached to that lease only for this
// member.
func (m *Member) adopt(ctx context.Context, revision int64) error {
	l, err := m.fresh(ctx)
	if err != nil {
		return err
	}
	resp, err := m.proof(ctx, l.ID, revision)
	if err != nil {
		return err
	}
	if !resp.Holds {
		return errors.New("the leader key is no longer attached to this agent's lease")
	}
	leadership := election.LeaderLease{Revision: revision, Lease: l.ID, Sent: resp.Sent, TTL: resp.TTL}
	given := false
	m.With(func() { given = m.Released == revision })
	if given {
		// A release or handover of this key timed out and may still be in flight.
		revision, known := m.tryRewrite(ctx, leadership)
		if !known || revision == 0 {
			return errors.New("could not determine whether the leader key was released")
		}
		leadership.Revision = revision
	}
	m.With(func() {
		if m.Sync.unsure {
			m.takenFromLive(true)
		}
	})
	return m.take(ctx, leadership)
}

// restoreLeaderKey overwrites the old leader key in a store that was rolled back. It then adopts the key with a proof
// of ownership, as after a handover.
func (m *Member) restoreLeaderKey(ctx context.Context, v *election.View, act election.RestoreLeaderKey) error {
	l, err := m.fresh(ctx)
	if err != nil {
		m.ProveNow() // the restored store may not have this lease
		return fmt.Errorf("could not restore the leader key: %w", err)
	}
	act.LeaderEpoch.Lease, act.LeaderEpoch.TTL = l.ID, l.TTL
	res, err := m.store.Apply(ctx, dcs.RestoreLeader(m.name, l.ID, v.Store.Cluster, act))
	if err == nil && !res.Done {
		err = errors.New("the keys in the consensus store were changed concurrently")
	}
	if err != nil {
		m.ProveNow()
		return fmt.Errorf("could not restore the leader key: %w", err)
	}
	m.Count.Writes.Add(1)
	m.log.Warn(
		"restored the leader key after the consensus store was rolled back to an older state",
		zap.Int64("revision", res.Revision),
		zap.Uint64("epoch", act.LeaderEpoch.Epoch),
	)
	return m.adopt(ctx, res.Revision)
}

// takenFromLive records that the leader key was, or may have been, taken from a leader that may still be alive and
// passing health checks. The caller must hold the lock.
func (m *Member) takenFromLive(known bool) {
	m.Sync.unsure = !known
	if known {
		m.Sync.ServeFrom = election.ServeFrom(m.rt.Now(), m.Policy.Sync.FailoverTimeout)
	}
}

// beginRace starts a race for the leader key. free is true if the race does not rely on the expiry of the old leader's
// lease, so that failsafe promises do not prevent it.
func (m *Member) beginRace(keyRevision int64, free bool) (why string) {
	m.racing.Lock() // wait for a promise in progress
	defer m.racing.Unlock()
	m.With(func() { why = m.Race.Begin(keyRevision, free, m.promisedUntil() > m.rt.Now()) })
	return why
}
