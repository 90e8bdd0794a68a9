package member

import (
	"context"
	"errors"
	"maps"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
)

func TestAlignWait(t *testing.T) {
	const s = time.Second
	for _, tc := range []struct {
		now, wait, heartbeat, want time.Duration
	}{
		{300 * s, 3 * s, 3 * s, 3 * s},
		{301 * s, 3 * s, 3 * s, 2 * s},
		{301 * s, 10 * s / 3, 3 * s, 2 * s},
		{302*s + 999*time.Millisecond, 10 * s / 3, 3 * s, 3*s + time.Millisecond},
		{301 * s, 2 * s, 3 * s, 2 * s},                  // something is due before the heartbeat
		{301 * s, 3*s - time.Millisecond, 3 * s, 2 * s}, // the rest of an interval of the same length
		{301 * s, 100 * s, 10 * s, 99 * s},
		{301*s + 1, s / 2, s / 2, s / 2}, // too short to matter
		{301 * s, 0, 3 * s, 0},
		{301 * s, 3 * s, 0, 3 * s},
	} {
		got := AlignWait(tc.now, tc.wait, tc.heartbeat)
		if got != tc.want {
			t.Errorf("at %s, a wait of %s with a heartbeat of %s: %s, want %s", tc.now, tc.wait, tc.heartbeat, got, tc.want)
		}
		if got > tc.wait {
			t.Errorf("at %s: %s is longer than the wait of %s", tc.now, got, tc.wait)
		}
	}
}

// full is a server without disk space for a clone.
type full struct{ Server }

func (full) CanClone(context.Context, *election.View, election.Clone) error {
	return errors.New("no space")
}

// replyRecorder records the replies to commands.
type replyRecorder struct {
	Reporter
	replies map[uint64]string
}

func (a replyRecorder) Happened(string, string)         {}
func (a replyRecorder) Reply(id uint64, outcome string) { a.replies[id] = outcome }

// `pghactl reinit --force` cancels the running clone. The end of that clone must not complete the new request.
func TestClone_CancelledCloneDoesNotCompleteLaterRequest(t *testing.T) {
	m, _, _ := lone(t)
	got := replyRecorder{replies: map[uint64]string{}}
	m.server.impl, m.reporter.impl = full{}, got
	before := m.latest()
	m.facts.commands = []election.Command{{ID: 4, Kind: election.CommandReinit}}
	if err := held(m, m.data.clone)(t.Context(), before, election.Clone{Source: "b"}); err == nil || len(got.replies) != 0 || len(m.facts.commands) != 1 {
		t.Errorf("the request was completed by a clone that started before it: %v, %v", err, got.replies)
	}
	if err := held(m, m.data.clone)(t.Context(), m.latest(), election.Clone{Source: "b"}); err == nil || len(m.facts.commands) != 0 {
		t.Errorf("the request is still pending after its own clone: %v", err)
	}
	if !maps.Equal(got.replies, map[uint64]string{4: "no space"}) {
		t.Errorf("replies %v", got.replies)
	}
}
