package election

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// Timeouts of a quorum failover. They only limit waiting; safety does not depend on them.
const (
	// acquireTimeout is how long a voter stays frozen after the last vote if the votes reach the quorum, but no member
	// replaces the leader.
	acquireTimeout = 2 * time.Second
	// yieldTimeout is how long a voter yields to a better candidate after the last vote.
	yieldTimeout = time.Second
	// The delay after an abandoned freeze doubles from firstBackOff to maxBackOff.
	firstBackOff = 1400 * time.Millisecond
	maxBackOff   = 30 * time.Second
	// freezeWake is the decision interval of a frozen member.
	freezeWake = 50 * time.Millisecond
	// successorTimeout is how long a leader that has crashed waits for its successor before it starts as a standby.
	successorTimeout = 500 * time.Millisecond
	// restoreTimeout is how long a restore_command may delay a freeze. Waiting for a slow command is cheaper than a
	// restart.
	restoreTimeout = 8 * time.Second
	// lostProbeInterval is the interval between probes for whether the other members have lost the leader too.
	lostProbeInterval = 200 * time.Millisecond
	// firstProbeInterval replaces it while the other voters may be about to detect the loss.
	firstProbeInterval = 20 * time.Millisecond
)

// against returns the revision of the leader key that this member is bound against by its freeze record, an active vote
// or a vote in flight. It returns zero if the member is not bound.
func (v *View) against() int64 {
	rev := int64(0)
	if v.Local.Freeze.Recorded {
		rev = v.Local.Freeze.LeaderRevision
	}
	for i := range v.Store.Cluster.Votes {
		if vote := &v.Store.Cluster.Votes[i]; vote.Name == v.Self.Name {
			rev = max(rev, vote.LeaderRevision)
		}
	}
	return rev
}

// bound reports whether this member is frozen against a leader epoch that may not have ended. An epoch has ended
// permanently once the store has a newer one, because no transaction that compares it can succeed.
func (v *View) bound() bool {
	rev := v.against()
	return rev != 0 && v.Store.Cluster.LeaderEpoch.ModRevision <= rev
}

// boundToLeader reports whether this member must not follow the current leader. That is the case if it is bound against
// that leader, or if the leader has no epoch (Patroni) and the vote has not been withdrawn.
func (v *View) boundToLeader() bool {
	l, rev := &v.Store.Cluster.Leader, v.against()
	if !l.Present || rev == 0 {
		return false
	}
	return l.ModRevision == rev || v.bound() && v.voteOutstanding()
}

// free reports whether this member has no freeze or vote against a member that may still lead.
func (v *View) free() bool { return !v.bound() && !v.boundToLeader() }

// voteOutstanding reports whether this member has an active vote or a vote in flight.
func (v *View) voteOutstanding() bool {
	vote, ok := v.Store.Cluster.Vote(v.Self.Name)
	return ok && vote.Active() || v.Local.Freeze.VoteSent
}

// frozen reports whether the freeze record is against the current leader epoch.
func (v *View) frozen() bool {
	f, r := &v.Local.Freeze, &v.Store.Cluster.LeaderEpoch
	return f.Recorded && f.LeaderRevision == r.ModRevision && f.Epoch == r.Epoch
}

// frozenVoter reports whether this member may vote and has recorded a freeze. The freeze may not be proven yet.
func (v *View) frozenVoter() bool { return v.frozen() && v.mayVote() && v.standby() }

// mayNotFollow reports whether this member is bound against the leader and its server is not a primary.
func (v *View) mayNotFollow() bool {
	return !v.LeaderLease.Held() && v.boundToLeader() && !v.writable()
}

// mayVote reports whether a quorum failover may end the current leader epoch and the local data ID is a voter.
func (v *View) mayVote() bool {
	votingDisabled := v.Policy.Pause || v.Policy.Sync.TimeOnly
	if votingDisabled || v.Local.Data != DataCluster || v.LeaderLease.Held() {
		return false
	}
	e, ok := v.votingQuorumConfig()
	return ok && v.Store.Cluster.Leader.Name != v.Self.Name && e.has(v.Self.Name, v.Local.DataID)
}

// thawReason returns the reason why a member that is bound against the leader should follow it again, or "".
//
// Missing votes are no reason, because another voter may need any amount of time to replay its WAL, and this member
// could not stream from a leader that it cannot reach. A leader that is alive removes it from the voters.
func thawReason(v *View) string {
	f := v.Local.Freeze
	switch {
	case v.Policy.Pause:
		return "the cluster is paused"
	case !v.mayVote():
		return "this member is not a voter"
	case !f.Recorded:
		return "this member has an active vote although its server is not frozen"
	case !v.lost():
		return "the leader is responding again"
	case enoughVotes(v) && sinceLastVote(v) > comparisonTime(v)+acquireTimeout:
		return "no voter acquired the leader key within " + ago(acquireTimeout)
	}
	return ""
}

