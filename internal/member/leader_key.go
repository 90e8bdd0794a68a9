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

// Giving up the leader key. It is released when no server process is left, or handed over after a clean shutdown. While
// a request that gives it up may still take effect, no writable server is started under it.

// release deletes the leader key and records that the server is down or, in a standby cluster, read-only.
func (kw *leaderKeyWriter) release(ctx context.Context, why string) error {
	leadership := kw.facts.Leader()
	if !leadership.Held() {
		return nil
	}
	// From here on the fencer is not armed again for this key. A concurrent start either sees this flag, or its
	// deadline is seen and removed below.
	before, killed := kw.facts.ReleasePending(leadership.Revision), kw.facts.resigned()
	kw.facts.Release(leadership.Revision)
	undo := func() {
		if !before { // otherwise an earlier request may still be in flight
			kw.facts.NotSent()
		}
	}
	if !kw.Fencer.IsDown() && !election.ReadOnlyStandby(*kw.now()) {
		undo()
		return errors.New("could not release the leader key: PostgreSQL is not confirmed to be stopped")
	}
	rec := election.Release{Name: kw.name, Reason: why, Stalled: killed}
	var status *election.Status
	if !killed { // otherwise there is no shutdown checkpoint, and the disk may be stalled
		status = kw.addShutdownCheckpoint(&rec)
	}
	// Disarm first. The fencer processes this after any start in flight, and refuses if that start made the server
	// writable.
	if err := kw.Fencer.disarm(ctx, kw.facts.Armed); err != nil {
		undo()
		return fmt.Errorf("could not release the leader key: %w", err)
	}
	res, err := kw.store.Apply(ctx, dcs.ReleaseLeader(leadership.Revision, rec, status))
	switch {
	case errors.Is(err, dcs.ErrUnavailable):
		undo()
		return fmt.Errorf("could not release the leader key: %w", err)
	case err != nil:
		kept, berr := kw.settleRelease(leadership)
		if berr != nil || kept {
			return fmt.Errorf("could not release the leader key: %w", errors.Join(err, berr))
		}
	case !res.Done:
		kw.log.Warn("did not release the leader key: another member already holds it")
	}
	kw.deadline.drop(context.WithoutCancel(ctx))
	return nil
}

// releaseAbandoned releases a leader key for which this member has no leader lease. The caller must hold the step win,
// which alone can return to an earlier lease. A delayed request is then harmless: the key is never adopted.
func (kw *leaderKeyWriter) releaseAbandoned(
	ctx context.Context, v *election.View, act election.ReleaseAbandonedKey,
) error {
	if kw.facts.Leader().Held() || kw.facts.Lease.ID == act.Key.Lease {
		return errors.New("did not release the leader key: its lease is in use again")
	}
	txn, _ := dcs.ForAction(v, act)
	return kw.steps.write(ctx, &kw.steps.release, "", txn)
}

// addShutdownCheckpoint adds the end of the WAL to rec, and returns the status to publish. It returns nil unless the
// server was shut down cleanly.
func (kw *leaderKeyWriter) addShutdownCheckpoint(rec *election.Release) *election.Status {
	c, err := kw.server.Control()
	if err != nil || !c.ShutDown {
		return nil
	}
	end, err := kw.server.ShutdownEnd()
	if err != nil {
		return nil
	}
	rec.Checkpoint = end
	rec.Timeline = c.Timeline
	status := dcs.WithOptime(kw.facts.Known.Cluster.Status, c.Checkpoint)
	return &status
}

// settleRelease resolves a release with an unknown outcome, retrying for as long as the agent runs. A stopping agent
// waits at most releaseTimeout: the key expires with its lease in any case, and rule stop.leave_lease takes over.
func (kw *leaderKeyWriter) settleRelease(leadership election.LeaderLease) (kept bool, err error) {
	ctx, cancel := kw.rt.WithTimeout(kw.rt.Context(), kw.lease.releaseTimeout(leadership))
	defer cancel()
	return kw.lease.rewrite(ctx, leadership)
}

// giveKey applies a transaction that releases or hands over the leader key. If the outcome is unknown, the server stays
// down until the store has resolved it.
func (kw *leaderKeyWriter) giveKey(ctx context.Context, v *election.View, txn dcs.Txn) error {
	leadership := kw.facts.Leader()
	if !leadership.Held() || leadership.Revision != v.LeaderLease.Revision {
		return errors.New("this member no longer holds the leader key")
	}
	kw.facts.Release(leadership.Revision)
	res, err := kw.apply(ctx, txn)
	switch {
	case err == nil && res.Done:
		kw.Count.Writes.Add(1)
		return nil
	case err == nil:
		kw.facts.NotSent()
		return kw.store.WhyNot(ctx, txn)
	case errors.Is(err, dcs.ErrUnavailable):
		kw.facts.NotSent()
		return err
	}
	kept, berr := kw.lease.rewrite(ctx, leadership)
	switch {
	case berr != nil:
		return errors.Join(err, berr)
	case kept:
		return fmt.Errorf("the request did not take effect: %w", err)
	}
	kw.log.Info("leader key was released or handed over although the response was lost")
	return nil
}

// deleteStray deletes a leader key that is not attached to a lease.
func (kw *leaderKeyWriter) deleteStray(ctx context.Context, act election.DeleteUnleasedKey) error {
	err := kw.steps.write(ctx, &kw.steps.strayKey, "", dcs.DropStrayLeader(act.Revision))
	if err == nil {
		kw.reporter.Happened("etcd.stray_leader", fmt.Sprintf("deleted a leader key for %q that had no lease: it was "+
			"not written by an agent and would never have expired", act.Name))
	}
	return err
}
