package member

import (
	"context"
	"errors"
	"fmt"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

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