// sinceLastVote returns the time since the last vote of any member, or since the freeze if that is later.
func sinceLastVote(v *View) time.Duration { return v.Now - max(v.Local.Freeze.Since, v.Store.VotedAt) }

// backOff returns how long this member must wait before it freezes again.
func backOff(v *View) time.Duration {
	f := v.Local.Freeze
	if f.Abandoned == 0 {
		return 0
	}
	wait := firstBackOff / 2 << min(f.Abandoned, 9)
	return max(0, f.LastThaw+min(wait, maxBackOff)-v.Now)
}

// quorumLostLeader reports whether enough members have lost the leader for a quorum failover to succeed. An active vote
// counts as such a report. With a quorum of one, a second member must confirm if there is one, because a member that
// reaches no peer is more likely to be partitioned itself.
func quorumLostLeader(v *View) bool {
	e, ok := v.votingQuorumConfig()
	if !ok || len(e.Sets) == 0 {
		return false
	}
	lost := map[string]bool{v.Self.Name: true}
	for _, vote := range v.countVotes() {
		lost[vote.Name] = true
	}
	others := false
	leader := v.Store.Cluster.LeaderEpoch.Holder
	for _, p := range v.Probes.Responses {
		m, _ := v.Store.Cluster.Member(p.Name)
		otherFollower := p.Name != v.Self.Name && p.Name != leader
		if !p.Responded || !otherFollower || !m.IsPgha() {
			continue
		}
		if p.Lost == v.Store.Cluster.LeaderEpoch.ModRevision {
			lost[p.Name] = true
		}
	}
	for _, m := range v.Store.Cluster.Members {
		otherFollower := m.Name != v.Self.Name && m.Name != leader
		others = others || otherFollower && m.IsPgha()
	}
	quorumOfOne := false
	for _, s := range e.Sets {
		n := 0
		for _, voter := range s.Voters {
			if lost[voter.Name] {
				n++
			}
		}
		if n < s.Quorum {
			return false
		}
		quorumOfOne = quorumOfOne || s.Quorum == 1
	}
	return !quorumOfOne || !others || len(lost) > 1
}

// lostProbeFresh reports whether the other members were recently probed for whether they have lost the leader.
func lostProbeFresh(v *View) bool {
	p := v.Probes
	return p.DoneAt != 0 && !probing(v) && v.Now-p.DoneAt < probeInterval(v)
}

// probeInterval returns the interval between those probes. The voters send their heartbeats at different times, so they
// detect a loss up to one heartbeat interval apart.
func probeInterval(v *View) time.Duration {
	timeout := v.Policy.Sync.FailoverTimeout
	interval := HeartbeatInterval(timeout)
	if v.LeaderHeartbeat.Refused >= lostAfter {
		timeout = 2 * interval
	}
	if v.Now-v.LeaderHeartbeat.LastResponseAt < timeout+interval {
		return firstProbeInterval
	}
	return lostProbeInterval
}

// ownVote returns the vote that corresponds to the frozen server's position.
func ownVote(v *View) Vote {
	f, r := v.Local.Freeze, v.Store.Cluster.LeaderEpoch
	return Vote{
		Name: v.Self.Name, Data: v.Local.DataID, Epoch: r.Epoch, LeaderRevision: r.ModRevision,
		Timeline: f.Timeline, LSN: f.LSN, Restarted: v.Local.Restarted,
	}
}

// voteCast reports whether the vote in the store equals ownVote.
func voteCast(v *View) bool {
	vote, ok := v.Store.Cluster.Vote(v.Self.Name)
	if !ok {
		return false
	}
	vote.ModRevision = 0
	return vote == ownVote(v)
}

// winningVotes returns the votes with which this member can win, namely all that are not ahead of its own WAL, or nil
// if it cannot win. Any votes that reach the quorum of every set suffice, provided that the winner has at least as much
// WAL as each of them.
func winningVotes(v *View) []Vote {
	own, ok := v.Store.Cluster.Vote(v.Self.Name)
	provenFrozen := v.frozen() && v.Local.Freeze.Proven
	if !ok || !provenFrozen || !voteCast(v) {
		return nil
	}
	if v.Store.Cluster.LeaderEpoch.branchOf(own.Timeline) < branchParent {
		return nil
	}
	var counted []Vote
	for _, vote := range v.countVotes() {
		if compareVotes(vote, own) <= 0 {
			counted = append(counted, vote)
		}
	}
	if !v.suffice(counted, own) || !slices.Contains(counted, own) {
		return nil
	}
	return counted
}

