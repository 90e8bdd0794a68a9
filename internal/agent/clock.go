package agent

import (
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/problem"
)

// minClockStep is the smallest wall clock step that is reported.
const stepAtLeast = 2 * time.Second

// wallClock detects steps of the system clock. Leases do not depend on that clock, but schedules and log timestamps do.
type wallClock struct {
	ahead time.Duration // wall clock minus lease clock
	known bool
}

// observe returns the size of the clock step since the previous call, or 0 if there was none.
func (w *wallClock) look(now election.Instant, wall time.Time) time.Duration {
	ahead := time.Duration(wall.UnixNano()) - now
	step := ahead - w.ahead
	if w.known && step.Abs() < stepAtLeast {
		// Track the offset so that gradual slewing does not accumulate into a step.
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

// detectClockStep reports a step of the system clock. It runs with every decision.
func (a *Agent) watchClock() {
	before := a.Now()
	wall := time.Now()
	now := a.Now()
	if now-before > stepAtLeast/4 {
		return // the process stalled between the readings, so they are not comparable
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
