package lease

import (
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// Serving holds the inputs, other than the leader lease, that determine how long a member may report itself as primary.
type Serving struct {
	Now    election.Instant
	Margin time.Duration
	// Serves is true if the server is a primary that accepts clients and is not about to be stopped.
	Serves bool
	Fencer election.Fencer
	// Refuted is true if the store has shown that this member no longer holds the leader key.
	Refuted bool
	// From is when the winner of a quorum failover may first report itself as primary. The previous leader may pass its
	// health check until then.
	From election.Instant
	// Voters is true if a quorum failover can occur before the lease expires. HeartbeatAt is the last time at which
	// the voters confirmed that none had occurred.
	Voters          bool
	HeartbeatAt     election.Instant
	FailoverTimeout time.Duration
}

// ServeUntil returns the time until which this member may report itself as primary, or zero if it may not. It is
// computed for each request, so it expires without any action by the agent.
func (sm StateMachine) ServeUntil(s Serving) election.Instant {
	own := sm.Leader()
	leads := s.Serves && !s.Refuted && own.Held()
	armed := s.Fencer.Alive && s.Fencer.Armed
	if !leads || !armed || s.Now < s.From {
		return 0
	}
	until := min(own.DemoteAt(s.Margin), s.Fencer.Until-s.Margin)
	if s.Voters {
		until = min(until, election.ServeUntil(own, s.HeartbeatAt, s.FailoverTimeout))
	}
	return until
}

// ProofDue returns when to prove ownership after the round that started at started: as soon as the voters' heartbeats
// are half an interval late, and then at their rate. A primary that reaches only the store thus keeps passing its
// health check. Safety does not depend on the result.
func ProofDue(heartbeatAt, started election.Instant, timeout time.Duration) election.Instant {
	interval := election.HeartbeatInterval(timeout)
	return max(heartbeatAt+interval/2, started) + interval
}

// Superseded reports whether a snapshot shows a leader key other than this member's, or a later epoch of another member
// whose key has been deleted. A key attached to this member's lease has merely been rewritten.
func (sm StateMachine) Superseded(c *election.Cluster) bool {
	l := &c.Leader
	e := &c.LeaderEpoch
	own := sm.Leader()
	another := l.Present && l.ModRevision != own.Revision && l.Lease != sm.Lease.ID
	epochOfOtherLease := e.Lease != 0 && e.Lease != sm.Lease.ID
	later := !l.Present && e.ModRevision > own.Revision && epochOfOtherLease
	return c.Revision > own.Revision && (another || later)
}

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
