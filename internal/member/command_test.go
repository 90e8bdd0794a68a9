package member

import (
	"maps"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// The decision was made with the command, and the job begins after its requester has given up.
func TestCommand_WithdrawnBeforeJobChangesNothing(t *testing.T) {
	for name, c := range map[string]struct {
		kind election.CommandKind
		act  election.Action
	}{
		"restart": {election.CommandRestart, election.RestartServer{Command: 4}},
		"start":   {election.CommandRestart, election.StartStandby{}},
		"clone":   {election.CommandReinit, election.Clone{Source: "b"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, h := asStandby(t)
			m.facts.commands = []election.Command{{ID: 4, Kind: c.kind}}
			decided := m.latest()
			if !m.WithdrawCommand(4, "gone") {
				t.Fatalf("%s: a pending command was not withdrawn", name)
			}
			m.mu.Lock()
			m.executor.startJob(decided, c.act)
			m.mu.Unlock()
			time.Sleep(minBackoff) // on the fake clock; a failed job lasts that long
			synctest.Wait()
			if got := h.calls(); got != "" {
				t.Errorf("%s: did %q", name, got)
			}
		})
	}
}

func TestCommand_StartedIsNotWithdrawn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, h := asStandby(t)
		m.facts.commands = []election.Command{
			{ID: 4, Kind: election.CommandRestart},
			{ID: 5, Kind: election.CommandReinit, Seen: election.CommandPremise{Leader: "former"}},
		}
		m.mu.Lock()
		started, obsolete := m.jobs.startCommand(4), m.jobs.startCommand(5)
		m.mu.Unlock()
		if started != nil || obsolete == nil || m.WithdrawCommand(4, "gone") {
			t.Errorf("got %v and %v, pending commands %+v", started, obsolete, m.facts.commands)
		}
		if got := h.reporter.replied(); !maps.Equal(got, map[uint64]string{5: "former is no longer the leader"}) {
			t.Errorf("replies %v", got)
		}
	})
}
