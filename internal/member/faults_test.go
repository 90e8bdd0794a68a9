package member

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

func TestDetectCrash_CountsOnlyCrashes(t *testing.T) {
	running := func(start int64, checkpointer int) Observation {
		return Observation{Response: &postgres.Observation{StartTime: time.Unix(start, 0), CheckpointerPID: checkpointer}}
	}
	down := func(clean pgstate.Tristate) Observation {
		return Observation{Local: election.Local{Server: election.ServerDown, CleanShutdown: clean}}
	}
	for name, tc := range map[string]struct {
		seen     []Observation
		killedAt election.Instant
		want     int
	}{
		"steady":                      {seen: []Observation{running(1, 10), running(1, 10)}},
		"backend crashes":             {seen: []Observation{running(1, 10), running(1, 11), {}, running(1, 12)}, want: 2},
		"postmaster deaths":           {seen: []Observation{running(1, 10), down(pgstate.No), down(pgstate.No), running(2, 20), down(pgstate.No)}, want: 2},
		"clean shutdown":              {seen: []Observation{running(1, 10), down(pgstate.Yes), running(2, 20)}},
		"restart between two polls":   {seen: []Observation{running(1, 10), running(2, 20)}},
		"killed by the agent":         {seen: []Observation{running(1, 10), down(pgstate.No)}, killedAt: time.Minute},
		"killed by the fencer":        {seen: []Observation{running(1, 10), {Local: down(pgstate.No).Local, FencedAt: time.Minute}}},
		"crash after an earlier kill": {seen: []Observation{running(1, 10), down(pgstate.No)}, killedAt: time.Second, want: 1},
		"down at the agent's start":   {seen: []Observation{down(pgstate.No)}},
	} {
		f := &Facts{unhealthy: serverFaults{killedAt: tc.killedAt}}
		for i := range tc.seen {
			f.detectCrash(&tc.seen[i], time.Minute)
		}
		if got := f.unhealthy.crashes.Recent(time.Minute, &f.Known.Cluster); got != tc.want {
			t.Errorf("%s: got %d crashes, want %d", name, got, tc.want)
		}
	}
}
