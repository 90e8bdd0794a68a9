package member

import (
	"strings"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/election/lease"
)

// Voters ask their leader several times within the silence after which they may replace it. Here are the two ends of that: what a leader
// knows of its voters, and until when it may show itself by that (docs/safety.md, hole 12).

// voterHeartbeats is when each voter last heard this leader.
type voterHeartbeats struct {
	revision int64 // of the leader key
	at       map[string]election.Instant
}

// HeardBy notes that a voter heard this leader: the last question of it that was answered here was asked at or after a moment.
func (m *Member) HeardBy(voter string, revision int64, heard election.Instant) {
	m.Lock()
	defer m.Unlock()
	if own := m.Leader(); !own.Held() || own.Revision != revision {
		return
	}
	known := false
	m.takeoverSets(func(set *election.VoterSet) {
		for i := range set.Voters {
			known = known || strings.EqualFold(set.Voters[i].Name, voter)
		}
	})
	if !known {
		return
	}
	h := &m.voterHeartbeats
	if h.revision != revision || h.at == nil {
		h.revision, h.at = revision, make(map[string]election.Instant)
	}
	name := strings.ToLower(voter)
	h.at[name] = max(h.at[name], heard)
}

// takeoverSets are the sets of voters that may take over from this leader without waiting for its lease; none where no such takeover is
// possible. Of several sets in the sync key it is the last: a change under way ends with that one. A key that was sent and is not seen yet
// may be the one in force, so its last set counts as well. Callers hold the lock.
func (f *Facts) takeoverSets(each func(*election.VoterSet)) {
	if f.Policy.Sync.TimeOnly || f.Policy.Pause {
		return
	}
	if set := lastSet(&f.Known.Cluster.Sync); set != nil {
		each(set)
	}
	if w := f.Known.SyncWrite; w.Sent && w.Over == f.Known.Cluster.Sync.ModRevision {
		for i := range f.Sync.sent {
			each(&f.Sync.sent[i])
		}
	}
}

func lastSet(s *election.SyncState) *election.VoterSet {
	if !s.Active() || s.QuorumConfig == nil || len(s.QuorumConfig.Sets) == 0 {
		return nil
	}
	return &s.QuorumConfig.Sets[len(s.QuorumConfig.Sets)-1]
}

// heardByVoters is the last moment at which so many voters of each such set heard this leader that the others are too few to take over;
// zero: never. voters is false where there is no such set. Callers hold the lock.
func (m *Member) heardByVoters() (at election.Instant, voters bool) {
	own := m.Leader()
	m.takeoverSets(func(set *election.VoterSet) {
		heard := election.Instant(0)
		if m.voterHeartbeats.revision == own.Revision {
			heard = set.Reached(m.voterHeartbeats.at)
		}
		if !voters || heard < at {
			at = heard
		}
		voters = true
	})
	return at, voters
}

// leads says that the server is what a leader's is to be, and that what its clients see is confirmed. Callers hold the lock.
func (m *Member) leads() bool {
	return m.Local.Role == election.RolePrimary && m.gate.passed || m.Policy.StandbyCluster && m.Local.Role == election.RoleStandby
}

// ServeUntil is until when this member may show itself as the leader; zero: it may not now. It is worked out from what is known at this
// moment, so that an answer that was on its way when a hand-over began leaves nothing behind.
func (m *Member) ServeUntil() election.Instant {
	m.Lock()
	defer m.Unlock()
	own := m.Leader()
	if !own.Held() {
		return 0
	}
	postmaster, _, _ := m.Fencer.Server()
	now := m.w.Now()
	s := lease.Serving{
		Now: now, Margin: m.MarginOf(own), Fencer: m.Fencer.View(), From: m.Sync.ServeFrom, Silence: m.Policy.Sync.Silence,
		// An agent that has just started does not know yet who may replace it.
		Serves:  m.Known.Seen && m.Doing == "" && m.leads() && m.Serves(postmaster, now),
		Refuted: m.Refuted == own.Revision || m.Succeeded(&m.Known.Cluster),
	}
	s.Heard, s.Voters = m.heardByVoters()
	return m.Keeper.ServeUntil(s)
}
