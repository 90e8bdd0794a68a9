package server

import (
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
)

func TestUntilRestart_ReportsEachTimelineForOnePostmaster(t *testing.T) {
	var c libraryCheck
	for _, step := range []struct {
		postmaster  int
		found, want pgstate.Timeline
	}{{1, 0, 0}, {1, 2, 2}, {1, 2, 2}, {7, 2, 0}, {7, 4, 4}} {
		if got := c.untilRestart(step.postmaster, step.found); got != step.want {
			t.Errorf("postmaster %d with timeline %d: got %d, want %d", step.postmaster, step.found, got, step.want)
		}
	}
}
