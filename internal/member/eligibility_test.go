package member

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
)

func TestEligibilityCache_ToleratesMissedProbe(t *testing.T) {
	report := election.PendingCandidate{Expected: true, Timeline: 1, LSN: 170}
	kept, now := EligibilityCache{}, time.Minute
	for _, round := range []struct {
		responded     bool
		reports, want election.PendingCandidate
	}{{false, election.PendingCandidate{}, election.PendingCandidate{}}, {true, report, report}, {false, election.PendingCandidate{}, report}, {true, election.PendingCandidate{}, election.PendingCandidate{}}, {false, election.PendingCandidate{}, election.PendingCandidate{}}} {
		replies := []election.Probe{{Name: "b", Pending: round.reports}}
		kept.Update(now, replies, func(int) bool { return round.responded })
		if replies[0].Pending != round.want {
			t.Errorf("%+v: got %+v", round, replies[0].Pending)
		}
	}
	kept["b"] = cachedEligibility{now - time.Second, report}
	replies := []election.Probe{{Name: "b"}}
	if kept.Update(now, replies, func(int) bool { return false }); replies[0].Pending != (election.PendingCandidate{}) {
		t.Errorf("cached report of an earlier vacancy was used: %+v", replies[0])
	}
}