// betterVoter returns the voter that this member briefly yields to, or "".
func betterVoter(v *View) string {
	own, _ := v.Store.Cluster.Vote(v.Self.Name)
	if sinceLastVote(v) >= comparisonTime(v)+yieldTimeout {
		return ""
	}
	requested := v.Store.Cluster.Failover.Candidate // the operator's choice wins a tie
	priority := func(name string) int {
		if name == v.Self.Name {
			return v.Self.Tags.FailoverPriority
		}
		m, _ := v.Store.Cluster.Member(name)
		return m.Tags.FailoverPriority
	}
	best := own
	for _, vote := range v.countVotes() {
		m, present := v.Store.Cluster.Member(vote.Name)
		if vote.Name == v.Self.Name || !present || m.Tags.NoFailover {
			continue
		}
		if cmp.Or(compareVotes(vote, best), trueFirst(best.Name == requested, vote.Name == requested),
			cmp.Compare(v.handicap(best.Name), v.handicap(vote.Name)),
			cmp.Compare(priority(vote.Name), priority(best.Name)),
			trueFirst(v.inLeaderZone(best.Name), v.inLeaderZone(vote.Name)), cmp.Compare(best.Name, vote.Name)) > 0 {
			best = vote
		}
	}
	if best.Name == v.Self.Name {
		return ""
	}
	return best.Name
}

// quorumFailover returns the transaction that ends the current leader epoch by votes.
func quorumFailover(v *View, votes []Vote) QuorumFailover {
	leaderEpoch := nextLeaderEpoch(v)
	sync := inheritedSync(v, nil)
	if v.frozen() { // the new timeline branches off at the position in this member's vote
		leaderEpoch.ParentTimeline, leaderEpoch.LSN = v.Local.Freeze.Timeline, v.Local.Freeze.LSN
		sync = inheritedSync(v, votes)
	}
	return QuorumFailover{
		LeaderEpoch: leaderEpoch,
		Over:        v.Store.Cluster.Leader.ModRevision,
		Votes:       votes,
		Sync:        *sync,
	}
}

// ownVoteRevision returns the revision of this member's vote key, or zero if it is absent.
func ownVoteRevision(v *View) int64 {
	vote, _ := v.Store.Cluster.Vote(v.Self.Name)
	return vote.ModRevision
}

// wantsFreeze reports whether this member is a voter, is not frozen and has lost the leader. A member that may acquire
// the vacant key without votes does so instead.
func wantsFreeze(v *View) bool {
	needsNoVotes := v.noLeader() && ineligible(v) == "" && expiryRefusal(v) == ""
	if holderAwaited(v) || needsNoVotes {
		return false
	}
	canFreeze := v.mayVote() && v.standby() && !v.frozen()
	return canFreeze && v.lost() && backOff(v) == 0
}

func freezeNow(v *View) FreezeServer {
	r := v.Store.Cluster.LeaderEpoch
	return FreezeServer{Epoch: r.Epoch, LeaderRevision: r.ModRevision, Leader: r.Holder}
}

func enoughVotes(v *View) bool {
	votes := v.countVotes()
	return len(votes) > 0 && voteCast(v) && v.suffice(votes, slices.MaxFunc(votes, compareVotes))
}

func waitVotesReason(v *View) string {
	n := len(v.countVotes())
	if why := cannotLead(v); why != "" && enoughVotes(v) {
		return fmt.Sprintf("%d votes reach the failover quorum, but this member cannot lead: %s", n, why)
	}
	if v.Store.Cluster.LeaderEpoch.branchOf(v.Local.Freeze.Timeline) < branchParent {
		return fmt.Sprintf("WAL reception is frozen for a failover, but this member cannot win: its timeline %d is "+
			"not the leader's parent timeline", v.Local.Freeze.Timeline)
	}
	if enoughVotes(v) {
		return fmt.Sprintf("%d votes reach the failover quorum, but only for a member with more WAL", n)
	}
	return fmt.Sprintf("WAL reception is frozen for a failover; %d votes do not reach the quorum", n)
}

func describeLostLeader(v *View) string {
	leader := v.Store.Cluster.LeaderEpoch.Holder
	switch {
	case v.noLeader():
		return "the leader " + leader + " is lost"
	case UnreachableTimedOut(v):
		return "PostgreSQL on the leader " + leader + " is unreachable"
	}
	return "the leader " + leader + " is not responding"
}

func probeLostLeader(v *View) Plan {
	p := problem(describeLostLeader(v), "a response from the leader, or a quorum of members that cannot reach it either").
		wake(min(freezeWake, probeInterval(v)))
	if !lostProbeFresh(v) && !probing(v) {
		p.Actions = []Action{ProbePeers{}}
	}
	return p
}

// successorDueIn returns how long a member that released the leader key without a clean shutdown still expects the
// voters to elect a successor whose commits do not depend on this member. It returns zero or less otherwise.
func successorDueIn(v *View) time.Duration {
	c, vacancy := &v.Store.Cluster, v.Store.Vacancy
	e, ok := v.votingQuorumConfig()
	releasedWithoutCheckpoint := released(c, vacancy) && c.Release.Name == v.Self.Name && c.Release.Checkpoint == 0
	if !ok || v.Policy.Sync.TimeOnly || !releasedWithoutCheckpoint {
		return 0
	}
	if set := lastWaiting(e.Sets); set.Wait == 0 || len(set.Voters) <= set.Wait {
		return 0
	}
	return vacancy.Since + successorTimeout - v.Now
}
