package task

import (
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
)

// FromFeature returns the Task that schedules t. Its scope and its Due function are the agent's own, so no code of the
// feature runs on the decision loop.
func FromFeature(t feature.IsolatedTask) *Task {
	scope := Always()
	if t.LeaderOnly {
		// This only avoids needless starts on standbys. t.Run checks that the lease has not expired.
		scope = Scope{"while the leader lease is valid", func(v *election.View) bool { return v.LeaderLease.Held() }}
	}
	return &Task{
		Step: Quiet(t.Name), While: scope, Interval: t.Interval, Timeout: t.Timeout, Due: Whenever(t.Run),
		Routine: true,
	}
}
