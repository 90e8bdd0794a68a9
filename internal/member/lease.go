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
)

// Lease renewal. The state machine in internal/election/lease decides which request to send and how its response
// changes the state. This file performs the requests.

// retryPause is the interval between attempts of an operation that must eventually succeed.
const retryPause = 100 * time.Millisecond

// leaseKeeper renews the member's lease, and proves ownership of the leader key.
type leaseKeeper struct {
	*shared
	steps     *stepRunner
	storeView *storeView
	health    *leaderHealth
	deadline  *fencerDeadline

	renewalOffset time.Duration // see Options
	// settled is the callback of KeepLease, until it has been called.
	settled func()
}

// KeepLease first determines whether the fencer's token is still a valid leader lease, and then calls settled, with
// the lock held. It renews the lease and proves ownership of the leader key until ctx ends.
func (m *Member) KeepLease(ctx context.Context, settled func()) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lease.settled = settled
	m.lease.resume(ctx)
	m.lease.notifySettled()
	for ctx.Err() == nil {
		m.lease.holdPaused(ctx)
		started := m.rt.Now()
		wait := m.lease.round(ctx)
		now := m.rt.Now()
		m.lease.waitForRound(ctx, started, now+AlignWait(now+m.lease.renewalOffset, wait, m.facts.Policy.LoopWait))
	}
	return ctx.Err()
}

// notifySettled reports, once, that the leader lease of the previous agent process has been resumed or dropped.
func (lk *leaseKeeper) notifySettled() {
	if lk.settled != nil {
		lk.settled()
		lk.settled = nil
	}
}

// waitForRound waits until the next round is due, ProveNow is called, or too few voters have recently had a response
// from this leader.
func (lk *leaseKeeper) waitForRound(ctx context.Context, started, next election.Instant) {
	for ctx.Err() == nil {
		due := lk.roundDue(started, next)
		left := due - lk.rt.Now()
		if left <= 0 && due < next {
			return
		}
		if lk.prove.Wait(ctx, max(left, time.Millisecond)) || lk.rt.Now() >= next {
			return
		}
	}
}

// roundDue returns next, or an earlier time if the health check needs a proof before then.
func (lk *leaseKeeper) roundDue(started, next election.Instant) election.Instant {
	if responded, voters := lk.health.lastQuorumHeartbeat(); voters && lk.facts.Leader().Held() {
		return min(next, lease.ProofDue(responded, started, lk.facts.Policy.Sync.FailoverTimeout))
	}
	return next
}

// env returns the inputs of the lease state machine.
func (lk *leaseKeeper) env() lease.Env {
	l := &lk.facts.Known.Cluster.Leader
	return lease.Env{
		Now:           lk.rt.Now(),
		TTL:           lk.facts.Policy.TTL,
		Margin:        lk.facts.MarginOf(lk.facts.Leadership),
		Paused:        lk.facts.Policy.Pause,
		Bootstrapping: lk.facts.Job.Kind == election.JobBootstrap,
		HasLeaderKey:  l.Present && l.Lease == lk.facts.Lease.ID,
		Winning:       lk.steps.win.busy,
	}
}

// round renews the lease and proves ownership of the leader key once. It returns the time until the next round.
func (lk *leaseKeeper) round(ctx context.Context) time.Duration {
	e := lk.env()
	r := lk.facts.Next(e)
	if r.Do == lease.Prove && lk.facts.resigned() {
		return r.Retry // a leader that has resigned no longer renews its lease
	}
	switch r.Do {
	case lease.Grant:
		if err := lk.grant(ctx, e.TTL); err != nil {
			lk.storeView.storeFailed(err)
			return r.Retry
		}
		return r.Interval
	case lease.DropClaim:
		lk.deadline.drop(ctx)
		return 0
	case lease.Abandon:
		lk.log.Warn(
			"abandoning the lease: a leader key that this agent did not write is attached to it",
			zap.Int64("lease", int64(r.Lease)),
		)
		return 0
	case lease.Wait:
		return r.Retry
	default:
	}
	resp, err := lk.sendRound(ctx, r)
	if err != nil {
		lk.storeView.storeFailed(err)
		lk.Count.RenewalsFailed.Add(1)
		return r.Retry
	}
	if !resp.Holds {
		lk.lost(ctx, r.Lease)
		return r.Retry
	}
	lk.Count.RenewalsOK.Add(1)
	leadership, same := lk.facts.Proven(r, resp)
	switch {
	case !same:
		return 0
	case leadership.Held() && !lk.deadline.extend(ctx, leadership):
		return r.Retry
	}
	if lk.shouldChangeTTL(e) {
		lk.changeTTL(ctx, e.TTL)
	}
	return max(r.Interval-(lk.rt.Now()-resp.Sent), 10*time.Millisecond)
}

