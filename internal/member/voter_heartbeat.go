package member

import (
	"cmp"
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/election"
)

// Voters send heartbeats to the leader, because a quorum failover depends on their detecting its loss. This applies
// only to the synchronous modes; otherwise no heartbeats are sent.

// Heartbeat is one request of a voter. The leader's agent holds it for up to Interval after Echo, and the voter sends
// the next one as soon as it has the response. A request is therefore always open, and a crash resets its connection.
type Heartbeat struct {
	Revision int64            // of the leader key
	Echo     election.Instant // see election.LeaderHeartbeat
	// Confirms is true if this member was neither frozen nor had a vote in flight after it received Echo. The leader
	// relies on that to pass its health check (hazard 12 in docs/concepts/safety.md).
	Confirms bool
	// Interval is the time between two heartbeats, and Due the time until the response is expected.
	Interval, Due time.Duration
}

// minHeartbeatGap is the least time between two heartbeats.
const minHeartbeatGap = 20 * time.Millisecond

// idleHeartbeatWait is how long the heartbeat loop sleeps without a target, unless a change in the store wakes it.
const idleHeartbeatWait = time.Hour

// leader is the target of heartbeats. The zero value means no target.
type leader struct {
	election.Member
	revision int64 // revision of the leader key
	lost     bool
}

// heartbeatTarget returns the leader to send heartbeats to. It remembers the address, because the leader's member key
// may expire before the leader key. The caller must hold the lock.
func (f *Facts) heartbeatTarget() leader {
	c, last := &f.Known.Cluster, f.target
	switch revision := election.HeartbeatTarget(f.Self.Name, !f.Policy.Sync.TimeOnly && !f.Policy.Pause, &f.Known, last.revision); {
	case revision == 0:
		return leader{}
	case !c.Leader.Present:
		return last
	}
	next := leader{revision: c.Leader.ModRevision, lost: last.lost && last.revision == c.Leader.ModRevision}
	m, known := c.Member(c.Leader.Name)
	if next.Member = m; !known && last.Name == c.Leader.Name {
		next.Member = last.Member
	}
	if next.APIURL == "" && next.ConnURL == "" {
		return leader{} // a leader without an address cannot be considered unresponsive
	}
	return next
}

// KeepHeartbeat sends heartbeats to the leader whenever this member is a voter. It returns when ctx ends.
func (m *Member) KeepHeartbeat(ctx context.Context) error {
	previous := election.HeartbeatMissed
	for ctx.Err() == nil {
		started := m.rt.Now()
		to, h := m.nextHeartbeat()
		if to.revision == 0 {
			m.heartbeatSignal.Wait(ctx, idleHeartbeatWait)
			continue
		}
		result := m.peers.SendHeartbeat(ctx, to.Member, h)
		if ctx.Err() != nil {
			break
		}
		lost := m.noteLeaderHeartbeat(to, result)
		if !lost && result == election.HeartbeatMissed {
			m.checkStore()
		}
		// A responding agent sets the pace itself, and a possible crash is verified at once.
		gap := h.Interval
		mayHaveCrashed := previous == election.HeartbeatAgent || result == election.HeartbeatRefused && !lost
		if result == election.HeartbeatAgent || mayHaveCrashed {
			gap = minHeartbeatGap
		}
		previous = result
		if rest := started + gap - m.rt.Now(); rest > 0 {
			m.rt.Sleep(ctx, rest)
		}
	}
	return ctx.Err()
}

// nextHeartbeat returns the next heartbeat and its target. Echo and the freeze must be read under the same lock.
func (m *Member) nextHeartbeat() (leader, Heartbeat) {
	m.Lock()
	defer m.Unlock()
	now := m.rt.Now()
	m.target = m.heartbeatTarget()
	m.LeaderHeartbeat.Track(m.target.revision, now)
	interval := election.HeartbeatInterval(m.Policy.Sync.FailoverTimeout)
	return m.target, Heartbeat{
		Revision: m.target.revision,
		Echo:     m.LeaderHeartbeat.Echo,
		Confirms: !m.Freeze.Recorded && !m.Freeze.VoteSent,
		Interval: interval,
		Due:      max(0, m.LeaderHeartbeat.LastResponseAt+interval-now),
	}
}

// RecordHeartbeat records a response of the leader, even a late one. timestamp is that of its agent, or zero for a
// response of its server. A resulting change of state is reported after the next heartbeat.
func (m *Member) RecordHeartbeat(revision int64, timestamp election.Instant) {
	m.Lock()
	defer m.Unlock()
	if h := &m.LeaderHeartbeat; h.Revision == revision {
		h.RecordResponse(m.rt.Now())
		h.Echo = cmp.Or(timestamp, h.Echo)
	}
}

// storeCheck is the state of the reads with which a voter distinguishes the leader's silence from its own isolation.
type storeCheck struct {
	running   bool
	reachedAt election.Instant // start of the last read, or zero if it failed
}

// checkStore starts such a read, unless one is running.
func (m *Member) checkStore() {
	running := false
	m.With(func() { running, m.storeCheck.running = m.storeCheck.running, true })
	if running {
		return
	}
	m.rt.Go(func(ctx context.Context) {
		ctx, cancel := m.rt.WithTimeout(ctx, StoreTimeout)
		defer cancel()
		result := storeCheck{reachedAt: m.rt.Now()}
		if _, err := m.store.Prove(ctx); err != nil {
			result = storeCheck{}
		}
		m.With(func() { m.storeCheck = result })
	})
}

// noteLeaderHeartbeat records the outcome of a heartbeat, and wakes the decision loop when the leader was lost or has
// recovered. It reports whether the leader is lost.
func (m *Member) noteLeaderHeartbeat(to leader, result election.HeartbeatResult) (lost bool) {
	var state election.LeaderHeartbeat
	m.With(func() {
		switch result {
		case election.HeartbeatRefused:
			m.LeaderHeartbeat.RecordRefusal()
		case election.HeartbeatMissed:
			m.LeaderHeartbeat.RecordMiss(m.storeCheck.reachedAt > m.LeaderHeartbeat.LastResponseAt)
		case election.HeartbeatServer, election.HeartbeatAgent: // see RecordHeartbeat
		}
		state = m.LeaderHeartbeat
		lost = state.Lost(m.rt.Now(), m.Backoff.SilenceTimeout(m.rt.Now(), &m.Policy))
		m.target.lost = lost
	})
	if lost == to.lost {
		return lost
	}
	if lost {
		m.logLeaderLoss(to.revision, "leader is not responding to heartbeats", "leader has shut down",
			zap.String("leader", to.Name), zap.Int64("leader_revision", to.revision),
			zap.Duration("silent_for", m.rt.Now()-state.LastResponseAt), zap.Int("missed", state.Missed),
			zap.Int("refused", state.Refused))
	} else {
		m.log.Info("leader is responding to heartbeats again", zap.String("leader", to.Name), zap.Int64("leader_revision", to.revision))
	}
	m.reporter.Publish()
	m.Wake()
	return lost
}

// UnresponsiveLeader returns the name of the leader if it has stopped responding to heartbeats, and "" otherwise.
func (m *Member) UnresponsiveLeader() string {
	m.Lock()
	defer m.Unlock()
	if !m.target.lost {
		return ""
	}
	return m.target.Name
}
