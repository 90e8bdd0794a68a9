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
func (m *Member) resume(ctx context.Context) {
	st, _ := m.Fencer.State()
	f := m.Fencer.View()
	runsPrimary := st.Postmaster != 0 && (st.Primary || st.Promoted)
	left := st.Policy == fencer.PolicyObserve && runsPrimary
	var until election.Instant
	m.With(func() { until = m.Resume(f, left, m.env()) })
	for m.rt.Now() < until && ctx.Err() == nil {
		resp, err := m.tryProof(ctx, min(StoreTimeout, until-m.rt.Now()), f)
		switch {
		case err != nil:
			m.log.Warn("could not confirm the leader lease of the previous agent process in the consensus store; retrying",
				zap.Error(err))
			if !m.rt.Sleep(ctx, retryPause) {
				return
			}
		case resp.Holds:
			m.resumeLease(ctx, f, resp, st.Token)
			return
		case resp.Key != 0: // no other member attaches a key to this lease
			f.Revision = resp.Key // the previous process died after writing the key and before updating the fencer
		default:
			m.log.Warn("leader lease was lost while the agent was not running", zap.Int64("leader_revision", f.Revision))
			m.disarmExpired(ctx, f.Arm)
			return
		}
	}
}

func (m *Member) tryProof(ctx context.Context, within election.Instant, f election.Fencer) (lease.Response, error) {
	ctx, cancel := m.rt.WithTimeout(ctx, within)
	defer cancel()
	return m.proof(ctx, f.Lease, f.Revision)
}

// resumeLease continues the leader lease of the previous agent process.
func (m *Member) resumeLease(ctx context.Context, f election.Fencer, resp lease.Response, t fencer.Token) {
	var leadership election.LeaderLease
	m.With(func() {
		// the previous process may have just completed a quorum failover
		m.Sync.ServeFrom = max(m.Sync.ServeFrom, t.ServeFrom)
		m.Resumed(f, resp)
		leadership = m.Leadership
	})
	if leadership = m.reclaim(ctx, leadership); !leadership.Held() {
		m.disarmExpired(ctx, f.Arm)
		return
	}
	m.log.Info("resumed leadership after an agent restart", zap.Int64("leader_revision", leadership.Revision))
	if !f.Armed {
		if _, err := m.ensureArmed(ctx); err != nil {
			m.log.Error("could not re-arm the fencer", zap.Error(err))
		}
	} else if w := m.Fencer.Watchdog; w != nil && w(leadership.TTL) != t.Watchdog {
		m.refreshToken(ctx)
	}
	m.extend(ctx, leadership)
}

// disarmExpired disarms the fencer after the leader lease has ended, because its deadline would kill the standby that
// is started next. If the server may be writable, the deadline stays until the server is down.
func (m *Member) disarmExpired(ctx context.Context, armed uint64) {
	if err := m.Fencer.disarm(ctx, armed); err != nil {
		m.log.Info("fencer stays armed until PostgreSQL has stopped", zap.Error(err))
		return
	}
	m.With(func() { m.Disarmed(armed) })
}

// reclaim rewrites the leader key of the previous agent process. A handover, release or change of the sync key by that
// process may still be in flight, and is conditional on the old revision. reclaim returns the current leader lease, if
// any.
func (m *Member) reclaim(ctx context.Context, leadership election.LeaderLease) election.LeaderLease {
	m.With(func() { m.Release(leadership.Revision) })
	done := m.rt.Go(func(ctx context.Context) {
		// The restart has used up an unknown part of the fencer's deadline, so the first renewal cannot wait.
		for pause := retryPause; m.rt.Sleep(ctx, pause); pause = election.RenewInterval(leadership.TTL) {
			m.renewUnclaimed(ctx, leadership)
		}
	})
	kept, err := m.rewrite(ctx, leadership)
	done()
	if err != nil || !kept {
		m.log.Warn("leader key was released or lost while the agent was not running", zap.Error(err))
		m.With(func() { m.Lose(leadership) })
	}
	now, _ := m.LeaderLease() // do not use leadership: a concurrent renewal may be reading it
	return now
}

// renewUnclaimed renews a leader lease whose key cannot be rewritten yet because the store responds but rejects writes,
// for example when it is full. That must not stop the running server. The server is writable, so the key has not been
// given up: that happens only after a shutdown.
func (m *Member) renewUnclaimed(ctx context.Context, leadership election.LeaderLease) {
	st, alive := m.Fencer.State()
	runsPrimary := st.Postmaster != 0 && (st.Primary || st.Promoted)
	if !alive || !st.Armed || !runsPrimary {
		return
	}
	ctx, cancel := m.rt.WithTimeout(ctx, StoreTimeout)
	defer cancel()
	if resp, err := m.proof(ctx, leadership.Lease, leadership.Revision); err == nil && resp.Holds {
		leadership.Sent, leadership.TTL = resp.Sent, min(resp.TTL, leadership.TTL)
		m.extend(ctx, leadership)
		m.notifySettled() // the lease is valid; nothing is relaxed or started under it until the key is rewritten
	}
}

// Reconnected re-arms a new fencer that has no token. A restarted fencer normally reads the token from its state file.
func (m *Member) Reconnected(ctx context.Context) {
	held := false
	m.With(func() { held = m.settled == nil && m.Leadership.Held() })
	if !held {
		return
	}
	if _, err := m.ensureArmed(ctx); err != nil {
		m.log.Error("could not re-arm the fencer", zap.Error(err))
		return
	}
	m.ProveNow()
}
