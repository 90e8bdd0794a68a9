package lease

import (
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// Permit determines how long a leader may report itself as primary after its agent has exited. The lease is not renewed
// and the voters do not change during that time, so only their heartbeats can move the result, and never past Until.
// The zero value permits nothing.
type Permit struct {
	Lease election.LeaderLease
	// Until is the result of StateMachine.ServeUntil without regard to the voters.
	Until election.Instant
	// Sets are the sets of voters that can replace the leader without waiting for its lease.
	Sets            []election.VoterSet
	FailoverTimeout time.Duration
	Heartbeats      []Heartbeat
}

// Heartbeat is the last time at which a voter had not voted.
type Heartbeat struct {
	Voter string // in lower case
	At    election.Instant
}

// RecordHeartbeat records that a voter had not voted at the given time. It ignores other members and earlier leader
// keys. A later key of this member counts, because the next agent rewrites the key before it serves health checks.
func (p *Permit) RecordHeartbeat(voter string, revision int64, responded election.Instant) {
	known := slices.ContainsFunc(p.Sets, func(s election.VoterSet) bool {
		return slices.ContainsFunc(s.Voters, func(v pgstate.Voter) bool { return strings.EqualFold(v.Name, voter) })
	})
	if !known || revision < p.Lease.Revision {
		return
	}
	name := strings.ToLower(voter)
	if i := slices.IndexFunc(p.Heartbeats, func(h Heartbeat) bool { return h.Voter == name }); i >= 0 {
		p.Heartbeats[i].At = max(p.Heartbeats[i].At, responded)
		return
	}
	p.Heartbeats = append(p.Heartbeats, Heartbeat{name, responded})
}

// ServeUntil is like StateMachine.ServeUntil.
func (p *Permit) ServeUntil() election.Instant {
	until, heartbeats := p.Until, map[string]election.Instant{}
	for _, h := range p.Heartbeats {
		heartbeats[h.Voter] = h.At
	}
	for _, set := range p.Sets {
		until = min(until, election.ServeUntil(p.Lease, set.Reached(heartbeats), p.FailoverTimeout))
	}
	return until
}
