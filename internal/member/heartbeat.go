package member

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/election/lease"
)

// Voters send heartbeats to the leader, because a quorum failover depends on their detecting its loss. This applies
// only to the synchronous modes; otherwise no heartbeats are sent.

// Heartbeat is one request of a voter. The leader's agent holds it for up to Interval after Echo, and the voter sends
// the next one as soon as it has the response. A request is therefore always open, and a crash resets its connection.
type Heartbeat struct {
	Revision int64            // of the leader key
	Echo     election.Instant // see election.LeaderHeartbeat
	// Confirms is true if this member was neither frozen nor had a vote in flight after it received Echo. The leader
	// relies on that to pass its health check (hazard 12 in docs/development/proofs.md).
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

// Voters send several heartbeats within the failover timeout, after which they may replace the leader. This section is
// the leader's side: it tracks those heartbeats and derives how long the leader may pass its health check (hazard 12 in
// docs/development/proofs.md).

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

// NetworkCheck returns an error if the network keeps this host from using a member's server. A server that is slow, or
// that would reject a login, passes.
type NetworkCheck func(context.Context, election.Member) error

// KeepCheckingNetwork checks the path to the leader's server while this member is a standby, until ctx ends.
func (m *Member) KeepCheckingNetwork(ctx context.Context, check NetworkCheck) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	probe := func(target election.Member) error {
		defer m.mu.release().Lock()
		return check(ctx, target)
	}
	var v election.View
	for ctx.Err() == nil {
		m.fillView(&v)
		leader, others := election.NetworkCheckTargets(&v)
		var err error
		if leader != nil {
			err = probe(*leader)
		}
		if err == nil {
			m.setUnreachable(election.Unreachable{})
		}
		// A failure counts for a whole interval, even if the connection was refused at once.
		rest := v.Now + election.NetworkCheckInterval - m.rt.Now()
		if m.rt.Sleep(ctx, max(0, rest)) && err != nil {
			fails := func(other election.Member) bool { return probe(other) != nil }
			exclusive := len(others) > 0 && !slices.ContainsFunc(others, fails)
			u := v.Unreachable.With(v.Store.Cluster.Leader.ModRevision, v.Now, exclusive, err.Error())
			u.Refused = errors.Is(err, syscall.ECONNREFUSED)
			m.setUnreachable(u)
		}
	}
	return ctx.Err()
}

func (m *Member) setUnreachable(u election.Unreachable) {
	if m.unreachable != u {
		m.unreachable = u
		m.Wake()
	}
}
