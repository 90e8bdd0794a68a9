package member

import (
	"context"
	"errors"
	"maps"
	"testing"

	"github.com/pgha/pgha/internal/election"
)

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
