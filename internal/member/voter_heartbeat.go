package member

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/election"
)

// Voters send heartbeats to the leader, because a quorum failover depends on their detecting its loss. This applies
// only to the synchronous modes; otherwise no heartbeats are sent.

// HeartbeatsPerTimeout is the number of heartbeats that a voter sends within one failover timeout.
const HeartbeatsPerTimeout = 4

// refusedSpeedup is the factor by which heartbeats are more frequent after a refusal, until the leader is lost. The third
// refusal then coincides with the earliest time at which the leader can be lost.
const refusedSpeedup = 4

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
	for ctx.Err() == nil {
		var to leader
		var pace time.Duration
		mute := false
		m.With(func() {
			to = m.heartbeatTarget()
			m.target = to
			m.LeaderHeartbeat.Track(to.revision, m.rt.Now())
			pace = m.Policy.Sync.FailoverTimeout / HeartbeatsPerTimeout
			mute = m.Freeze.Recorded || m.Freeze.VoteSent
		})
		if to.revision == 0 {
			m.heartbeatSignal.Wait(ctx, idleHeartbeatWait)
			continue
		}
		started := m.rt.Now()
		sent, result := m.peers.SendHeartbeat(ctx, to.Member, to.revision, mute, pace)
		if ctx.Err() != nil {
			break
		}
		if lost := m.noteLeaderHeartbeat(to, sent, result); !lost && result == election.HeartbeatRefused {
			pace /= refusedSpeedup
		}
		m.rt.Sleep(ctx, started+pace-m.rt.Now())
	}
	return ctx.Err()
}

// firstResponse is the time of the first response from the holder of a leader key.
type firstResponse struct {
	revision int64
	at       election.Instant
}

// RecordHeartbeat records a response of the leader, even a late one. sent is the time of the request. A resulting
// change of state is reported after the next heartbeat.
func (m *Member) RecordHeartbeat(revision int64, sent election.Instant) {
	now, becameSlow := m.rt.Now(), false
	m.With(func() {
		h := &m.LeaderHeartbeat
		if h.Revision != revision {
			return
		}
		h.RecordResponse(sent)
		if m.firstResponse.revision != revision {
			m.firstResponse = firstResponse{revision, now}
		}
		// Earlier requests include the TCP and TLS handshakes, so their duration does not show a slow leader.
		if sent >= m.firstResponse.at {
			wasSlow := election.RecentlySlow(h.SlowAt, now)
			h.RecordDelay(sent, now)
			becameSlow = !wasSlow && election.RecentlySlow(h.SlowAt, now)
		}
	})
	if becameSlow {
		m.log.Info("leader responded slowly to a heartbeat; it gets a longer timeout while its host accepts connections",
			zap.Duration("took", now-sent))
	}
}

// noteLeaderHeartbeat records the outcome of a heartbeat, and wakes the decision loop when the leader was lost or has
// recovered. It reports whether the leader is lost.
func (m *Member) noteLeaderHeartbeat(to leader, sent election.Instant, result election.HeartbeatResult) (lost bool) {
	var state election.LeaderHeartbeat
	m.With(func() {
		switch result {
		case election.HeartbeatResponded:
			m.LeaderHeartbeat.RecordResponse(sent)
		case election.HeartbeatRefused:
			m.LeaderHeartbeat.RecordRefusal()
		case election.HeartbeatMissed, election.HeartbeatAccepted:
			m.LeaderHeartbeat.RecordMiss()
			m.LeaderHeartbeat.Accepted = m.LeaderHeartbeat.Accepted || result == election.HeartbeatAccepted
		}
		state = m.LeaderHeartbeat
		lost = state.Lost(m.rt.Now(), m.Policy.Sync.FailoverTimeout)
		m.target.lost = lost
	})
	if lost == to.lost {
		return lost
	}
	if lost {
		m.logLeaderLoss(to.revision, "leader is not responding to heartbeats", "leader has shut down",
			zap.String("leader", to.Name), zap.Int64("leader_revision", to.revision),
			zap.Duration("silent_for", m.rt.Now()-state.LastResponseAt), zap.Int("questions", state.Missed),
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
