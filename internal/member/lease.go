package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/election/lease"
	"github.com/pgha/pgha/internal/fencer"
)

// Lease renewal. The state machine in internal/election/lease decides which request to send and how its response
// changes the state. This file performs the requests.

// retryPause is the interval between attempts of an operation that must eventually succeed.
const retryPause = 100 * time.Millisecond

// KeepLease first determines whether the fencer's token is still a valid leader lease, and then calls settled. It
// renews the lease and proves ownership of the leader key until ctx ends.
func (m *Member) KeepLease(ctx context.Context, settled func()) error {
	m.With(func() { m.settled = settled })
	m.resume(ctx)
	m.notifySettled()
	for ctx.Err() == nil {
		m.holdPaused(ctx)
		started := m.rt.Now()
		wait := m.round(ctx)
		heartbeat := time.Duration(0)
		m.With(func() { heartbeat = m.Policy.LoopWait })
		now := m.rt.Now()
		m.waitForRound(ctx, started, now+AlignWait(now+m.renewalOffset, wait, heartbeat))
	}
	return ctx.Err()
}

// notifySettled reports, once, that the leader lease of the previous agent process has been resumed or dropped.
func (m *Member) notifySettled() {
	var report func()
	m.With(func() { report, m.settled = m.settled, nil })
	if report != nil {
		report()
	}
}

// ProveNow requests an immediate proof of ownership.
func (m *Member) ProveNow() { m.prove.Raise() }

// waitForRound waits until the next round is due, ProveNow is called, or too few voters have recently had a response
// from this leader.
func (m *Member) waitForRound(ctx context.Context, started, next election.Instant) {
	for ctx.Err() == nil {
		due := next
		m.With(func() {
			if responded, voters := m.lastQuorumHeartbeat(); voters && m.Leader().Held() {
				due = min(due, lease.ProofDue(responded, started, m.Policy.Sync.FailoverTimeout))
			}
		})
		left := due - m.rt.Now()
		if left <= 0 && due < next {
			return
		}
		if m.prove.Wait(ctx, max(left, time.Millisecond)) || m.rt.Now() >= next {
			return
		}
	}
}

// env returns the inputs of the lease state machine. The caller must hold the lock.
func (m *Member) env() lease.Env {
	l := &m.Known.Cluster.Leader
	return lease.Env{
		Now:           m.rt.Now(),
		TTL:           m.Policy.TTL,
		Margin:        m.MarginOf(m.Leadership),
		Paused:        m.Policy.Pause,
		Bootstrapping: m.Job.Kind == election.JobBootstrap,
		HasLeaderKey:  l.Present && l.Lease == m.Lease.ID,
		Winning:       m.steps.win.busy,
	}
}

// round renews the lease and proves ownership of the leader key once. It returns the time until the next round.
func (m *Member) round(ctx context.Context) time.Duration {
	var e lease.Env
	var r lease.Round
	m.With(func() {
		e = m.env()
		if r = m.Next(e); r.Do == lease.Prove && m.resigned() {
			r.Do = lease.Wait
		}
	})
	switch r.Do {
	case lease.Grant:
		if err := m.grant(ctx, e.TTL); err != nil {
			m.StoreFailed(err)
			return r.Retry
		}
		return r.Interval
	case lease.DropClaim:
		m.drop(ctx)
		return 0
	case lease.Abandon:
		m.log.Warn(
			"abandoning the lease: a leader key that this agent did not write is attached to it",
			zap.Int64("lease", int64(r.Lease)),
		)
		return 0
	case lease.Wait:
		return r.Retry
	default:
	}
	resp, err := m.sendRound(ctx, r)
	if err != nil {
		m.StoreFailed(err)
		m.Count.RenewalsFailed.Add(1)
		return r.Retry
	}
	if !resp.Holds {
		m.lost(ctx, r.Lease)
		return r.Retry
	}
	m.Count.RenewalsOK.Add(1)
	var leadership election.LeaderLease
	var same, exchange bool
	m.With(func() { leadership, same = m.Proven(r, resp) })
	switch {
	case !same:
		return 0
	case leadership.Held() && !m.extend(ctx, leadership):
		return r.Retry
	}
	// Before the store has been read, the TTL comes from the local file and may differ from the cluster's.
	m.With(func() {
		ttlChanged := m.Known.Seen && m.NeedsNewTTL(e.TTL)
		exchange = ttlChanged && m.Job.Kind == election.JobNone && !m.offering()
	})
	if exchange {
		m.changeTTL(ctx, e.TTL)
	}
	return max(r.Interval-(m.rt.Now()-resp.Sent), 10*time.Millisecond)
}

