package member

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
)

func TestEligibilityCache_ToleratesMissedProbe(t *testing.T) {
	said := election.Soon{Expected: true, Timeline: 1, LSN: 170}
	kept, now := SoonSaid{}, time.Minute
	for _, round := range []struct {
		heard      bool
		says, want election.Soon
	}{{false, election.Soon{}, election.Soon{}}, {true, said, said}, {false, election.Soon{}, said}, {true, election.Soon{}, election.Soon{}}, {false, election.Soon{}, election.Soon{}}} {
		answers := []election.Probe{{Name: "b", Soon: round.says}}
		kept.Keep(now, answers, func(int) bool { return round.heard })
		if answers[0].Soon != round.want {
			t.Errorf("%+v: got %+v", round, answers[0].Soon)
		}
	}
	kept["b"] = heardSoon{now - soonKept, said}
	answers := []election.Probe{{Name: "b"}}
	if kept.Keep(now, answers, func(int) bool { return false }); answers[0].Soon != (election.Soon{}) {
		t.Errorf("cached report still used after %s: %+v", soonKept, answers[0])
	}
}
