package member

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/election/lease"
	"github.com/pgha/pgha/internal/fencer"
)

// Giving up the leader key. It is released when no server process is left, or handed over after a clean shutdown. While
// a request that gives it up may still take effect, no writable server is started under it.

// release deletes the leader key and records that the server is down or, in a standby cluster, read-only.
func (m *Member) release(ctx context.Context, why string) error {
	leadership, _ := m.LeaderLease()
	if !leadership.Held() {
		return nil
	}
	// From here on the fencer is not armed again for this key. A concurrent start either sees this flag, or its
	// deadline is seen and removed below.
	before, killed := false, false
	m.With(func() {
		before, killed = m.ReleasePending(leadership.Revision), m.resigned()
		m.Release(leadership.Revision)
	})
	undo := func() {
		if !before { // otherwise an earlier request may still be in flight
			m.With(m.NotSent)
		}
	}
	if !m.Fencer.IsDown() && !election.ReadOnlyStandby(*m.now()) {
		undo()
		return errors.New("could not release the leader key: PostgreSQL is not confirmed to be stopped")
	}
	rec := election.Release{Name: m.name, Reason: why, Stalled: killed}
	var status *election.Status
	if !killed { // otherwise there is no shutdown checkpoint, and the disk may be stalled
		status = m.addShutdownCheckpoint(&rec)
	}
	// Disarm first. The fencer processes this after any start in flight, and refuses if that start made the server
	// writable.
	armed := uint64(0)
	m.With(func() { armed = m.Armed })
	if err := m.Fencer.disarm(ctx, armed); err != nil {
		undo()
		return fmt.Errorf("could not release the leader key: %w", err)
	}
	res, err := m.store.Apply(ctx, dcs.ReleaseLeader(leadership.Revision, rec, status))
	switch {
	case errors.Is(err, dcs.ErrUnavailable):
		undo()
		return fmt.Errorf("could not release the leader key: %w", err)
	case err != nil:
		kept, berr := m.settleRelease(leadership)
		if berr != nil || kept {
			return fmt.Errorf("could not release the leader key: %w", errors.Join(err, berr))
		}
	case !res.Done:
		m.log.Warn("did not release the leader key: another member already holds it")
	}
	m.drop(context.WithoutCancel(ctx))
	return nil
}

// releaseAbandoned releases a leader key for which this member has no leader lease. The caller must hold the step win,
// which alone can return to an earlier lease. A delayed request is then harmless: the key is never adopted.
func (m *Member) releaseAbandoned(ctx context.Context, v *election.View, act election.ReleaseAbandonedKey) error {
	if leadership, id := m.LeaderLease(); leadership.Held() || id == act.Key.Lease {
		return errors.New("did not release the leader key: its lease is in use again")
	}
	txn, _ := dcs.ForAction(v, act)
	return m.write(ctx, &m.steps.release, "", txn)
}

// addShutdownCheckpoint adds the end of the WAL to rec, and returns the status to publish. It returns nil unless the server
// was shut down cleanly.
func (m *Member) addShutdownCheckpoint(rec *election.Release) *election.Status {
	c, err := m.server.Control()
	if err != nil || !c.ShutDown {
		return nil
	}
	end, err := m.server.ShutdownEnd()
	if err != nil {
		return nil
	}
	rec.Checkpoint, rec.Timeline = end, c.Timeline
	var status election.Status
	m.With(func() { status = dcs.WithOptime(m.Known.Cluster.Status, c.Checkpoint) })
	return &status
}

// settleRelease resolves a release with an unknown outcome, retrying for as long as the agent runs. A stopping agent
// waits at most releaseTimeout: the key expires with its lease in any case, and rule stop.leave_lease takes over.
func (m *Member) settleRelease(leadership election.LeaderLease) (kept bool, err error) {
	ctx, cancel := m.rt.WithTimeout(m.rt.Context(), m.releaseTimeout(leadership))
	defer cancel()
	return m.rewrite(ctx, leadership)
}

// releaseTimeout returns how long a release waits for the store. Only a stopping member gives up, at the latest when
// the key expires with its lease.
func (m *Member) releaseTimeout(leadership election.LeaderLease) election.Instant {
	if !m.now().Stopping {
		return forever
	}
	return max(0, min(leadership.ExpiresAt()-m.rt.Now(), election.ReleaseTimeout))
}

