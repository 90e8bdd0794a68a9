package member

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
)

func TestEligibilityCache_ToleratesMissedProbe(t *testing.T) {
	report := election.Soon{Expected: true, Timeline: 1, LSN: 170}
	kept, now := SoonSaid{}, time.Minute
	for _, round := range []struct {
		responded     bool
		reports, want election.Soon
	}{{false, election.Soon{}, election.Soon{}}, {true, report, report}, {false, election.Soon{}, report}, {true, election.Soon{}, election.Soon{}}, {false, election.Soon{}, election.Soon{}}} {
		replies := []election.Probe{{Name: "b", Soon: round.reports}}
		kept.Keep(now, replies, func(int) bool { return round.responded })
		if replies[0].Soon != round.want {
			t.Errorf("%+v: got %+v", round, replies[0].Soon)
		}
	}
	kept["b"] = cachedEligibility{now - eligibilityTTL, report}
	replies := []election.Probe{{Name: "b"}}
	if kept.Keep(now, replies, func(int) bool { return false }); replies[0].Soon != (election.Soon{}) {
		t.Errorf("cached report still used after %s: %+v", eligibilityTTL, replies[0])
	}
}
