package member

import (
	"context"
	"errors"
	"fmt"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/election/lease"
)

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
