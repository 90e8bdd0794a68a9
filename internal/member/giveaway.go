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

// How the leader key is given away: released when no process of the server is left, or handed over when it has shut down. While a request
// that gives it away may be carried out, nothing writable starts under it.

// release gives the leader key up with a record that the server is down, or only reads, as in a standby cluster.
func (m *Member) release(ctx context.Context, why string) error {
	own, _ := m.LeaderLease()
	if !own.Held() {
		return nil
	}
	// From here on nothing is armed any more for this key: a start that was decided meanwhile either sees that, or its deadline is seen
	// here and taken back.
	before := false
	m.With(func() {
		before = m.MayGo(own.Revision)
		m.Release(own.Revision)
	})
	undo := func() {
		if !before { // else an earlier request may still be on its way
			m.With(m.NotSent)
		}
	}
	if !m.Fencer.IsDown() && !election.OnlyReads(*m.now()) {
		undo()
		return errors.New("the server is not proven down")
	}
	rec := election.Release{Name: m.name, Reason: why}
	var status *election.Status
	if c, err := m.server.Control(); err == nil && c.ShutDown {
		if end, err := m.server.ShutdownEnd(); err == nil {
			rec.Checkpoint, rec.Timeline = end, c.Timeline
			m.With(func() { s := dcs.WithOptime(m.Known.Cluster.Status, c.Checkpoint); status = &s })
		}
	}
	// Disarmed first: the fencer does that behind any start that is still under way, and refuses if that made the server writable.
	armed := uint64(0)
	m.With(func() { armed = m.Armed })
	if err := m.Fencer.disarm(ctx, armed); err != nil {
		undo()
		return fmt.Errorf("release the leader key: %w", err)
	}
	res, err := m.store.Apply(ctx, dcs.ReleaseLeader(own.Revision, rec, status))
	switch {
	case errors.Is(err, dcs.ErrUnavailable):
		undo()
		return fmt.Errorf("release the leader key: %w", err)
	case err != nil:
		kept, berr := m.settleRelease(own)
		if berr != nil || kept {
			return fmt.Errorf("release the leader key: %w", errors.Join(err, berr))
		}
	case !res.Done:
		m.log.Warn("leader key not released: it is another's already")
	}
	m.drop(context.WithoutCancel(ctx))
	return nil
}

// settleRelease is rewrite for as long as this agent lives. One that stops waits no longer than releaseTime: the key goes with its lease,
// whatever became of the release, and rule stop.leave_lease ends the rest.
func (m *Member) settleRelease(own election.Own) (kept bool, err error) {
	ctx := m.w.Life()
	stopping := false
	m.With(func() { stopping = m.Stopping })
	if stopping {
		var cancel context.CancelFunc
		ctx, cancel = m.w.Within(ctx, m.releaseTime(own))
		defer cancel()
	}
	return m.rewrite(ctx, own)
}

// releaseTime is how long a member that stops waits for the store's word: no longer than its leader lease lasts, for then the key is gone
// with its lease.
func (m *Member) releaseTime(own election.Own) election.Instant {
	return max(0, min(own.ExpiresAt()-m.w.Now(), election.ReleasePatience))
}

// giveKey carries out the transaction that gives the leader key away. After an outcome that is not known the server stays down until the
// store's word says which it was.
func (m *Member) giveKey(ctx context.Context, v *election.View, txn dcs.Txn) error {
	own, _ := m.LeaderLease()
	if !own.Held() || own.Revision != v.Own.Revision {
		return errors.New("the leader key is not this member's any more")
	}
	m.With(func() { m.Release(own.Revision) })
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
	kept, berr := m.rewrite(ctx, own)
	switch {
	case berr != nil:
		return errors.Join(err, berr)
	case kept:
		return fmt.Errorf("not carried out: %w", err)
	}
	m.log.Info("leader key was given away after all")
	return nil
}

// apply is a transaction within the usual time.
func (m *Member) apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error) {
	ctx, cancel := m.w.Within(ctx, StoreCall)
	defer cancel()
	return m.store.Apply(ctx, txn)
}

// rewrite resolves a hand-over or release whose outcome is not known. A read alone would not do: the request may still be on its way.
// Writing the key anew under the same lease makes its revision another, so that the old request can never be carried out; if that fails,
// it was carried out already. The leader epoch is written with it, since votes are cast against the one revision that both keys bear.
func (m *Member) rewrite(ctx context.Context, own election.Own) (kept bool, err error) {
	for {
		revision, known := m.tryRewrite(ctx, own)
		if known {
			m.With(func() { m.Settled(own.Revision, revision) })
			if revision != 0 {
				m.refreshToken(ctx)
			}
			return revision != 0, nil
		}
		if !m.w.Sleep(ctx, retryPause) {
			return false, fmt.Errorf("outcome not known: %w", ctx.Err())
		}
	}
}

// tryRewrite returns the revision under which the key is still held, zero if it is not; known is false if that is not known yet.
func (m *Member) tryRewrite(ctx context.Context, own election.Own) (revision int64, known bool) {
	ctx, cancel := m.w.Within(ctx, StoreCall)
	defer cancel()
	c, err := m.store.Load(ctx)
	if err != nil {
		return 0, false
	}
	if revision, known = lease.Fate(own, &c, m.name); known {
		return revision, true
	}
	own.Revision = revision
	res, err := m.store.Apply(ctx, dcs.RewriteLeader(c, own, m.name))
	if err != nil || !res.Done {
		return 0, false // looked at again
	}
	return res.Revision, true
}

// deleteStray deletes a leader key that nobody holds.
func (m *Member) deleteStray(ctx context.Context, act election.DeleteStrayKey) error {
	err := m.write(ctx, &m.steps.strayKey, "", dcs.DropStrayLeader(act.Revision))
	if errors.Is(err, errChanged) {
		return nil // somebody else was quicker
	}
	if err == nil {
		m.people.Happened("etcd.stray_leader", fmt.Sprintf("deleted a leader key that named %q and hung on no lease: no agent wrote it, and it would never have expired", act.Name))
	}
	return err
}

// drop forgets the leader lease. The server is down or in recovery; the fencer checks that itself.
func (m *Member) drop(ctx context.Context) {
	down := m.Fencer.IsDown()
	var armed uint64
	m.With(func() { armed = m.Drop(m.Policy.Pause && !down) }) // a paused cluster's server is left as it is, and holdPaused keeps the fencer from it
	if err := m.Fencer.disarm(ctx, armed); err != nil {
		m.log.Warn("fencer not disarmed", zap.Error(err))
	}
}

// HandsOff is called before an agent ends that leaves a paused cluster's server running (row H-180): nobody will renew the fencer's
// deadline meanwhile, so it is lifted. The token stays with the fencer for the agent that comes next.
func (m *Member) HandsOff(ctx context.Context) {
	if m.Fencer.IsDown() {
		return
	}
	ctx, cancel := m.w.Within(ctx, 2*FencerCall)
	defer cancel()
	armed := uint64(0)
	m.With(func() { armed = m.Armed })
	err := m.Fencer.SetPolicy(ctx, fencer.PolicyObserve)
	if err == nil {
		err = m.Fencer.disarm(ctx, armed)
	}
	if err != nil {
		m.log.Warn("paused: the fencer keeps its deadline, and will silence the server then", zap.Error(err))
		return
	}
	m.log.Warn("paused: the server runs on without agent or fence; start the agent before the pause ends")
}