// sendRound sends the requests of one round to the store.
func (m *Member) sendRound(ctx context.Context, r lease.Round) (lease.Response, error) {
	ctx, cancel := m.rt.WithTimeout(ctx, r.Timeout)
	defer cancel()
	if r.Do == lease.Prove {
		return m.proof(ctx, r.Lease, r.LeaderLease.Revision)
	}
	resp, err := m.keepAlive(ctx, r.Lease)
	if err != nil || !resp.Holds {
		return resp, err
	}
	if r.Do == lease.ProveClaim {
		// This transaction writes nothing, and succeeds while the claim exists.
		res, err := m.store.Apply(
			ctx,
			dcs.Txn{If: []dcs.Cmp{{Key: dcs.KeyInitialize, Kind: dcs.CmpModRevision, Revision: r.LeaderLease.Revision}}},
		)
		if err != nil {
			return resp, err
		}
		resp.Holds = res.Done
	}
	m.storeResponded()
	return resp, nil
}

// proof proves ownership of the leader key: a keep-alive followed by a read of the key, within one raft term. The
// result does not hold if the key belongs to another member, the key is missing, or its lease has expired.
func (m *Member) proof(ctx context.Context, id election.LeaseID, revision int64) (lease.Response, error) {
	resp, err := m.keepAlive(ctx, id)
	if err != nil || !resp.Holds {
		return resp, err
	}
	p, err := m.store.Prove(ctx)
	if err != nil {
		return resp, fmt.Errorf("could not verify ownership of the leader key: %w", err)
	}
	if p.RaftTerm != resp.Term {
		// An etcd member that has not learned of its new leader may have forwarded the keep-alive to the old one, whose
		// lease state is not authoritative. The next round will count.
		return resp, fmt.Errorf("could not verify ownership of the leader key: the consensus store's term changed "+
			"from %d to %d during the check", resp.Term, p.RaftTerm)
	}
	m.storeResponded()
	if p.Present && p.Leader.Lease == id {
		resp.Key = p.Leader.ModRevision
	}
	if resp.Holds = resp.Key == revision; !resp.Holds {
		m.contradicted(p, revision)
	}
	return resp, nil
}

func (m *Member) keepAlive(ctx context.Context, id election.LeaseID) (lease.Response, error) {
	sent := m.rt.Now()
	ka, err := m.store.KeepAlive(ctx, id)
	if errors.Is(err, dcs.ErrLeaseNotFound) {
		return lease.Response{}, nil
	}
	if err != nil {
		return lease.Response{}, fmt.Errorf("could not renew the lease: %w", err)
	}
	return lease.Response{Sent: sent, TTL: ka.TTL, Term: ka.RaftTerm, Holds: true}, nil
}

// extend passes the new deadline to the fencer. A renewal counts, for the leader lease and for /primary, only after the
// fencer has acknowledged it (hazard 11 in docs/concepts/safety.md). If the fencer is stalled or dead, the leader lease
// therefore runs out even though the store renews it.
func (m *Member) extend(ctx context.Context, leadership election.LeaderLease) bool {
	m.arming.Lock()
	defer m.arming.Unlock()
	ctx, cancel := m.rt.WithTimeout(ctx, lease.FencerTimeout(leadership))
	defer cancel()
	var order lease.FencerAction
	var armed uint64
	m.With(func() { order, armed = m.Extend(leadership, m.Fencer.View(), m.Policy.Pause), m.Armed })
	switch order {
	case lease.Refused:
		return false
	case lease.Nothing:
		if !m.Fencer.responsive(ctx) {
			return false
		}
	case lease.ArmAgain:
		arm, err := m.Fencer.arm(ctx, m.token(leadership))
		if err != nil {
			m.log.Error("could not re-arm the fencer while the cluster is paused", zap.Error(err))
			return false
		}
		kept := false
		if m.With(func() { m.Armed, kept = arm, m.Keeps(leadership.Revision) }); !kept {
			m.disarmExpired(ctx, arm) // a concurrent release may not have seen this arm
			return false
		}
	case lease.Renew:
		if err := m.Fencer.renew(ctx, armed, leadership.Lease, leadership.Revision, m.token(leadership).Until); err != nil {
			m.notRenewed(ctx, err)
			return false
		}
	}
	m.With(func() { m.Prolong(leadership) })
	if m.extended != nil {
		m.extended()
	}
	return true
}

