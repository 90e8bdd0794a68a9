package member

import (
	"strings"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/election/lease"
)

// Voters send several heartbeats within the failover timeout, after which they may replace the leader. This file is the
// leader's side: it tracks those heartbeats and derives how long the leader may pass its health check (hazard 12 in
// docs/concepts/safety.md).

// voterHeartbeats holds the last time at which each voter had not voted against this leader.
type voterHeartbeats struct {
	revision int64 // revision of the leader key
	at       map[string]election.Instant
}

// leaderHealth determines how long this member may pass the health check of a leader.
type leaderHealth struct {
	*shared
	storeView *storeView

	voterHeartbeats voterHeartbeats
}

// RecordVoterHeartbeat records that a voter had not voted against the given leader key at the given time.
func (m *Member) RecordVoterHeartbeat(voter string, revision int64, responded election.Instant) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if leadership := m.facts.Leader(); !leadership.Held() || leadership.Revision != revision {
		return
	}
	known := false
	m.facts.failoverSets(func(set *election.VoterSet) {
		for i := range set.Voters {
			known = known || strings.EqualFold(set.Voters[i].Name, voter)
		}
	})
	if !known {
		return
	}
	h := &m.health.voterHeartbeats
	if h.revision != revision || h.at == nil {
		h.revision = revision
		h.at = make(map[string]election.Instant)
	}
	name := strings.ToLower(voter)
	h.at[name] = max(h.at[name], responded)
}

// failoverSets calls each for every set of voters that can replace this leader without waiting for its lease. If the
// sync key has several sets, only the last counts, because a change in progress ends with it. A write of the key that
// is not confirmed yet may already be in effect, so its last set counts too.
func (f *Facts) failoverSets(each func(*election.VoterSet)) {
	if f.Policy.Sync.TimeOnly || f.Policy.Pause {
		return
	}
	if set := lastSet(&f.Known.Cluster.Sync); set != nil {
		each(set)
	}
	if w := f.Known.SyncWrite; w.Sent && w.Over == f.Known.Cluster.Sync.ModRevision {
		for i := range f.sync.sent {
			each(&f.sync.sent[i])
		}
	}
}

func lastSet(s *election.SyncState) *election.VoterSet {
	if !s.Active() || s.QuorumConfig == nil || len(s.QuorumConfig.Sets) == 0 {
		return nil
	}
	return &s.QuorumConfig.Sets[len(s.QuorumConfig.Sets)-1]
}

// lastQuorumHeartbeat returns the last time at which, in every such set, so many voters had not voted that the rest
// could not form a quorum. Zero means never. voters is false if there is no such set.
func (lh *leaderHealth) lastQuorumHeartbeat() (at election.Instant, voters bool) {
	leadership := lh.facts.Leader()
	lh.facts.failoverSets(func(set *election.VoterSet) {
		responded := election.Instant(0)
		if lh.voterHeartbeats.revision == leadership.Revision {
			responded = set.Reached(lh.voterHeartbeats.at)
		}
		if !voters || responded < at {
			at = responded
		}
		voters = true
	})
	return at, voters
}

// leads reports whether the server has the role of a leader and all data visible to clients is confirmed.
func (lh *leaderHealth) leads() bool {
	openPrimary := lh.facts.Local.Role == pgstate.RolePrimary && lh.facts.earlierCommits.settled
	standbyLeader := lh.facts.Policy.StandbyCluster && lh.facts.Local.Role == pgstate.RoleStandby
	// Unlike a primary, a standby leader is not stopped before its key is released.
	return openPrimary || standbyLeader && lh.facts.Keeps(lh.facts.Leadership.Revision)
}

// ServeUntil returns until when this member may pass health checks as the leader, or zero if it may not. It is computed
// from the current facts on each call, so a response that was in flight when a handover began has no lasting effect.
func (m *Member) ServeUntil() election.Instant {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.facts.Leader().Held() {
		return 0
	}
	s := m.health.serving()
	s.HeartbeatAt, s.Voters = m.health.lastQuorumHeartbeat()
	return m.facts.StateMachine.ServeUntil(s)
}

// ServePermit returns the inputs of ServeUntil for a process that responds to health checks after the agent has exited.
func (m *Member) ServePermit() lease.Permit {
	m.mu.Lock()
	defer m.mu.Unlock()
	leadership := m.facts.Leader()
	if !leadership.Held() {
		return lease.Permit{}
	}
	p := lease.Permit{
		Lease: leadership, Until: m.facts.StateMachine.ServeUntil(m.health.serving()),
		FailoverTimeout: m.facts.Policy.Sync.FailoverTimeout,
	}
	m.facts.failoverSets(func(set *election.VoterSet) { p.Sets = append(p.Sets, *set) })
	for _, set := range p.Sets {
		for _, voter := range set.Voters {
			p.RecordHeartbeat(voter.Name, m.health.voterHeartbeats.revision,
				m.health.voterHeartbeats.at[strings.ToLower(voter.Name)])
		}
	}
	return p
}

// serving returns the inputs of ServeUntil other than the voters.
func (lh *leaderHealth) serving() lease.Serving {
	leadership := lh.facts.Leader()
	postmaster, _, _ := lh.Fencer.Server()
	now := lh.rt.Now()
	refuted := lh.storeView.refuted == leadership.Revision && leadership.Sent <= lh.storeView.refutedAt
	return lease.Serving{
		Now: now, Margin: lh.facts.MarginOf(leadership), Fencer: lh.Fencer.View(), From: lh.facts.sync.ServeFrom,
		FailoverTimeout: lh.facts.Policy.Sync.FailoverTimeout,
		// An agent that has not read the store yet cannot determine which members may replace it.
		Serves:  lh.facts.Known.Seen && lh.facts.Doing == "" && lh.leads() && lh.facts.Serves(postmaster, now),
		Refuted: refuted || lh.facts.Superseded(&lh.facts.Known.Cluster) || lh.facts.resigned(),
	}
}
