package member

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// The server stops within a known time, whichever signals it ignores.
func TestShutdown_Escalation(t *testing.T) {
	const s = time.Second
	shutdown := func(ctx context.Context, m *Member) error {
		return held(m, m.stopper.stop)(ctx, held(m, m.stopper.cleanStop)())
	}
	demote := func(ctx context.Context, m *Member) error { return held(m, m.stopper.demote)(ctx, m.latest()) }
	for name, c := range map[string]struct {
		how     func(context.Context, *Member) error
		ignored []string
		hangs   bool
		// slow and limit are fields of machine, and busy is how long the checkpointer makes progress.
		slow, busy, limit time.Duration
		did               string
		took              time.Duration
	}{
		"a shutdown":                      {how: shutdown, did: "clean"},
		"a shutdown that takes too long":  {how: shutdown, ignored: []string{"clean"}, did: "clean immediate", took: 60 * s},
		"a shutdown that cannot complete": {how: shutdown, ignored: []string{"clean"}, hangs: true, did: "clean immediate", took: 3 * s},
		"a shutdown of a server that ignores all signals": {
			how: shutdown, ignored: []string{"clean", "immediate"}, did: "clean immediate kill", took: 65 * s,
		},
		"a slow shutdown that advances": {how: shutdown, slow: 600 * s, busy: 600 * s, did: "clean", took: 600 * s},
		"a slow shutdown that stalls": {
			how: shutdown, ignored: []string{"clean"}, busy: 200 * s, did: "clean immediate", took: 260 * s,
		},
		"a slow shutdown with primary_stop_timeout": {
			how: shutdown, ignored: []string{"clean"}, busy: 600 * s, limit: 90 * s, did: "clean kill", took: 90 * s,
		},
		"a demotion": {how: demote, did: "immediate"},
		"a demotion of a server that ignores all signals": {how: demote, ignored: []string{"immediate"}, did: "immediate kill", took: s / 2},
		"a server that hangs": {how: func(ctx context.Context, m *Member) error {
			return held(m, m.stopper.stopServer)(ctx, m.latest(), election.StopServer{Stalled: true})
		}, ignored: []string{"clean"}, did: "clean kill", took: 3 * s},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, p := withServer(t)
			p.ignored, p.hangs = c.ignored, c.hangs
			p.slow, p.busyUntil, p.stopLimit = c.slow, time.Now().Add(c.busy), c.limit
			started := m.rt.Now()
			if err := c.how(t.Context(), m); err != nil || !m.Fencer.IsDown() {
				t.Errorf("%s: down: %t, %v", name, m.Fencer.IsDown(), err)
			}
			if took := (m.rt.Now() - started).Truncate(s / 10); took != c.took || p.calls() != c.did {
				t.Errorf("%s: did %q within %s, want %q within %s", name, p.calls(), took, c.did, c.took)
			}
		})
	}
}

// A demoted server must be down before the safety margin begins, and the leader lease must be dropped.
func TestDemote_FinishesBeforeFencerDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, p := withServer(t)
		m.facts.Leadership = election.LeaderLease{Revision: 5, Lease: 1, Sent: m.rt.Now(), TTL: ttl}
		m.facts.SafetyMargin = func(time.Duration) time.Duration { return time.Second / 2 }
		p.ignored = []string{"immediate"}
		started, v := m.rt.Now(), m.latest()
		if err := held(m, m.stopper.demote)(t.Context(), v); err != nil || m.facts.Leadership.Held() {
			t.Errorf("%v, leader lease %+v", err, m.facts.Leadership)
		}
		if took := m.rt.Now() - started; took > v.Policy.Margin/3 || p.calls() != "immediate kill" {
			t.Errorf("did %q within %s, with a margin of %s", p.calls(), took, v.Policy.Margin)
		}
	})
}

func TestAwaitCheckpoint_YieldsToStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, p := withServer(t)
		p.slow, p.busyUntil = time.Hour, time.Now().Add(time.Hour)
		time.AfterFunc(5*time.Minute, func() { m.locked(func() { m.facts.stopping = true }) })
		started := m.rt.Now()
		err := held(m, m.stopper.awaitCheckpoint)(t.Context())
		if took := m.rt.Now() - started; err == nil || took < 5*time.Minute || took > 5*time.Minute+time.Second {
			t.Errorf("returned %v after %s, want an error soon after the stop request", err, took)
		}
	})
}

// addStandbys adds eligible standbys to the member's snapshot.
func addStandbys(m *Member, names ...string) {
	m.facts.Local.Timeline = 1
	for _, name := range names {
		m.facts.Known.Cluster.Members = append(m.facts.Known.Cluster.Members,
			election.Member{Name: name, APIURL: "http://" + name, State: election.StateRunning, Timeline: 1})
	}
}

// slowStandbys are two standbys: b never responds, and c fails until it has caught up.
type slowStandbys struct {
	fakeCandidate
	caughtUp time.Time
}

