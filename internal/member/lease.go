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
// changes the state. This section performs the requests.

// retryPause is the interval between attempts of an operation that must eventually succeed.
const retryPause = 100 * time.Millisecond

// leaseRenewer renews the member's lease, and proves ownership of the leader key.
type leaseRenewer struct {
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
func (lr *leaseRenewer) notifySettled() {
	if lr.settled != nil {
		lr.settled()
		lr.settled = nil
	}
}

// waitForRound waits until the next round is due, ProveNow is called, or too few voters have recently had a response
// from this leader.
func (lr *leaseRenewer) waitForRound(ctx context.Context, started, next election.Instant) {
	for ctx.Err() == nil {
		due := lr.roundDue(started, next)
		left := due - lr.rt.Now()
		if left <= 0 && due < next {
			return
		}
		if lr.prove.Wait(ctx, max(left, time.Millisecond)) || lr.rt.Now() >= next {
			return
		}
	}
}

// roundDue returns next, or an earlier time if the health check needs a proof before then.
func (lr *leaseRenewer) roundDue(started, next election.Instant) election.Instant {
	if responded, voters := lr.health.lastQuorumHeartbeat(); voters && lr.facts.Leader().Held() {
		return min(next, lease.ProofDue(responded, started, lr.facts.Policy.Sync.FailoverTimeout))
	}
	return next
}

// env returns the inputs of the lease state machine.
func (lr *leaseRenewer) env() lease.Env {
	l := &lr.facts.Known.Cluster.Leader
	return lease.Env{
		Now:           lr.rt.Now(),
		TTL:           lr.facts.Policy.TTL,
		Margin:        lr.facts.MarginOf(lr.facts.Leadership),
		Paused:        lr.facts.Policy.Pause,
		Bootstrapping: lr.facts.Job.Kind == election.JobBootstrap,
		HasLeaderKey:  l.Present && l.Lease == lr.facts.Lease.ID,
		Winning:       lr.steps.win.busy,
	}
}

// round renews the lease and proves ownership of the leader key once. It returns the time until the next round.
func (lr *leaseRenewer) round(ctx context.Context) time.Duration {
	e := lr.env()
	r := lr.facts.Next(e)
	if r.Do == lease.Prove && lr.facts.resigned() {
		return r.Retry // a leader that has resigned no longer renews its lease
	}
	switch r.Do {
	case lease.Grant:
		if err := lr.grant(ctx, e.TTL); err != nil {
			lr.storeView.storeFailed(err)
			return r.Retry
		}
		return r.Interval
	case lease.DropClaim:
		lr.deadline.drop(ctx)
		return 0
	case lease.Abandon:
		lr.log.Warn(
			"abandoning the lease: a leader key that this agent did not write is attached to it",
			zap.Int64("lease", int64(r.Lease)),
		)
		return 0
	case lease.Wait:
		return r.Retry
	default:
	}
	resp, err := lr.sendRound(ctx, r)
	if err != nil {
		lr.storeView.storeFailed(err)
		lr.Count.RenewalsFailed.Add(1)
		return r.Retry
	}
	if !resp.Holds {
		lr.lost(ctx, r.Lease)
		return r.Retry
	}
	lr.Count.RenewalsOK.Add(1)
	leadership, same := lr.facts.Proven(r, resp)
	switch {
	case !same:
		return 0
	case leadership.Held() && !lr.deadline.extend(ctx, leadership):
		return r.Retry
	}
	if lr.shouldChangeTTL(e) {
		lr.changeTTL(ctx, e.TTL)
	}
	return max(r.Interval-(lr.rt.Now()-resp.Sent), 10*time.Millisecond)
}

func (lr *leaseRenewer) shouldChangeTTL(e lease.Env) bool {
	// Before the store has been read, the TTL comes from the local file and may differ from the cluster's.
	ttlChanged := lr.facts.Known.Seen && lr.facts.NeedsNewTTL(e.TTL)
	return ttlChanged && lr.facts.Job.Kind == election.JobNone && !lr.facts.offering()
}

// sendRound sends the requests of one round to the store.
func (lr *leaseRenewer) sendRound(ctx context.Context, r lease.Round) (lease.Response, error) {
	ctx, cancel := lr.rt.WithTimeout(ctx, r.Timeout)
	defer cancel()
	if r.Do == lease.Prove {
		return lr.proof(ctx, r.Lease, r.LeaderLease.Revision)
	}
	resp, err := lr.keepAlive(ctx, r.Lease)
	if err != nil || !resp.Holds {
		return resp, err
	}
	if r.Do == lease.ProveClaim {
		// This transaction writes nothing, and succeeds while the claim exists.
		res, err := lr.store.Apply(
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
	lr.storeView.storeResponded()
	return resp, nil
}

// proof proves ownership of the leader key: a keep-alive followed by a read of the key, within one raft term. The
// result does not hold if the key belongs to another member, the key is missing, or its lease has expired.
func (lr *leaseRenewer) proof(ctx context.Context, id election.LeaseID, revision int64) (lease.Response, error) {
	resp, err := lr.keepAlive(ctx, id)
	if err != nil || !resp.Holds {
		return resp, err
	}
	p, err := lr.store.Prove(ctx)
	if err != nil {
		return resp, fmt.Errorf("could not verify ownership of the leader key: %w", err)
	}
	if p.RaftTerm != resp.Term {
		// An etcd member that has not learned of its new leader may have forwarded the keep-alive to the old one, whose
		// lease state is not authoritative. The next round will count.
		return resp, fmt.Errorf("could not verify ownership of the leader key: the consensus store's term changed "+
			"from %d to %d during the check", resp.Term, p.RaftTerm)
	}
	lr.storeView.storeResponded()
	if p.Present && p.Leader.Lease == id {
		resp.Key = p.Leader.ModRevision
	}
	resp.Holds = resp.Key == revision
	if !resp.Holds {
		lr.storeView.contradicted(p, revision)
	}
	return resp, nil
}

func (lr *leaseRenewer) keepAlive(ctx context.Context, id election.LeaseID) (lease.Response, error) {
	sent := lr.rt.Now()
	ka, err := lr.store.KeepAlive(ctx, id)
	if errors.Is(err, dcs.ErrLeaseNotFound) {
		return lease.Response{}, nil
	}
	if err != nil {
		return lease.Response{}, fmt.Errorf("could not renew the lease: %w", err)
	}
	return lease.Response{Sent: sent, TTL: ka.TTL, Term: ka.RaftTerm, Holds: true}, nil
}

// holdPaused keeps extending the deadline of an armed fencer while the cluster is paused.
func (lr *leaseRenewer) holdPaused(ctx context.Context) {
	f := lr.Fencer.View()
	until := lr.facts.HoldOff(f, lr.env())
	if until == 0 {
		return
	}
	// Keep the revision that the fencer was last armed for.
	revision := cmp.Or(lr.facts.Leadership.Revision, f.Revision)
	if err := lr.Fencer.renew(ctx, lr.facts.Armed, f.Lease, revision, until); err != nil {
		lr.log.Warn("could not postpone the fencer's deadline while the cluster is paused", zap.Error(err))
	}
}

// newLease requests a lease from the store.
func (lr *leaseRenewer) newLease(ctx context.Context, ttl time.Duration) (lease.Lease, error) {
	sent := lr.rt.Now()
	ctx, cancel := lr.rt.WithTimeout(ctx, lease.GrantTimeout(ttl))
	defer cancel()
	g, err := lr.store.Grant(ctx, ttl)
	if err != nil {
		return lease.Lease{}, fmt.Errorf("could not create a lease: %w", err)
	}
	return lease.Lease{ID: g.ID, TTL: g.TTL, RequestedTTL: ttl, Sent: sent}, nil
}

func (lr *leaseRenewer) grant(ctx context.Context, ttl time.Duration) error {
	l, err := lr.newLease(ctx, ttl)
	if err != nil {
		return err
	}
	lr.facts.Granted(l)
	lr.Wake()
	return nil
}

// lost handles a response showing that the lease or the leader key has changed.
func (lr *leaseRenewer) lost(ctx context.Context, id election.LeaseID) {
	ctx, cancel := lr.rt.WithTimeout(ctx, StoreTimeout)
	defer cancel()
	if gone, err := lr.store.LeaseGone(ctx, id); err == nil && gone {
		lr.facts.Expired(id)
		lr.log.Warn("the member's lease in the consensus store has expired or was revoked",
			zap.Int64("lease", int64(id)))
	}
	lr.Wake()
}

// fresh returns the member's lease, renewing it first unless that was done a moment ago. It is called before a key is
// attached to the lease.
func (lr *leaseRenewer) fresh(ctx context.Context) (l lease.Lease, err error) {
	l = lr.facts.Lease
	switch {
	case l.ID == 0:
		return l, errors.New("the member has no lease in the consensus store yet")
	case lr.facts.Fresh(lr.rt.Now()):
		return l, nil
	}
	resp, err := lr.keepAlive(ctx, l.ID)
	if err == nil && !resp.Holds {
		err = dcs.ErrLeaseNotFound
	}
	if err != nil {
		return l, err
	}
	lr.facts.KeptAlive(l.ID, resp)
	return lr.facts.Lease, nil
}

// changeTTL switches to a lease with a new TTL. The old lease is kept until the leader key is known to be attached to
// the new one, and the shorter TTL applies until then (hazard 4 in docs/development/proofs.md).
func (lr *leaseRenewer) changeTTL(ctx context.Context, ttl time.Duration) {
	if !lr.steps.hold(&lr.steps.win) {
		return // the leader key is being acquired; retry in the next round
	}
	defer lr.Wake() // an acquisition that was blocked by this step is decided again
	defer lr.steps.unhold(&lr.steps.win)
	if !lr.facts.MayExchange(lr.Fencer.View()) {
		return
	}
	l, err := lr.newLease(ctx, ttl)
	if err != nil {
		lr.log.Warn("could not create a lease with the new ttl", zap.Error(err))
		return
	}
	// Record the new lease now: the watch may show the key attached to it before the transaction's response arrives.
	before := lr.facts.Exchange(l)
	if leadership := lr.facts.Leadership; leadership.Held() {
		revision, err := lr.reattach(ctx, leadership, l)
		if err != nil {
			lr.facts.Lease = before // retry in the next round
			lr.log.Warn("could not move the leader key to the lease with the new ttl; will retry", zap.Error(err))
			return
		}
		lr.facts.Moved(leadership.Revision, revision, l)
		lr.deadline.refreshToken(ctx)
	}
	lr.Wake()
	lr.ProveNow()
}

// reattach attaches the leader key to a new lease. After a lost response it retries until the old leader lease ends,
// because the key is attached to one of the two leases and only that one may be renewed.
func (lr *leaseRenewer) reattach(ctx context.Context, leadership election.LeaderLease, l lease.Lease) (int64, error) {
	end := leadership.DemoteAt(lr.facts.MarginOf(leadership))
	epoch := lr.facts.Known.Cluster.LeaderEpoch
	epoch.TTL = l.TTL
	if err := lr.deadline.shorten(ctx, leadership, l); err != nil {
		return 0, err
	}
	txn := dcs.ReattachLeader(lr.name, l.ID, leadership.Revision, epoch)
	for {
		revision, done, err := lr.tryReattach(ctx, txn, l.ID)
		switch {
		case done:
			return revision, nil
		case err == nil:
			return 0, errors.New("the keys in the consensus store were changed concurrently")
		case lr.rt.Now() >= end:
			return 0, err
		}
		if !lr.rt.Sleep(ctx, retryPause) {
			return 0, ctx.Err()
		}
	}
}

func (lr *leaseRenewer) tryReattach(
	ctx context.Context, txn dcs.Txn, id election.LeaseID,
) (revision int64, done bool, err error) {
	ctx, cancel := lr.rt.WithTimeout(ctx, StoreTimeout)
	defer cancel()
	res, err := lr.store.Apply(ctx, txn)
	if err != nil || res.Done {
		return res.Revision, res.Done, err
	}
	p, err := lr.store.Prove(ctx)
	// An earlier attempt may have succeeded.
	return p.Leader.ModRevision, err == nil && p.Present && p.Leader.Lease == id, err
}

// RaftTerm returns the term of the consensus store in which the lease was last renewed.
func (m *Member) RaftTerm() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.facts.Lease.Term
}

// A starting agent finds the token that the fencer kept while no agent was running. The token is a valid leader lease
// only if the store still shows the same revision attached to a live lease (hazard 8 in docs/development/proofs.md).

// resume retries until the store has responded or the token's deadline has passed.
func (lr *leaseRenewer) resume(ctx context.Context) {
	st, _ := lr.Fencer.State()
	f := lr.Fencer.View()
	runsPrimary := st.Postmaster != 0 && (st.Primary || st.Promoted)
	left := st.Policy == fencer.PolicyObserve && runsPrimary
	until := lr.facts.Resume(f, left, lr.env())
	for lr.rt.Now() < until && ctx.Err() == nil {
		resp, err := lr.tryProof(ctx, min(StoreTimeout, until-lr.rt.Now()), f)
		switch {
		case err != nil:
			lr.log.Warn(
				"could not confirm the leader lease of the previous agent process in the consensus store; retrying",
				zap.Error(err))
			if !lr.rt.Sleep(ctx, retryPause) {
				return
			}
		case resp.Holds:
			lr.resumeLease(ctx, f, resp, st.Token)
			return
		case resp.Key != 0: // no other member attaches a key to this lease
			f.Revision = resp.Key // the previous process died after writing the key and before updating the fencer
		default:
			lr.log.Warn("leader lease was lost while the agent was not running",
				zap.Int64("leader_revision", f.Revision))
			lr.deadline.disarmExpired(ctx, f.Arm)
			return
		}
	}
}

func (lr *leaseRenewer) tryProof(
	ctx context.Context, within election.Instant, f election.Fencer,
) (lease.Response, error) {
	ctx, cancel := lr.rt.WithTimeout(ctx, within)
	defer cancel()
	return lr.proof(ctx, f.Lease, f.Revision)
}

// resumeLease continues the leader lease of the previous agent process.
func (lr *leaseRenewer) resumeLease(ctx context.Context, f election.Fencer, resp lease.Response, t fencer.Token) {
	// the previous process may have just completed a quorum failover
	lr.facts.sync.ServeFrom = max(lr.facts.sync.ServeFrom, t.ServeFrom)
	lr.facts.Resumed(f, resp)
	leadership := lr.reclaim(ctx, lr.facts.Leadership)
	if !leadership.Held() {
		lr.deadline.disarmExpired(ctx, f.Arm)
		return
	}
	lr.log.Info("resumed leadership after an agent restart", zap.Int64("leader_revision", leadership.Revision))
	if !f.Armed {
		if _, err := lr.deadline.ensureArmed(ctx); err != nil {
			lr.log.Error("could not re-arm the fencer", zap.Error(err))
		}
	} else if w := lr.Fencer.Watchdog; w != nil && w(leadership.TTL) != t.Watchdog {
		lr.deadline.refreshToken(ctx)
	}
	lr.deadline.extend(ctx, leadership)
}

// reclaim rewrites the leader key of the previous agent process. A handover, release or change of the sync key by that
// process may still be in flight, and is conditional on the old revision. reclaim returns the current leader lease, if
// any.
func (lr *leaseRenewer) reclaim(ctx context.Context, leadership election.LeaderLease) election.LeaderLease {
	lr.facts.Release(leadership.Revision)
	done := lr.rt.Go(func(ctx context.Context) {
		// The restart has used up an unknown part of the fencer's deadline, so the first renewal cannot wait.
		for pause := retryPause; lr.rt.Sleep(ctx, pause); pause = election.RenewInterval(leadership.TTL) {
			lr.renewUnclaimed(ctx, leadership)
		}
	})
	kept, err := lr.rewrite(ctx, leadership)
	done()
	if err != nil || !kept {
		lr.log.Warn("leader key was released or lost while the agent was not running", zap.Error(err))
		lr.facts.Lose(leadership)
	}
	return lr.facts.Leader()
}

// renewUnclaimed renews a leader lease whose key cannot be rewritten yet because the store responds but rejects writes,
// for example when it is full. That must not stop the running server. The server is writable, so the key has not been
// given up: that happens only after a shutdown.
func (lr *leaseRenewer) renewUnclaimed(ctx context.Context, leadership election.LeaderLease) {
	st, alive := lr.Fencer.State()
	runsPrimary := st.Postmaster != 0 && (st.Primary || st.Promoted)
	if !alive || !st.Armed || !runsPrimary {
		return
	}
	ctx, cancel := lr.rt.WithTimeout(ctx, StoreTimeout)
	defer cancel()
	if resp, err := lr.proof(ctx, leadership.Lease, leadership.Revision); err == nil && resp.Holds {
		leadership.Sent = resp.Sent
		leadership.TTL = min(resp.TTL, leadership.TTL)
		lr.deadline.extend(ctx, leadership)
		lr.notifySettled() // the lease is valid; nothing is relaxed or started under it until the key is rewritten
	}
}

// Reconnected re-arms a new fencer that has no token. A restarted fencer normally reads the token from its state file.
func (m *Member) Reconnected(ctx context.Context) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.lease.settled != nil || !m.facts.Leadership.Held() {
		return
	}
	if _, err := m.deadline.ensureArmed(ctx); err != nil {
		m.log.Error("could not re-arm the fencer", zap.Error(err))
		return
	}
	m.ProveNow()
}

// rewrite resolves a handover or release whose outcome is unknown. A read is not enough, because the request may still
// be in flight. Rewriting the key under the same lease changes its revision, so the old request can no longer succeed;
// if the rewrite fails, the old request has already succeeded. The leader epoch is rewritten too, because votes refer
// to the revision that both keys share.
func (lr *leaseRenewer) rewrite(ctx context.Context, leadership election.LeaderLease) (kept bool, err error) {
	deadline := lr.rt.Now() + forever
	for {
		revision, known := lr.tryRewrite(ctx, leadership)
		if known {
			if lr.facts.resigned() && revision != 0 {
				lr.facts.unhealthy.resigned.Revision = revision // or the renewals would resume
			}
			lr.facts.Settled(leadership.Revision, revision)
			if revision != 0 {
				lr.deadline.refreshToken(ctx)
			}
			return revision != 0, nil
		}
		deadline = min(deadline, lr.rt.Now()+lr.releaseTimeout(leadership)) // the agent may have begun to stop
		if lr.rt.Now() >= deadline {
			return false, errors.New("could not determine whether the request took effect: the agent is stopping")
		}
		if !lr.rt.Sleep(ctx, retryPause) {
			return false, fmt.Errorf("could not determine whether the request took effect: %w", ctx.Err())
		}
	}
}

// tryRewrite returns the revision at which this member still holds the key, or zero if it does not. known is false if
// the outcome is still unknown.
func (lr *leaseRenewer) tryRewrite(ctx context.Context, leadership election.LeaderLease) (revision int64, known bool) {
	ctx, cancel := lr.rt.WithTimeout(ctx, StoreTimeout)
	defer cancel()
	c, err := lr.store.Load(ctx)
	if err != nil {
		return 0, false
	}
	if lr.now().Store.Supersedes(&c) {
		return 0, true
	}
	revision, known = lease.ResolveRelease(leadership, &c, lr.name)
	if known {
		return revision, true
	}
	leadership.Revision = revision
	res, err := lr.store.Apply(ctx, dcs.RewriteLeader(c, leadership, lr.name))
	if err != nil || !res.Done {
		return 0, false // the caller retries
	}
	return res.Revision, true
}

// releaseTimeout returns how long a release waits for the store. Only a stopping member gives up, at the latest when
// the key expires with its lease.
func (lr *leaseRenewer) releaseTimeout(leadership election.LeaderLease) election.Instant {
	if !lr.facts.stopping {
		return forever
	}
	return max(0, min(leadership.ExpiresAt()-lr.rt.Now(), election.ReleaseTimeout))
}
