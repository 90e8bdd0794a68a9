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

// leaderKeyWriter acquires and releases the leader key.
type leaderKeyWriter struct {
	*shared
	steps     *stepRunner
	storeView *storeView
	health    *leaderHealth
	deadline  *fencerDeadline
	lease     *leaseRenewer

	racing Lock // see failsafe
	race   lease.Race
	// unsure is set when a quorum failover from a possibly live leader was sent and its outcome is unknown.
	unsure bool
}

// acquire tries to create the leader key.
func (kw *leaderKeyWriter) acquire(ctx context.Context, v *election.View, act election.AcquireLeader) error {
	l, err := kw.lease.fresh(ctx)
	if err != nil {
		return err
	}
	// The key may be missing because this member has just given it up. Return an error, so that the step backs off.
	superseded := v.LeaderLease.Held() && kw.facts.Leader().Revision != v.LeaderLease.Revision
	if superseded || kw.facts.ReleasePending(v.LeaderLease.Revision) {
		return errors.New("did not acquire the leader key: this member has released it, or may have")
	}
	epoch := act.LeaderEpoch
	epoch.Lease = l.ID
	epoch.TTL = l.TTL
	if v.LeaderLease.Held() && v.Store.Cluster.LeaderEpoch.ModRevision > v.LeaderLease.Revision {
		return errors.New("did not acquire the leader key: a newer leader epoch has begun, so the deleted key was " +
			"not this member's")
	}
	// Restoring one's own key is not a race, because the promises were given to this leader. A later promise belongs to
	// a newer leader epoch, which this transaction cannot replace.
	free := v.LeaderLease.Held() || election.LeaderEndedCleanly(v)
	if why := kw.beginRace(v.Store.Cluster.LeaderEpoch.ModRevision, free); why != "" {
		return errors.New("did not acquire the leader key: " + why)
	}
	kw.facts.sync.Level = election.CaughtUpAtAcquisition(*v, epoch.Epoch)
	txn := dcs.AcquireLeader(kw.name, l.ID, v.Store.Cluster, epoch, act.Sync)
	if act.Restore != nil {
		txn = dcs.AcceptRestore(txn, *act.Restore)
	}
	if act.Revert != nil {
		txn = dcs.RevertUpgrade(txn, v.Store.Cluster, *act.Revert)
	}
	res, err := kw.store.Apply(ctx, txn)
	kw.race.End(res.MayBeDone(err))
	if err != nil {
		return fmt.Errorf("could not acquire the leader key: %w", err)
	}
	if !res.Done {
		kw.readKey(ctx, v.LeaderLease.Revision)
		return fmt.Errorf("could not acquire the leader key: %w", errChanged)
	}
	kw.log.Info("leader key acquired", zap.Int64("revision", res.Revision), zap.Uint64("epoch", epoch.Epoch))
	return kw.won(ctx, l, res)
}

// takeOver performs a quorum failover: it replaces the leader key, conditional on the votes that the plan counted.
func (kw *leaderKeyWriter) takeOver(ctx context.Context, v *election.View, act election.QuorumFailover) error {
	l, err := kw.lease.fresh(ctx)
	if err != nil {
		return err
	}
	act.LeaderEpoch.Lease = l.ID
	act.LeaderEpoch.TTL = l.TTL
	if why := kw.beginRace(v.Store.Cluster.LeaderEpoch.ModRevision, true); why != "" {
		return errors.New("did not attempt the quorum failover: " + why)
	}
	kw.facts.sync.Level = election.CaughtUpAtQuorumFailover(act)
	c := &v.Store.Cluster
	res, err := kw.store.Apply(ctx, dcs.QuorumFailover(kw.name, l.ID, *c, act))
	kw.race.End(res.MayBeDone(err))
	if res.MayBeDone(err) && (act.Over != 0 || c.Release.LeaderRevision != c.LeaderEpoch.ModRevision) {
		kw.takenFromLive(err == nil)
	}
	if err != nil {
		return fmt.Errorf("could not complete the quorum failover: %w", err)
	}
	if !res.Done {
		kw.readKey(ctx, v.LeaderLease.Revision)
		return fmt.Errorf("could not complete the quorum failover, because the leader key, the sync key or a vote "+
			"has changed: %w", errChanged)
	}
	kw.Count.QuorumFailovers.Add(1)
	kw.log.Info(
		"leader key acquired by quorum failover",
		zap.Int64("revision", res.Revision),
		zap.Uint64("epoch", act.LeaderEpoch.Epoch),
		zap.Int64("over", act.Over),
		zap.Int("votes", len(act.Votes)),
	)
	return kw.won(ctx, l, res)
}