func (s slowStandbys) CaughtUp(ctx context.Context, m election.Member, _ pgstate.LSN) error {
	if m.Name == "b" {
		<-ctx.Done()
		return ctx.Err()
	}
	if time.Now().Before(s.caughtUp) {
		return errBroken
	}
	return nil
}

// The key is released when any standby has all WAL or the server is down. Until then, WAL senders keep their time.
func TestStop_ReleasesKeyForAnySuccessor(t *testing.T) {
	const s, never = time.Second, time.Hour
	for name, c := range map[string]struct {
		checkpoint, exit time.Duration // when the shutdown checkpoint is complete, and when the server exits
		busy, caughtUp   time.Duration // how long the checkpointer advances, and when c has all WAL
		limit, released  time.Duration
		last             string // request to the server after the clean shutdown
	}{
		"a hung archiver":      {checkpoint: s, exit: never, released: s, last: " immediate"},
		"a late standby":       {checkpoint: s, caughtUp: 20 * s, exit: never, released: 20 * s, last: " immediate"},
		"failed standbys":      {checkpoint: s, caughtUp: never, exit: 2 * s, released: 2 * s},
		"a long checkpoint":    {checkpoint: 90 * s, busy: 90 * s, caughtUp: never, exit: 120 * s, released: 120 * s},
		"a stalled checkpoint": {checkpoint: never, exit: never, released: 60 * s, last: " immediate"},
		"primary_stop_timeout": {checkpoint: s, caughtUp: never, exit: never, limit: 9 * s, released: 9 * s, last: " kill"},
		"a stalled WAL sender": {
			checkpoint: 90 * s, busy: 90 * s, caughtUp: never, exit: never, released: 150 * s, last: " immediate",
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, p := withServer(t)
			lead(t, m, "a")
			m.facts.Local.Server, m.facts.Local.Role = election.ServerRunning, pgstate.RolePrimary
			addStandbys(m, "b", "c")
			m.peers.impl = slowStandbys{caughtUp: time.Now().Add(c.caughtUp)}
			p.ignored, p.stopLimit = []string{"clean"}, c.limit
			p.busyUntil = time.Now().Add(c.busy)
			defer time.AfterFunc(c.checkpoint, func() {
				p.mu.Lock()
				defer p.mu.Unlock()
				p.control = Control{ShutDown: true, Checkpoint: 200, Timeline: 1}
			}).Stop()
			defer time.AfterFunc(c.exit, p.down).Stop()
			done := make(chan error, 1)
			go func() {
				done <- held(m, m.stopper.stopServer)(t.Context(), m.latest(), election.StopServer{Fast: true, ReleaseAfter: true})
			}()
			time.Sleep(c.released - s/2)
			before := leaderKey(t, m).Present
			time.Sleep(s)
			if after := leaderKey(t, m).Present; !before || after {
				t.Errorf("%s: the key exists before %s: %t, and afterwards: %t", name, c.released, before, after)
			}
			time.Sleep(exitTimeout)
			down := m.Fencer.IsDown()
			if err := <-done; err != nil || !down || p.calls() != "checkpoint clean"+c.last {
				t.Errorf("%s: did %q, down: %t, %v", name, p.calls(), down, err)
			}
		})
	}
}

// hungPreparation blocks in the stop hooks and in before_stop.
type hungPreparation struct{ Server }

func (hungPreparation) BeforeStop(ctx context.Context) { <-ctx.Done() }
func (hungPreparation) End(PlannedStop, error)         {}

func (h hungPreparation) Prepare(ctx context.Context, s PlannedStop) error { return h.Hold(ctx, s) }

func (hungPreparation) Hold(ctx context.Context, _ PlannedStop) error {
	<-ctx.Done()
	return ctx.Err()
}

// Whichever stage hangs while the lease is not renewed, the agent stops the server before the fencer has to.
func TestStop_EveryStageObservesLease(t *testing.T) {
	for _, stage := range []string{"hooks", "checkpoint", "script", "clean", "immediate"} {
		synctest.Test(t, func(t *testing.T) {
			m, p := asPrimary(t)
			m.facts.stopping, m.facts.Leadership.TTL = true, 5*time.Second
			p.ignored = []string{stage, "clean", "immediate"}
			switch stage {
			case "hooks":
				m.SetStopHooks(hungPreparation{})
			case "script":
				m.server.impl = hungPreparation{m.server.impl}
			}
			v := m.latest()
			err := held(m, m.stopper.stopServer)(t.Context(), v, election.StopServer{
				Fast: stage != "immediate", ReleaseAfter: true,
			})
			left := v.LeaderLease.FenceAt(v.Policy.Margin) - m.rt.Now()
			if err != nil || !m.Fencer.IsDown() || left <= 0 || left > v.Policy.Margin {
				t.Errorf("%s: did %q until %s before the fencer's deadline: %v", stage, p.calls(), left, err)
			}
		})
	}
}
