package standin

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/election/lease"
)

func TestExpiresBy_OnlyIfHeartbeatsCannotHelp(t *testing.T) {
	const confirmed, late, expired = time.Second, 10 * time.Second, time.Minute
	for name, r := range map[string]struct {
		held, monitored int64
		at              election.Instant
		want            bool
	}{
		"late heartbeat":             {5, 5, late, false},
		"no voter":                   {5, 0, late, true},
		"rewritten, still confirmed": {5, 6, confirmed, false},
		"rewritten":                  {5, 6, late, true},
		"end of the lease":           {5, 5, expired, true},
		"standby":                    {0, 6, expired, false},
	} {
		u := update{Permit: lease.Permit{
			Lease: election.LeaderLease{Revision: r.held, Sent: confirmed}, Until: 30 * time.Second, FailoverTimeout: time.Second,
			Sets: []election.VoterSet{{Quorum: 1, Voters: []election.Voter{{Name: "b"}}}},
		}}
		u.State.LeaderRevision = r.held
		m := newMember(u, t.TempDir())
		m.Monitored(r.monitored)
		m.Monitored(r.monitored - 1) // a voter with an older view
		if got := m.expiresBy(r.at); got != r.want {
			t.Errorf("%s: got %t, want %t", name, got, r.want)
		}
	}
}