// notRenewed diagnoses a fencer that did not accept a deadline. The caller must hold arming.
func (m *Member) notRenewed(ctx context.Context, err error) {
	released := false // a concurrent release disarms the fencer
	m.With(func() { released = m.Armed == 0 || m.ReleasePending(m.Leadership.Revision) })
	if !released || !errors.Is(err, fencer.ErrArmMismatch) {
		m.log.Error("could not extend the fencer's deadline: PostgreSQL will be stopped if this continues",
			zap.Error(err))
	}
	ctx, cancel := m.rt.WithTimeout(context.WithoutCancel(ctx), minFencerTimeout)
	defer cancel()
	switch {
	case errors.Is(err, context.DeadlineExceeded): // a stalled disk blocks a renewal but not a state query
		if m.Fencer.Refresh(ctx) != nil {
			m.Fencer.unresponsive(err)
		}
	case errors.Is(err, fencer.ErrArmMismatch):
		_ = m.Fencer.Refresh(ctx)
		m.With(func() { m.FindArmed(m.Fencer.View()) })
	}
}

// token returns the fencer token for a leader lease.
func (m *Member) token(leadership election.LeaderLease) (t fencer.Token) {
	m.With(func() {
		t = fencer.Token{
			Lease:          int64(leadership.Lease),
			LeaderRevision: leadership.Revision,
			Until:          leadership.FenceAt(m.MarginOf(leadership)),
			ServeFrom:      m.Sync.ServeFrom,
		}
	})
	if m.Fencer.Watchdog != nil {
		t.Watchdog = m.Fencer.Watchdog(leadership.TTL)
	}
	return t
}

// holdPaused keeps extending the deadline of an armed fencer while the cluster is paused.
func (m *Member) holdPaused(ctx context.Context) {
	var until election.Instant
	var armed uint64
	var revision int64
	var f election.Fencer
	m.With(func() {
		f = m.Fencer.View()
		until, armed = m.HoldOff(f, m.env()), m.Armed
		revision = cmp.Or(m.Leadership.Revision, f.Revision) // keep the revision that the fencer was last armed for
	})
	if until == 0 {
		return
	}
	if err := m.Fencer.renew(ctx, armed, f.Lease, revision, until); err != nil {
		m.log.Warn("could not postpone the fencer's deadline while the cluster is paused", zap.Error(err))
	}
}

// newLease requests a lease from the store.
func (m *Member) newLease(ctx context.Context, ttl time.Duration) (lease.Lease, error) {
	sent := m.rt.Now()
	ctx, cancel := m.rt.WithTimeout(ctx, lease.GrantTimeout(ttl))
	defer cancel()
	g, err := m.store.Grant(ctx, ttl)
	if err != nil {
		return lease.Lease{}, fmt.Errorf("could not create a lease: %w", err)
	}
	return lease.Lease{ID: g.ID, TTL: g.TTL, RequestedTTL: ttl, Sent: sent}, nil
}

func (m *Member) grant(ctx context.Context, ttl time.Duration) error {
	l, err := m.newLease(ctx, ttl)
	if err != nil {
		return err
	}
	m.With(func() { m.Granted(l) })
	m.Wake()
	return nil
}

// lost handles a response showing that the lease or the leader key has changed.
func (m *Member) lost(ctx context.Context, id election.LeaseID) {
	ctx, cancel := m.rt.WithTimeout(ctx, StoreTimeout)
	defer cancel()
	if gone, err := m.store.LeaseGone(ctx, id); err == nil && gone {
		m.With(func() { m.Expired(id) })
		m.log.Warn("the member's lease in the consensus store has expired or was revoked", zap.Int64("lease", int64(id)))
	}
	m.Wake()
}

// fresh returns the member's lease, renewing it first unless that was done a moment ago. It is called before a key is
// attached to the lease.
func (m *Member) fresh(ctx context.Context) (l lease.Lease, err error) {
	fresh := false
	m.With(func() { l, fresh = m.Lease, m.Fresh(m.rt.Now()) })
	switch {
	case l.ID == 0:
		return l, errors.New("the member has no lease in the consensus store yet")
	case fresh:
		return l, nil
	}
	resp, err := m.keepAlive(ctx, l.ID)
	if err == nil && !resp.Holds {
		err = dcs.ErrLeaseNotFound
	}
	if err != nil {
		return l, err
	}
	m.With(func() {
		m.KeptAlive(l.ID, resp)
		l = m.Lease
	})
	return l, nil
}