func (lk *leaseKeeper) shouldChangeTTL(e lease.Env) bool {
	// Before the store has been read, the TTL comes from the local file and may differ from the cluster's.
	ttlChanged := lk.facts.Known.Seen && lk.facts.NeedsNewTTL(e.TTL)
	return ttlChanged && lk.facts.Job.Kind == election.JobNone && !lk.facts.offering()
}

// sendRound sends the requests of one round to the store.
func (lk *leaseKeeper) sendRound(ctx context.Context, r lease.Round) (lease.Response, error) {
	ctx, cancel := lk.rt.WithTimeout(ctx, r.Timeout)
	defer cancel()
	if r.Do == lease.Prove {
		return lk.proof(ctx, r.Lease, r.LeaderLease.Revision)
	}
	resp, err := lk.keepAlive(ctx, r.Lease)
	if err != nil || !resp.Holds {
		return resp, err
	}
	if r.Do == lease.ProveClaim {
		// This transaction writes nothing, and succeeds while the claim exists.
		res, err := lk.store.Apply(
			ctx,
			dcs.Txn{
				If: []dcs.Cmp{{Key: dcs.KeyInitialize, Kind: dcs.CmpModRevision, Revision: r.LeaderLease.Revision}},
			},
		)
		if err != nil {
			return resp, err
		}
		resp.Holds = res.Done
	}
	lk.storeView.storeResponded()
	return resp, nil
}

// proof proves ownership of the leader key: a keep-alive followed by a read of the key, within one raft term. The
// result does not hold if the key belongs to another member, the key is missing, or its lease has expired.
func (lk *leaseKeeper) proof(ctx context.Context, id election.LeaseID, revision int64) (lease.Response, error) {
	resp, err := lk.keepAlive(ctx, id)
	if err != nil || !resp.Holds {
		return resp, err
	}
	p, err := lk.store.Prove(ctx)
	if err != nil {
		return resp, fmt.Errorf("could not verify ownership of the leader key: %w", err)
	}
	if p.RaftTerm != resp.Term {
		// An etcd member that has not learned of its new leader may have forwarded the keep-alive to the old one, whose
		// lease state is not authoritative. The next round will count.
		return resp, fmt.Errorf("could not verify ownership of the leader key: the consensus store's term changed "+
			"from %d to %d during the check", resp.Term, p.RaftTerm)
	}
	lk.storeView.storeResponded()
	if p.Present && p.Leader.Lease == id {
		resp.Key = p.Leader.ModRevision
	}
	if resp.Holds = resp.Key == revision; !resp.Holds {
		lk.storeView.contradicted(p, revision)
	}
	return resp, nil
}

func (lk *leaseKeeper) keepAlive(ctx context.Context, id election.LeaseID) (lease.Response, error) {
	sent := lk.rt.Now()
	ka, err := lk.store.KeepAlive(ctx, id)
	if errors.Is(err, dcs.ErrLeaseNotFound) {
		return lease.Response{}, nil
	}
	if err != nil {
		return lease.Response{}, fmt.Errorf("could not renew the lease: %w", err)
	}
	return lease.Response{Sent: sent, TTL: ka.TTL, Term: ka.RaftTerm, Holds: true}, nil
}

// holdPaused keeps extending the deadline of an armed fencer while the cluster is paused.
func (lk *leaseKeeper) holdPaused(ctx context.Context) {
	f := lk.Fencer.View()
	until := lk.facts.HoldOff(f, lk.env())
	if until == 0 {
		return
	}
	// Keep the revision that the fencer was last armed for.
	revision := cmp.Or(lk.facts.Leadership.Revision, f.Revision)
	if err := lk.Fencer.renew(ctx, lk.facts.Armed, f.Lease, revision, until); err != nil {
		lk.log.Warn("could not postpone the fencer's deadline while the cluster is paused", zap.Error(err))
	}
}

// newLease requests a lease from the store.
func (lk *leaseKeeper) newLease(ctx context.Context, ttl time.Duration) (lease.Lease, error) {
	sent := lk.rt.Now()
	ctx, cancel := lk.rt.WithTimeout(ctx, lease.GrantTimeout(ttl))
	defer cancel()
	g, err := lk.store.Grant(ctx, ttl)
	if err != nil {
		return lease.Lease{}, fmt.Errorf("could not create a lease: %w", err)
	}
	return lease.Lease{ID: g.ID, TTL: g.TTL, RequestedTTL: ttl, Sent: sent}, nil
}

