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

// heartbeatSender sends a voter's heartbeats, and detects the loss of the leader.
type heartbeatSender struct {
	*shared
	storeView *storeView

	heartbeatSignal Signal // wakes the loop when the target may have changed
	state           election.LeaderHeartbeat
	target          leader
	storeCheck      storeCheck
}

// heartbeatTarget returns the leader to send heartbeats to. It remembers the address, because the leader's member key
// may expire before the leader key.
func (f *Facts) heartbeatTarget(last leader) leader {
	c := &f.Known.Cluster
	voting := !f.Policy.Sync.TimeOnly && !f.Policy.Pause
	switch revision := election.HeartbeatTarget(f.Self.Name, voting, &f.Known, last.revision); {
	case revision == 0:
		return leader{}
	case !c.Leader.Present:
		return last
	}
	next := leader{revision: c.Leader.ModRevision, lost: last.lost && last.revision == c.Leader.ModRevision}
	m, known := c.Member(c.Leader.Name)
	next.Member = m
	if !known && last.Name == c.Leader.Name {
		next.Member = last.Member
	}
	if next.APIURL == "" && next.ConnURL == "" {
		return leader{} // a leader without an address cannot be considered unresponsive
	}
	return next
}

// KeepHeartbeat sends heartbeats to the leader whenever this member is a voter. It returns when ctx ends.
func (m *Member) KeepHeartbeat(ctx context.Context) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	previous := election.HeartbeatMissed
	for ctx.Err() == nil {
		started := m.rt.Now()
		to, h := m.heartbeats.nextHeartbeat()
		if to.revision == 0 {
			m.heartbeats.heartbeatSignal.Wait(ctx, idleHeartbeatWait)
			continue
		}
		result := m.peers.SendHeartbeat(ctx, to.Member, h)
		if ctx.Err() != nil {
			break
		}
		lost := m.heartbeats.noteLeaderHeartbeat(to, result)
		if !lost && result == election.HeartbeatMissed {
			m.heartbeats.checkStore()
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

// nextHeartbeat returns the next heartbeat and its target. Echo and the freeze must be read at the same moment.
func (hs *heartbeatSender) nextHeartbeat() (leader, Heartbeat) {
	now := hs.rt.Now()
	hs.target = hs.facts.heartbeatTarget(hs.target)
	hs.state.Track(hs.target.revision, now)
	interval := election.HeartbeatInterval(hs.facts.Policy.Sync.FailoverTimeout)
	return hs.target, Heartbeat{
		Revision: hs.target.revision,
		Echo:     hs.state.Echo,
		Confirms: !hs.facts.freeze.Recorded && !hs.facts.freeze.VoteSent,
		Interval: interval,
		Due:      max(0, hs.state.LastResponseAt+interval-now),
	}
}

// RecordHeartbeat records a response of the leader, even a late one. timestamp is that of its agent, or zero for a
// response of its server. A resulting change of state is reported after the next heartbeat.
func (m *Member) RecordHeartbeat(revision int64, timestamp election.Instant) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if h := &m.heartbeats.state; h.Revision == revision {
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
func (hs *heartbeatSender) checkStore() {
	if hs.storeCheck.running {
		return
	}
	hs.storeCheck.running = true
	hs.rt.Go(func(ctx context.Context) {
		ctx, cancel := hs.rt.WithTimeout(ctx, StoreTimeout)
		defer cancel()
		result := storeCheck{reachedAt: hs.rt.Now()}
		if _, err := hs.store.Prove(ctx); err != nil {
			result = storeCheck{}
		}
		hs.storeCheck = result
	})
}

// noteLeaderHeartbeat records the outcome of a heartbeat, and wakes the decision loop when the leader was lost or has
// recovered. It reports whether the leader is lost.
func (hs *heartbeatSender) noteLeaderHeartbeat(to leader, result election.HeartbeatResult) (lost bool) {
	state := &hs.state
	switch result {
	case election.HeartbeatRefused:
		state.RecordRefusal()
	case election.HeartbeatMissed:
		state.RecordMiss(hs.storeCheck.reachedAt > state.LastResponseAt)
	case election.HeartbeatServer, election.HeartbeatAgent: // see RecordHeartbeat
	}
	lost = state.Lost(hs.rt.Now(), hs.facts.backoff.SilenceTimeout(hs.rt.Now(), &hs.facts.Policy))
	hs.target.lost = lost
	if lost == to.lost {
		return lost
	}
	if lost {
		hs.storeView.logLeaderLoss(to.revision, "leader is not responding to heartbeats", "leader has shut down",
			zap.String("leader", to.Name), zap.Int64("leader_revision", to.revision),
			zap.Duration("silent_for", hs.rt.Now()-state.LastResponseAt), zap.Int("missed", state.Missed),
			zap.Int("refused", state.Refused))
	} else {
		hs.log.Info("leader is responding to heartbeats again", zap.String("leader", to.Name),
			zap.Int64("leader_revision", to.revision))
	}
	hs.reporter.Publish()
	hs.Wake()
	return lost
}

// unresponsiveLeader returns the name of the leader if it has stopped responding to heartbeats, and "" otherwise.
func (hs *heartbeatSender) unresponsiveLeader() string {
	if !hs.target.lost {
		return ""
	}
	return hs.target.Name
}
