package agent

import (
	"time"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
)

// minClockStep is the smallest wall clock step that is reported.
const minClockStep = 2 * time.Second

// wallClock detects steps of the system clock. Leases do not depend on that clock, but schedules and log timestamps do.
type wallClock struct {
	offset time.Duration // wall clock minus lease clock
	known  bool
}

// observe returns the size of the clock step since the previous call, or 0 if there was none.
func (w *wallClock) observe(now election.Instant, wall time.Time) time.Duration {
	offset := time.Duration(wall.UnixNano()) - now
	step := offset - w.offset
	if w.known && step.Abs() < minClockStep {
		// Track the offset so that gradual slewing does not accumulate into a step.
		w.offset = offset
		return 0
	}
	first := !w.known
	w.offset, w.known = offset, true
	if first {
		return 0
	}
	return step
}

// detectClockStep reports a step of the system clock. It runs with every decision.
func (a *Agent) detectClockStep() {
	before := a.Now()
	wall := time.Now()
	now := a.Now()
	if now-before > minClockStep/4 {
		return // the process stalled between the readings, so they are not comparable
	}
	step := a.wall.observe(now, wall)
	if step == 0 {
		return
	}
	direction := "forward"
	if step < 0 {
		direction = "back"
	}
	a.ReportEvent("clock.set", problem.New(problem.ClockUnsynchronized,
		"the system clock was set %s by %s; leases are not affected, but schedules and log timestamps are",
		direction, step.Abs().Round(time.Second)).
		WithRemedy("check this host's time synchronization").WithField("step_seconds", step.Seconds()))
}