// readKey reads the leader key after a failed attempt to acquire it. The result may be newer than the watch.
func (kw *leaderKeyWriter) readKey(ctx context.Context, revision int64) {
	if p, err := kw.store.Prove(ctx); err == nil {
		kw.storeView.contradicted(p, revision)
	}
}

// won records a leader key acquired by a transaction. If the preceding keep-alive was served in another raft term, it
// may have come from a deposed etcd leader. The key is then adopted later, with a separate proof of ownership.
func (kw *leaderKeyWriter) won(ctx context.Context, l lease.Lease, res dcs.TxnResult) error {
	kw.Count.Writes.Add(1)
	leadership, confirmed := l.LeaderLease(res.Revision, res.RaftTerm)
	if !confirmed {
		kw.log.Info("the consensus store's term changed while acquiring the leader key; verifying ownership")
		return nil
	}
	return kw.take(ctx, leadership)
}

// take records a new leader lease and arms the fencer with it.
func (kw *leaderKeyWriter) take(ctx context.Context, leadership election.LeaderLease) error {
	kw.facts.Won(leadership, false)
	_, voters := kw.health.lastQuorumHeartbeat()
	if err := kw.deadline.armWon(ctx, leadership); err != nil {
		return err
	}
	if voters {
		kw.ProveNow() // the health check needs a recent proof
	}
	kw.Wake()
	return nil
}

// adopt accepts a leader key that is attached to this member's lease. A key is attached to that lease only for this
// member.
func (kw *leaderKeyWriter) adopt(ctx context.Context, revision int64) error {
	l, err := kw.lease.fresh(ctx)
	if err != nil {
		return err
	}
	resp, err := kw.lease.proof(ctx, l.ID, revision)
	if err != nil {
		return err
	}
	if !resp.Holds {
		return errors.New("the leader key is no longer attached to this agent's lease")
	}
	leadership := election.LeaderLease{Revision: revision, Lease: l.ID, Sent: resp.Sent, TTL: resp.TTL}
	if kw.facts.Released == revision {
		// A release or handover of this key timed out and may still be in flight.
		revision, known := kw.lease.tryRewrite(ctx, leadership)
		if !known || revision == 0 {
			return errors.New("could not determine whether the leader key was released")
		}
		leadership.Revision = revision
	}
	if kw.unsure { // the quorum failover with the unknown outcome has succeeded
		kw.takenFromLive(true)
	}
	return kw.take(ctx, leadership)
}

// restoreLeaderKey overwrites the old leader key in a store that was rolled back. It then adopts the key with a proof
// of ownership, as after a handover.
func (kw *leaderKeyWriter) restoreLeaderKey(
	ctx context.Context, v *election.View, act election.RestoreLeaderKey,
) error {
	l, err := kw.lease.fresh(ctx)
	if err != nil {
		kw.ProveNow() // the restored store may not have this lease
		return fmt.Errorf("could not restore the leader key: %w", err)
	}
	act.LeaderEpoch.Lease = l.ID
	act.LeaderEpoch.TTL = l.TTL
	res, err := kw.store.Apply(ctx, dcs.RestoreLeader(kw.name, l.ID, v.Store.Cluster, act))
	if err == nil && !res.Done {
		err = errors.New("the keys in the consensus store were changed concurrently")
	}
	if err != nil {
		kw.ProveNow()
		return fmt.Errorf("could not restore the leader key: %w", err)
	}
	kw.Count.Writes.Add(1)
	kw.log.Warn(
		"restored the leader key after the consensus store was rolled back to an older state",
		zap.Int64("revision", res.Revision),
		zap.Uint64("epoch", act.LeaderEpoch.Epoch),
	)
	return kw.adopt(ctx, res.Revision)
}

// takenFromLive records that the leader key was, or may have been, taken from a leader that may still be alive and
// passing health checks.
func (kw *leaderKeyWriter) takenFromLive(known bool) {
	kw.unsure = !known
	if known {
		kw.facts.sync.ServeFrom = election.ServeFrom(kw.rt.Now(), kw.facts.Policy.Sync.FailoverTimeout)
	}
}

// beginRace starts a race for the leader key. free is true if the race does not rely on the expiry of the old leader's
// lease, so that failsafe promises do not prevent it.
func (kw *leaderKeyWriter) beginRace(keyRevision int64, free bool) (why string) {
	kw.racing.Lock() // wait for a promise in progress
	defer kw.racing.Unlock()
	return kw.race.Begin(keyRevision, free, kw.promisedUntil() > kw.rt.Now())
}
