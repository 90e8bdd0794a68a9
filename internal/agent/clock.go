package agent

import (
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/problem"
)

// stepAtLeast is by how much the wall clock must be set for anybody to be told.
const stepAtLeast = 2 * time.Second

// wallClock notices that somebody set the time. No lease depends on that; what is scheduled does, and so do
// people who read logs.
type wallClock struct {
	ahead time.Duration // of the wall clock, against that of the lease
	known bool
}

// look says by how much the clock was set since the last look; zero: it was not.
func (w *wallClock) look(now election.Instant, wall time.Time) time.Duration {
	ahead := time.Duration(wall.UnixNano()) - now
	step := ahead - w.ahead
	if w.known && step.Abs() < stepAtLeast {
		// A clock that is slewed must not add up to a step.
		w.ahead = ahead
		return 0
	}
	first := !w.known
	w.ahead, w.known = ahead, true
	if first {
		return 0
	}
	return step
}

// watchClock runs with every decision.
func (a *Agent) watchClock() {
	before := a.Now()
	wall := time.Now()
	now := a.Now()
	if now-before > stepAtLeast/4 {
		return // this process stood still between the two: they do not belong together
	}
	step := a.wall.look(now, wall)
	if step == 0 {
		return
	}
	way := "forward"
	if step < 0 {
		way = "back"
	}
	a.ReportEvent("clock.set", problem.New(problem.ClockStepped,
		"the system clock was set %s by %s; leases are not affected, but schedules and log timestamps are",
		way, step.Abs().Round(time.Second)).
		WithRemedy("check this host's time synchronization").WithField("step_seconds", step.Seconds()))
}
