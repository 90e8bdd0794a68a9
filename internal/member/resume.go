package member

import (
	"context"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/election/lease"
	"github.com/pgha/pgha/internal/fencer"
)

// An agent that starts finds the token that its fencer kept while no agent ran. It is a leader lease only if the store still shows the
// very revision, under a lease that lives (docs/safety.md, hole 8).

// resume tries until the store has answered or the token's deadline is over.
func (m *Member) resume(ctx context.Context) {
	st, _ := m.Fencer.State()
	f := m.Fencer.View()
	left := st.Policy == fencer.PolicyObserve && st.Postmaster != 0 && (st.Primary || st.Promoted)
	var until election.Instant
	m.With(func() { until = m.Resume(f, left, m.env()) })
	for m.w.Now() < until && ctx.Err() == nil {
		ans, err := m.tryProof(ctx, min(StoreCall, until-m.w.Now()), f)
		switch {
		case err != nil:
			m.log.Warn("token of the fencer not confirmed yet", zap.Error(err))
			if !m.w.Sleep(ctx, retryPause) {
				return
			}
		case ans.Holds:
			m.takeUp(ctx, f, ans, st.Token)
			return
		case ans.Key != 0: // nobody else puts a key under this lease
			f.Revision = ans.Key // the life before died between the store and the fencer
		default:
			m.log.Warn("token of the fencer is no leader lease any more", zap.Int64("leader_revision", f.Revision))
			m.layDown(ctx, f.Arm)
			return
		}
	}
}

func (m *Member) tryProof(ctx context.Context, within election.Instant, f election.Fencer) (lease.Answer, error) {
	ctx, cancel := m.w.Within(ctx, within)
	defer cancel()
	return m.proof(ctx, f.Lease, f.Revision)
}

// takeUp makes the leader lease of the life before this one's.
func (m *Member) takeUp(ctx context.Context, f election.Fencer, ans lease.Answer, t fencer.Token) {
	var own election.Own
	m.With(func() {
		m.Sync.ServeFrom = max(m.Sync.ServeFrom, t.ServeFrom) // that life may have taken over by votes a moment ago
		m.Resumed(f, ans)
		own = m.Own
	})
	if own = m.reclaim(ctx, own); !own.Held() {
		m.layDown(ctx, f.Arm)
		return
	}
	m.log.Info("leadership taken up again after a restart of the agent", zap.Int64("leader_revision", own.Revision))
	if !f.Armed {
		if _, err := m.ensureArmed(ctx); err != nil {
			m.log.Error("fencer not armed again", zap.Error(err))
		}
	} else if w := m.Fencer.Watchdog; w != nil && w(own.TTL) != t.Watchdog {
		m.refreshToken(ctx)
	}
	m.extend(ctx, own)
}

// layDown disarms the fencer of a leader lease that is over: its deadline would strike the standby that is started next. A server that may
// be writable keeps it, until it is down.
func (m *Member) layDown(ctx context.Context, armed uint64) {
	if err := m.Fencer.disarm(ctx, armed); err != nil {
		m.log.Info("fencer stays armed until the server is down", zap.Error(err))
		return
	}
	m.With(func() { m.Disarmed(armed) })
}

// reclaim writes the key anew that an earlier life held: a hand-over, a release or a change of the sync key of that life may still be on
// its way, and compares the old revision. It returns the leader lease as it is now, or none.
func (m *Member) reclaim(ctx context.Context, own election.Own) election.Own {
	m.With(func() { m.Release(own.Revision) })
	done := m.w.Go(func(ctx context.Context) {
		for m.w.Sleep(ctx, election.RenewEvery(own.TTL)) {
			m.holdOn(ctx, own)
		}
	})
	kept, err := m.rewrite(ctx, own)
	done()
	if err != nil || !kept {
		m.log.Warn("the leader key went while no agent ran", zap.Error(err))
		m.With(func() { m.Lose(own) })
	}
	now, _ := m.LeaderLease() // own belongs to the renewals, one of which may be on its way
	return now
}

// holdOn renews a leader lease whose key cannot be written anew yet, because the store takes no writes (it is full, say) and answers all
// the same. The server that runs under it must not die of that. It is writable, so nothing was given away: that comes after its end.
func (m *Member) holdOn(ctx context.Context, own election.Own) {
	st, alive := m.Fencer.State()
	if !alive || !st.Armed || !st.Primary && !st.Promoted || st.Postmaster == 0 {
		return
	}
	ctx, cancel := m.w.Within(ctx, StoreCall)
	defer cancel()
	if ans, err := m.proof(ctx, own.Lease, own.Revision); err == nil && ans.Holds {
		own.Sent, own.TTL = ans.Sent, min(ans.TTL, own.TTL)
		m.extend(ctx, own)
		m.isSettled() // that is known; until the key is written anew nothing is loosened or started under it
	}
}

// Reconnected gives the fencer its token again if a new one has none: one that restarted has it from its file.
func (m *Member) Reconnected(ctx context.Context) {
	held := false
	m.With(func() { held = m.settled == nil && m.Own.Held() })
	if !held {
		return
	}
	if _, err := m.ensureArmed(ctx); err != nil {
		m.log.Error("fencer not armed again", zap.Error(err))
		return
	}
	m.ProveNow()
}