// giveKey applies a transaction that releases or hands over the leader key. If the outcome is unknown, the server stays
// down until the store has resolved it.
func (m *Member) giveKey(ctx context.Context, v *election.View, txn dcs.Txn) error {
	leadership, _ := m.LeaderLease()
	if !leadership.Held() || leadership.Revision != v.LeaderLease.Revision {
		return errors.New("this member no longer holds the leader key")
	}
	m.With(func() { m.Release(leadership.Revision) })
	res, err := m.apply(ctx, txn)
	switch {
	case err == nil && res.Done:
		m.Count.Writes.Add(1)
		return nil
	case err == nil:
		m.With(m.NotSent)
		return m.store.WhyNot(ctx, txn)
	case errors.Is(err, dcs.ErrUnavailable):
		m.With(m.NotSent)
		return err
	}
	kept, berr := m.rewrite(ctx, leadership)
	switch {
	case berr != nil:
		return errors.Join(err, berr)
	case kept:
		return fmt.Errorf("the request did not take effect: %w", err)
	}
	m.log.Info("leader key was released or handed over although the response was lost")
	return nil
}

// apply applies a transaction with the default timeout.
func (m *Member) apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error) {
	ctx, cancel := m.rt.WithTimeout(ctx, StoreTimeout)
	defer cancel()
	return m.store.Apply(ctx, txn)
}

// rewrite resolves a handover or release whose outcome is unknown. A read is not enough, because the request may still
// be in flight. Rewriting the key under the same lease changes its revision, so the old request can no longer succeed;
// if the rewrite fails, the old request has already succeeded. The leader epoch is rewritten too, because votes refer
// to the revision that both keys share.
func (m *Member) rewrite(ctx context.Context, leadership election.LeaderLease) (kept bool, err error) {
	deadline := m.rt.Now() + forever
	for {
		revision, known := m.tryRewrite(ctx, leadership)
		if known {
			m.With(func() {
				if m.resigned() && revision != 0 {
					m.unhealthy.resigned.Revision = revision // or the renewals would resume
				}
				m.Settled(leadership.Revision, revision)
			})
			if revision != 0 {
				m.refreshToken(ctx)
			}
			return revision != 0, nil
		}
		deadline = min(deadline, m.rt.Now()+m.releaseTimeout(leadership)) // the agent may have begun to stop
		if m.rt.Now() >= deadline {
			return false, errors.New("could not determine whether the request took effect: the agent is stopping")
		}
		if !m.rt.Sleep(ctx, retryPause) {
			return false, fmt.Errorf("could not determine whether the request took effect: %w", ctx.Err())
		}
	}
}

// tryRewrite returns the revision at which this member still holds the key, or zero if it does not. known is false if
// the outcome is still unknown.
func (m *Member) tryRewrite(ctx context.Context, leadership election.LeaderLease) (revision int64, known bool) {
	ctx, cancel := m.rt.WithTimeout(ctx, StoreTimeout)
	defer cancel()
	c, err := m.store.Load(ctx)
	if err != nil {
		return 0, false
	}
	if m.now().Store.Supersedes(&c) {
		return 0, true
	}
	if revision, known = lease.ResolveRelease(leadership, &c, m.name); known {
		return revision, true
	}
	leadership.Revision = revision
	res, err := m.store.Apply(ctx, dcs.RewriteLeader(c, leadership, m.name))
	if err != nil || !res.Done {
		return 0, false // the caller retries
	}
	return res.Revision, true
}

// deleteStray deletes a leader key that is not attached to a lease.
func (m *Member) deleteStray(ctx context.Context, act election.DeleteUnleasedKey) error {
	err := m.write(ctx, &m.steps.strayKey, "", dcs.DropStrayLeader(act.Revision))
	if err == nil {
		m.reporter.Happened("etcd.stray_leader", fmt.Sprintf("deleted a leader key for %q that had no lease: it was "+
			"not written by an agent and would never have expired", act.Name))
	}
	return err
}

// drop forgets the leader lease. The server must be down or in recovery, which the fencer verifies.
func (m *Member) drop(ctx context.Context) {
	down := m.Fencer.IsDown()
	var armed uint64
	// in a pause the server keeps running, and holdPaused prevents fencing
	m.With(func() { armed = m.Drop(m.Policy.Pause && !down) })
	if err := m.Fencer.disarm(ctx, armed); err != nil {
		m.log.Warn("could not disarm the fencer", zap.Error(err))
	}
}

// Detach prepares for the agent to exit while the server of a paused cluster keeps running (row H-180). It removes the
// fencer's deadline, which would not be renewed. The fencer keeps the token for the next agent process.
func (m *Member) Detach(ctx context.Context) {
	if m.Fencer.IsDown() {
		return
	}
	ctx, cancel := m.rt.WithTimeout(ctx, 2*FencerTimeout)
	defer cancel()
	armed := uint64(0)
	m.With(func() { armed = m.Armed })
	err := m.Fencer.SetPolicy(ctx, fencer.PolicyObserve)
	if err == nil {
		err = m.Fencer.disarm(ctx, armed)
	}
	if err != nil {
		m.log.Warn("could not remove the fencer's deadline while paused: the fencer will kill PostgreSQL unless the "+
			"agent is started again", zap.Error(err))
		return
	}
	m.log.Warn("cluster is paused: PostgreSQL keeps running without an agent or fencing; start the agent before " +
		"resuming")
}