func (lk *leaseKeeper) grant(ctx context.Context, ttl time.Duration) error {
	l, err := lk.newLease(ctx, ttl)
	if err != nil {
		return err
	}
	lk.facts.Granted(l)
	lk.Wake()
	return nil
}

// lost handles a response showing that the lease or the leader key has changed.
func (lk *leaseKeeper) lost(ctx context.Context, id election.LeaseID) {
	ctx, cancel := lk.rt.WithTimeout(ctx, StoreTimeout)
	defer cancel()
	if gone, err := lk.store.LeaseGone(ctx, id); err == nil && gone {
		lk.facts.Expired(id)
		lk.log.Warn("the member's lease in the consensus store has expired or was revoked",
			zap.Int64("lease", int64(id)))
	}
	lk.Wake()
}

// fresh returns the member's lease, renewing it first unless that was done a moment ago. It is called before a key is
// attached to the lease.
func (lk *leaseKeeper) fresh(ctx context.Context) (l lease.Lease, err error) {
	l = lk.facts.Lease
	switch {
	case l.ID == 0:
		return l, errors.New("the member has no lease in the consensus store yet")
	case lk.facts.Fresh(lk.rt.Now()):
		return l, nil
	}
	resp, err := lk.keepAlive(ctx, l.ID)
	if err == nil && !resp.Holds {
		err = dcs.ErrLeaseNotFound
	}
	if err != nil {
		return l, err
	}
	lk.facts.KeptAlive(l.ID, resp)
	return lk.facts.Lease, nil
}

// changeTTL switches to a lease with a new TTL. The old lease is kept until the leader key is known to be attached to
// the new one, and the shorter TTL applies until then (hazard 4 in docs/concepts/safety.md).
func (lk *leaseKeeper) changeTTL(ctx context.Context, ttl time.Duration) {
	if !lk.steps.hold(&lk.steps.win) {
		return // the leader key is being acquired; retry in the next round
	}
	defer lk.Wake() // an acquisition that was blocked by this step is decided again
	defer lk.steps.unhold(&lk.steps.win)
	if !lk.facts.MayExchange(lk.Fencer.View()) {
		return
	}
	l, err := lk.newLease(ctx, ttl)
	if err != nil {
		lk.log.Warn("could not create a lease with the new ttl", zap.Error(err))
		return
	}
	// Record the new lease now: the watch may show the key attached to it before the transaction's response arrives.
	before := lk.facts.Exchange(l)
	if leadership := lk.facts.Leadership; leadership.Held() {
		revision, err := lk.reattach(ctx, leadership, l)
		if err != nil {
			lk.facts.Lease = before // retry in the next round
			lk.log.Warn("could not move the leader key to the lease with the new ttl; will retry", zap.Error(err))
			return
		}
		lk.facts.Moved(leadership.Revision, revision, l)
		lk.deadline.refreshToken(ctx)
	}
	lk.Wake()
	lk.ProveNow()
}

// reattach attaches the leader key to a new lease. After a lost response it retries until the old leader lease ends,
// because the key is attached to one of the two leases and only that one may be renewed.
func (lk *leaseKeeper) reattach(ctx context.Context, leadership election.LeaderLease, l lease.Lease) (int64, error) {
	end := leadership.DemoteAt(lk.facts.MarginOf(leadership))
	epoch := lk.facts.Known.Cluster.LeaderEpoch
	epoch.TTL = l.TTL
	if err := lk.deadline.shorten(ctx, leadership, l); err != nil {
		return 0, err
	}
	txn := dcs.ReattachLeader(lk.name, l.ID, leadership.Revision, epoch)
	for {
		revision, done, err := lk.tryReattach(ctx, txn, l.ID)
		switch {
		case done:
			return revision, nil
		case err == nil:
			return 0, errors.New("the keys in the consensus store were changed concurrently")
		case lk.rt.Now() >= end:
			return 0, err
		}
		if !lk.rt.Sleep(ctx, retryPause) {
			return 0, ctx.Err()
		}
	}
}

func (lk *leaseKeeper) tryReattach(
	ctx context.Context, txn dcs.Txn, id election.LeaseID,
) (revision int64, done bool, err error) {
	ctx, cancel := lk.rt.WithTimeout(ctx, StoreTimeout)
	defer cancel()
	res, err := lk.store.Apply(ctx, txn)
	if err != nil || res.Done {
		return res.Revision, res.Done, err
	}
	p, err := lk.store.Prove(ctx)
	// An earlier attempt may have succeeded.
	return p.Leader.ModRevision, err == nil && p.Present && p.Leader.Lease == id, err
}

// RaftTerm returns the term of the consensus store in which the lease was last renewed.
func (m *Member) RaftTerm() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.facts.Lease.Term
}
