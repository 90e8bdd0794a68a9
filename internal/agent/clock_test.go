package agent

import (
	"testing"
	"time"
)

// A clock step is detected once. Slewing is never detected, regardless of its total.
func TestWallClock_DetectsStepsButNotSlewing(t *testing.T) {
	var w wallClock
	start := time.Date(2031, 5, 4, 3, 2, 1, 0, time.UTC)
	rows := []struct {
		now         time.Duration
		offset, set time.Duration
	}{
		{now: time.Second, offset: 0, set: 0},
		{now: 2 * time.Second, offset: time.Second, set: 0},
		{now: 3 * time.Second, offset: 2 * time.Second, set: 0},
		{now: 4 * time.Second, offset: 3 * time.Second, set: 0},
		{now: 5 * time.Second, offset: time.Hour, set: time.Hour - 3*time.Second},
		{now: 6 * time.Second, offset: time.Hour, set: 0},
		{now: 7 * time.Second, offset: -time.Hour, set: -2 * time.Hour},
		{now: 8 * time.Second, offset: -time.Hour, set: 0},
	}
	for _, r := range rows {
		if got := w.observe(r.now, start.Add(r.now+r.offset)); got != r.set {
			t.Errorf("at %s with offset %s: got step %s, want %s", r.now, r.offset, got, r.set)
		}
	}
}
