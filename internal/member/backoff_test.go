package member

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// fixedOutcome is a Store that counts transactions and gives each the same outcome.
type fixedOutcome struct {
	Store
	done  bool
	err   error
	count atomic.Int64
}

func (s *fixedOutcome) Apply(context.Context, dcs.Txn) (dcs.TxnResult, error) {
	return dcs.TxnResult{Done: s.done, Revision: 1000 + s.count.Add(1)}, s.err
}

// maxAttempts returns how many attempts the backoff allows during span, including the first short delays.
func maxAttempts(span time.Duration) int64 { return int64(span/maxBackoff) + 8 }

// withHistory is a Server whose timeline history has not been published.
type withHistory struct{ Server }

func (withHistory) History(*election.View) ([]election.TimelineRecord, error) {
	return []election.TimelineRecord{{Timeline: 1, Switch: 100}}, nil
}

// The watch of an overloaded store lags, so every decision repeats the same plan, whatever the write's outcome was.
func TestExecute_WritesBackOffWhileTheWatchLags(t *testing.T) {
	const span = 8 * time.Second
	for _, act := range []election.Action{
		election.ClaimBootstrap{},
		election.ClaimBootstrap{Reclaim: true},
		election.DeleteUnleasedKey{},
		election.WriteHistory{},
		election.WriteInitialize{},
		election.WriteStatus{},
		election.WriteFailsafe{},
		election.DeleteSync{},
		election.WithdrawVote{},
		election.OfferLease{},
		election.WithdrawOffer{},
		election.SetCandidate{},
		election.ClearFailover{},
		election.UpdateRestore{},
		election.UpdateUpgrade{},
	} {
		for outcome, store := range map[string]*fixedOutcome{"done": {done: true}, "conflict": {}, "error": {err: dcs.ErrUnavailable}} {
			t.Run(fmt.Sprintf("%T/%s", act, outcome), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					m, _ := asPrimary(t)
					store.Store, m.store.impl, m.server.impl = m.store.impl, store, withHistory{m.server.impl}
					v := m.latest()
					for m.rt.Now() < v.Now+span {
						held(m, m.executor.execute)(v, &election.Plan{Actions: []election.Action{act}})
						synctest.Wait()
						if store.count.Load() == 0 {
							t.Fatal("the first attempt was delayed")
						}
						pass(20 * time.Millisecond)
					}
					if n := store.count.Load(); n < 2 || n > maxAttempts(span) {
						t.Errorf("%d attempts in %s, want 2 to %d", n, span, maxAttempts(span))
					}
				})
			})
		}
	}
}

// A slot is dropped while the periodic write is still running or backing off.
func TestWriteStatus_SkippedWriteStaysDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _ := asPrimary(t)
		store := &fixedOutcome{Store: m.store.impl, err: dcs.ErrUnavailable}
		m.store.impl = store
		write := func() {
			held(m, m.executor.execute)(m.latest(), &election.Plan{Actions: []election.Action{election.WriteStatus{}}})
			synctest.Wait()
		}
		write()
		if m.facts.Known.StatusAt == 0 {
			t.Error("a write did not postpone the next one")
		}
		m.facts.Known.StatusAt = 0
		write()
		if n, at := store.count.Load(), m.facts.Known.StatusAt; n != 1 || at != 0 {
			t.Errorf("%d attempts, and the status counts as written at %s; want 1 attempt and no time", n, at)
		}
	})
}

func TestUndoBootstrap_BacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, p := withServer(t)
		p.down()
		store := &fixedOutcome{Store: m.store.impl, err: dcs.ErrUnavailable}
		m.store.impl = store
		held(m, m.bootstrapper.undoBootstrap)(t.Context(), 1)
		if n := store.count.Load(); n < 2 || n > maxAttempts(killTimeout) {
			t.Errorf("%d attempts in %s, want 2 to %d", n, killTimeout, maxAttempts(killTimeout))
		}
	})
}
