package member

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// decisionLog is a Hooks that records the time of each decision.
type decisionLog struct {
	wakeup  time.Duration // when to call Wake, or zero
	started election.Instant
	soon    time.Duration
	err     error
	mu      sync.Mutex
	at      []time.Duration
}

func (u *decisionLog) Decided(v *election.View, _ *election.Plan) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.at = append(u.at, v.Now-u.started)
}

func (u *decisionLog) AfterActions(context.Context, *election.View, *election.Plan) (time.Duration, error) {
	return u.soon, u.err
}

// decideFor runs the decision loop for d. Earlier wake-ups are discarded.
func decideFor(t *testing.T, m *Member, u *decisionLog, d time.Duration) error {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	m.wakeup, m.hooks.impl, u.started = m.rt.NewSignal(), u, m.rt.Now()
	if u.wakeup > 0 {
		time.AfterFunc(u.wakeup, m.Wake)
	}
	err := m.Decide(ctx)
	synctest.Wait()
	return err
}

func TestDecide_Schedule(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct {
		before func(*Member, *decisionLog)
		want   []time.Duration
	}{
		"every loop_wait":                  {func(m *Member, _ *decisionLog) { m.facts.Policy.LoopWait = 2 * s }, []time.Duration{0, 2 * s, 4 * s}},
		"without a configuration":          {func(m *Member, _ *decisionLog) { m.facts.Policy.LoopWait = 0 }, []time.Duration{0, 3 * s}},
		"on a wake-up, then aligned again": {func(_ *Member, u *decisionLog) { u.wakeup = s }, []time.Duration{0, s, 3 * s}},
		"when a hook requests it":          {func(_ *Member, u *decisionLog) { u.soon = 2 * s }, []time.Duration{0, 2 * s, 3 * s}},
		"when the plan requests it": {
			func(m *Member, _ *decisionLog) { m.facts.Known.Seen, m.facts.Local = true, election.Local{} },
			[]time.Duration{0, s, 2 * s, 3 * s, 4 * s},
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, _ := onHost(t)
			u := &decisionLog{}
			c.before(m, u)
			if err := decideFor(t, m, u, 9*s/2); !errors.Is(err, context.DeadlineExceeded) || !slices.Equal(u.at, c.want) {
				t.Errorf("%s: decided at %v, want %v; %v", name, u.at, c.want, err)
			}
		})
	}
}

func TestDecide_HookErrorEndsLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _ := onHost(t)
		u := &decisionLog{err: errBroken}
		if err := decideFor(t, m, u, time.Minute); !errors.Is(err, errBroken) || len(u.at) != 1 {
			t.Errorf("decided at %v; %v", u.at, err)
		}
	})
}

// No plan requests the member key or the fencer's policy.
func TestDecide_PublishesAndRunsTasks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, h := onHost(t)
		held(m, m.lease.round)(t.Context())
		m.facts.Known.Seen, m.facts.Local = true, election.Local{At: m.rt.Now()}
		h.describe = func(bool) string { return "{}" }
		h.connect(func(st *fencer.State) { st.Policy = fencer.PolicyObserve })
		_ = decideFor(t, m, &decisionLog{}, time.Second/2)
		if _, published := m.see(t).Member("a"); !published || h.fence().Policy != fencer.PolicyKill {
			t.Errorf("published: %t, policy %q", published, h.fence().Policy)
		}
	})
}

// A missing proof causes no wake-up, and loop_wait is too long in this test to catch it.
func TestDecide_LeaderWithoutProofStopsBeforeFencerDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, h := asPrimary(t)
		write(t, m, dcs.WriteInitialize(m.facts.Leadership.Revision, m.facts.Known.Cluster.Initialize, systemID),
			dcs.PutConfig([]byte("{}")))
		m.facts.Policy.LoopWait, m.facts.Local.PromotedCheckpoint = time.Hour, pgstate.Yes
		h.describe = func(bool) string { return "{}" }
		left := m.facts.Leadership.DemoteAt(m.facts.MarginOf(m.facts.Leadership)) - m.rt.Now()
		time.AfterFunc(left-time.Millisecond, func() {
			if m.Fencer.IsDown() {
				t.Error("the server was stopped too early")
			}
		})
		_ = decideFor(t, m, &decisionLog{}, left+5*time.Millisecond)
		pass(retryPause)
		if st := h.fence(); h.calls() != "immediate" || m.facts.Leadership.Held() || st.Armed || st.Token.Until <= m.rt.Now() {
			t.Errorf("did %q, leader lease %+v, fencer %+v at %s", h.calls(), m.facts.Leadership, st, m.rt.Now())
		}
	})
}

func TestUntilNext_RenewalPostponesDecision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _ := asPrimary(t)
		m.facts.Policy.LoopWait = time.Hour
		v := m.latest()
		pass(time.Second)
		held(m, m.lease.round)(t.Context())
		pass(2 * time.Second)
		want := m.facts.Leadership.DemoteAt(v.Policy.Margin) - m.rt.Now() + time.Millisecond
		if got := held(m, m.untilNext)(v, &election.Plan{}, 0); got != want || v.LeaderLease == m.facts.Leadership {
			t.Errorf("the next decision is due in %s, want %s; the view has %+v", got, want, v.LeaderLease)
		}
	})
}
