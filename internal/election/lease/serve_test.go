package lease

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

func TestPermit_FollowsHeartbeatsUpToDeadline(t *testing.T) {
	const s = time.Second
	p := Permit{Lease: election.LeaderLease{Revision: 5, Sent: 100 * s}, Until: 108 * s, FailoverTimeout: 6 * s}
	if got := p.ServeUntil(); got != p.Until {
		t.Errorf("without voters: %s, want %s", got, p.Until)
	}
	p.Sets = []election.VoterSet{{Voters: []pgstate.Voter{{Name: "B"}, {Name: "c"}}, Wait: 1, Quorum: 2}}
	for _, step := range []struct {
		voter    string
		revision int64
		at, want election.Instant
	}{
		{"stranger", 5, 102 * s, 101 * s},
		{"b", 4, 102 * s, 101 * s},
		{"b", 5, 102 * s, 103 * s},
		{"b", 5, 101 * s, 103 * s},
		{"b", 6, 104 * s, 105 * s}, // the next agent has rewritten the key
		{"c", 5, 109 * s, 108 * s},
	} {
		if p.RecordHeartbeat(step.voter, step.revision, step.at); p.ServeUntil() != step.want {
			t.Errorf("after %+v: %s", step, p.ServeUntil())
		}
	}
}
