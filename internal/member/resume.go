package member

import (
	"context"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/election/lease"
	"github.com/pgha/pgha/internal/fencer"
)

// A starting agent finds the token that the fencer kept while no agent was running. The token is a valid leader lease
// only if the store still shows the same revision attached to a live lease (hazard 8 in docs/concepts/safety.md).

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
