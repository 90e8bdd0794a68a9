package member

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/election"
)

// An idle cluster writes nothing. Changes that affect decisions are written immediately, and WAL positions once per
// loop_wait.
func TestPublish_Schedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, p := withServer(t)
		state, position := "running", 1
		p.describe = func(positions bool) string {
			if positions {
				return fmt.Sprintf(`{"state":%q,"xlog_location":%d}`, state, position)
			}
			return fmt.Sprintf(`{"state":%q}`, state)
		}
		m.see(t)
		m.facts.Local.At = m.rt.Now()
		held(m, m.lease.round)(t.Context())
		heartbeat := m.facts.Policy.LoopWait
		for _, step := range []struct {
			name   string
			after  time.Duration
			change func()
			writes bool
		}{
			{name: "there is none yet", writes: true},
			{name: "nothing changed"},
			{name: "the WAL position advanced", change: func() { position++ }},
			{name: "loop_wait later", after: heartbeat, writes: true},
			{name: "nothing changed for long", after: heartbeat},
			{name: "the state changed", change: func() { state = "stopping" }, writes: true},
			{name: "the key was deleted", after: heartbeat, change: func() { m.facts.Known.Cluster.Members = nil }, writes: true},
			{name: "the state changed while the store is unreachable", change: func() { state = "stopped"; m.faults(memory.Faults{Partition: true}) }},
			{name: "the store has just recovered", change: func() { m.faults(memory.Faults{}) }},
			{name: "a moment later", after: ownKeyPause, writes: true},
		} {
			time.Sleep(step.after)
			if step.change != nil {
				step.change()
			}
			before := m.Count.Writes.Load()
			held(m, m.publisher.publish)(m.latest())
			synctest.Wait()
			if wrote := m.Count.Writes.Load() != before; wrote != step.writes {
				t.Errorf("%s: written: %t", step.name, wrote)
			}
			if step.name != "the state changed while the store is unreachable" {
				m.see(t)
			}
		}
	})
}

func TestEligibilityCache_ToleratesMissedProbe(t *testing.T) {
	report := election.PendingCandidate{Expected: true, Timeline: 1, LSN: 170}
	kept, now := EligibilityCache{}, time.Minute
	for _, round := range []struct {
		responded     bool
		reports, want election.PendingCandidate
	}{{false, election.PendingCandidate{}, election.PendingCandidate{}}, {true, report, report}, {false, election.PendingCandidate{}, report}, {true, election.PendingCandidate{}, election.PendingCandidate{}}, {false, election.PendingCandidate{}, election.PendingCandidate{}}} {
		replies := []election.Probe{{Name: "b", Pending: round.reports}}
		kept.Update(now, replies, func(int) bool { return round.responded })
		if replies[0].Pending != round.want || replies[0].Missed == round.responded {
			t.Errorf("%+v: got %+v", round, replies[0])
		}
	}
	kept["b"] = cachedEligibility{now - time.Second, report}
	replies := []election.Probe{{Name: "b"}}
	if kept.Update(now, replies, func(int) bool { return false }); replies[0].Pending != (election.PendingCandidate{}) {
		t.Errorf("cached report of an earlier vacancy was used: %+v", replies[0])
	}
}