// changeTTL switches to a lease with a new TTL. The old lease is kept until the leader key is known to be attached to
// the new one, and the shorter TTL applies until then (hazard 4 in docs/concepts/safety.md).
func (m *Member) changeTTL(ctx context.Context, ttl time.Duration) {
	if !m.hold(&m.steps.win) {
		return // the leader key is being acquired; retry in the next round
	}
	defer m.Wake() // an acquisition that was blocked by this step is decided again
	defer m.unhold(&m.steps.win)
	may := false
	m.With(func() { may = m.MayExchange(m.Fencer.View()) })
	if !may {
		return
	}
	l, err := m.newLease(ctx, ttl)
	if err != nil {
		m.log.Warn("could not create a lease with the new ttl", zap.Error(err))
		return
	}
	// Record the new lease now: the watch may show the key attached to it before the transaction's response arrives.
	var before lease.Lease
	var leadership election.LeaderLease
	m.With(func() { before, leadership = m.Exchange(l), m.Leadership })
	if leadership.Held() {
		revision, err := m.reattach(ctx, leadership, l)
		if err != nil {
			m.With(func() { m.Lease = before }) // retry in the next round
			m.log.Warn("could not move the leader key to the lease with the new ttl; will retry", zap.Error(err))
			return
		}
		m.With(func() { m.Moved(leadership.Revision, revision, l) })
		m.refreshToken(ctx)
	}
	m.Wake()
	m.ProveNow()
}

// reattach attaches the leader key to a new lease. After a lost response it retries until the old leader lease ends,
// because the key is attached to one of the two leases and only that one may be renewed.
func (m *Member) reattach(ctx context.Context, leadership election.LeaderLease, l lease.Lease) (int64, error) {
	var epoch election.LeaderEpoch
	var end election.Instant
	m.With(func() { epoch, end = m.Known.Cluster.LeaderEpoch, leadership.DemoteAt(m.MarginOf(leadership)) })
	epoch.TTL = l.TTL
	if err := m.shorten(ctx, leadership, l); err != nil {
		return 0, err
	}
	txn := dcs.ReattachLeader(m.name, l.ID, leadership.Revision, epoch)
	for {
		revision, done, err := m.tryReattach(ctx, txn, l.ID)
		switch {
		case done:
			return revision, nil
		case err == nil:
			return 0, errors.New("the keys in the consensus store were changed concurrently")
		case m.rt.Now() >= end:
			return 0, err
		}
		if !m.rt.Sleep(ctx, retryPause) {
			return 0, ctx.Err()
		}
	}
}

func (m *Member) tryReattach(ctx context.Context, txn dcs.Txn, id election.LeaseID) (revision int64, done bool, err error) {
	ctx, cancel := m.rt.WithTimeout(ctx, StoreTimeout)
	defer cancel()
	res, err := m.store.Apply(ctx, txn)
	if err != nil || res.Done {
		return res.Revision, res.Done, err
	}
	p, err := m.store.Prove(ctx)
	// An earlier attempt may have succeeded.
	return p.Leader.ModRevision, err == nil && p.Present && p.Leader.Lease == id, err
}

// shorten moves the fencer's deadline earlier before the key is attached to a shorter lease.
func (m *Member) shorten(ctx context.Context, leadership election.LeaderLease, l lease.Lease) error {
	next := m.token(election.LeaderLease{Revision: leadership.Revision, Lease: leadership.Lease, Sent: l.Sent, TTL: l.TTL})
	m.arming.Lock()
	defer m.arming.Unlock()
	var due bool
	var err error
	if m.With(func() { due, err = m.Shorten(m.Fencer.View(), next.Until) }); err != nil || !due {
		return err
	}
	armed, err := m.Fencer.arm(ctx, next)
	if err != nil {
		return fmt.Errorf("could not move the fencer's deadline earlier: %w", err)
	}
	m.With(func() { m.Armed = armed })
	return nil
}

// refreshToken updates the fencer's token within the same arm, so that a restarted agent finds the lease that the key
// is actually attached to.
func (m *Member) refreshToken(ctx context.Context) {
	m.arming.Lock()
	defer m.arming.Unlock()
	var leadership election.LeaderLease
	var armed uint64
	m.With(func() { leadership, armed = m.Leadership, m.Armed })
	if !leadership.Held() || armed == 0 {
		return
	}
	token := m.token(leadership)
	token.Arm = armed
	if _, err := m.Fencer.arm(ctx, token); err != nil {
		m.log.Error("could not update the lease in the fencer's token", zap.Error(err))
	}
}
