package member

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// The server stops within a known time, whichever signals it ignores.
func TestShutdown_Escalation(t *testing.T) {
	const s = time.Second
	shutdown := func(ctx context.Context, m *Member) error { return m.shutdown(ctx, true) }
	demote := func(ctx context.Context, m *Member) error { return m.demote(ctx, m.now()) }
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
		"a shutdown that cannot complete": {how: shutdown, ignored: []string{"clean"}, hangs: true, did: "clean immediate", took: 2 * s},
		"a shutdown of a server that ignores all signals": {
			how: shutdown, ignored: []string{"clean", "immediate"}, did: "clean immediate kill", took: 65 * s,
		},
		"a slow shutdown that advances": {how: shutdown, slow: 600 * s, busy: 600 * s, did: "clean", took: 600 * s},
		"a slow shutdown that stalls": {
			how: shutdown, ignored: []string{"clean"}, busy: 200 * s, did: "clean immediate", took: 258 * s,
		},
		"a slow shutdown with primary_stop_timeout": {
			how: shutdown, ignored: []string{"clean"}, busy: 600 * s, limit: 90 * s, did: "clean immediate", took: 90 * s,
		},
		"a demotion": {how: demote, did: "immediate"},
		"a demotion of a server that ignores all signals": {how: demote, ignored: []string{"immediate"}, did: "immediate kill", took: s / 2},
		"a server that hangs": {how: func(ctx context.Context, m *Member) error {
			return m.stopServer(ctx, m.now(), election.StopServer{Stalled: true})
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
		m.Leadership = election.LeaderLease{Revision: 5, Lease: 1, Sent: m.rt.Now(), TTL: ttl}
		m.SafetyMargin = func(time.Duration) time.Duration { return time.Second / 2 }
		p.ignored = []string{"immediate"}
		started, v := m.rt.Now(), m.now()
		if err := m.demote(t.Context(), v); err != nil || m.Leadership.Held() {
			t.Errorf("%v, leader lease %+v", err, m.Leadership)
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
		time.AfterFunc(5*time.Minute, func() { m.With(func() { m.Stopping = true }) })
		started := m.rt.Now()
		err := m.awaitCheckpoint(t.Context())
		if took := m.rt.Now() - started; err == nil || took < 5*time.Minute || took > 5*time.Minute+time.Second {
			t.Errorf("returned %v after %s, want an error soon after the stop request", err, took)
		}
	})
}

// slowCandidate is a successor that fails to catch up after a delay.
type slowCandidate struct {
	fakeCandidate
	delay time.Duration
}

func (c slowCandidate) CaughtUp(ctx context.Context, _ election.Member, _ election.LSN) error {
	select {
	case <-time.After(c.delay):
		return errBroken
	case <-ctx.Done():
		return ctx.Err()
	}
}

// After the shutdown checkpoint, WAL senders may still be sending commits. A failed successor must neither shorten their
// time nor extend primary_stop_timeout.
func TestStop_FailedSuccessorKeepsTimeouts(t *testing.T) {
	const s, never = time.Second, time.Hour
	for name, c := range map[string]struct {
		checkpoint, exit time.Duration // when the shutdown checkpoint is complete, and when the server exits
		busy, catchUp    time.Duration // how long the checkpointer advances, and how long the successor takes to fail
		limit, took      time.Duration
		immediate        bool
	}{
		"a long checkpoint":    {checkpoint: 90 * s, busy: 90 * s, exit: 120 * s, took: 120 * s},
		"a long catch-up":      {checkpoint: s, catchUp: 60 * s, exit: 90 * s, took: 90 * s},
		"a stalled checkpoint": {checkpoint: never, exit: never, took: 60 * s, immediate: true},
		"a stalled WAL sender": {checkpoint: 90 * s, busy: 90 * s, exit: never, took: 150 * s, immediate: true},
		"primary_stop_timeout": {checkpoint: s, catchUp: 60 * s, exit: never, limit: 10 * s, took: 10 * s, immediate: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, p := asPrimary(t)
			m.peers = slowCandidate{delay: c.catchUp}
			p.ignored, p.busyUntil, p.stopLimit = []string{"clean"}, time.Now().Add(c.busy), c.limit
			defer time.AfterFunc(c.checkpoint, func() {
				p.mu.Lock()
				defer p.mu.Unlock()
				p.control = Control{ShutDown: true, Checkpoint: 200, Timeline: 1}
			}).Stop()
			defer time.AfterFunc(c.exit, p.down).Stop()
			started := m.rt.Now()
			err := m.stopServer(t.Context(), m.now(), election.StopServer{Fast: true, ReleaseAfter: true, Successor: "b"})
			took := (m.rt.Now() - started).Truncate(s)
			if err != nil || took != c.took || strings.Contains(p.calls(), "immediate") != c.immediate {
				t.Errorf("%s: did %q within %s (%v), want %s and immediate=%t", name, p.calls(), took, err, c.took, c.immediate)
			}
		})
	}
}
