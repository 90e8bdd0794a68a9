package election

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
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
	e, ok := v.VotingQuorumConfig()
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
	e, ok := v.VotingQuorumConfig()
	if !ok || len(e.Sets) == 0 {
		return false
	}
	lost := map[string]bool{v.Self.Name: true}
	for _, vote := range v.CountVotes() {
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
	for _, vote := range v.CountVotes() {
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
	for _, vote := range v.CountVotes() {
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
	leaderEpoch.Unproven = unprovenTimeline(v, votes, Vote{Timeline: leaderEpoch.ParentTimeline, LSN: leaderEpoch.LSN})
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
	votes := v.CountVotes()
	return len(votes) > 0 && voteCast(v) && v.suffice(votes, slices.MaxFunc(votes, compareVotes))
}

func waitVotesReason(v *View) string {
	n := len(v.CountVotes())
	if why := votersLostConfirmed(v); why != "" {
		return "no failover: " + why
	}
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
	e, ok := v.VotingQuorumConfig()
	releasedWithoutCheckpoint := released(c, vacancy) && c.Release.Name == v.Self.Name && c.Release.Checkpoint == 0
	if !ok || v.Policy.Sync.TimeOnly || !releasedWithoutCheckpoint {
		return 0
	}
	if set := lastWaiting(e.Sets); set.Wait == 0 || len(set.Voters) <= set.Wait {
		return 0
	}
	return vacancy.Since + successorTimeout - v.Now
}

// Freeze is the local state of a vote. The record is written to disk before the server is frozen.
type Freeze struct {
	// Recorded is true if a freeze against Epoch and LeaderRevision is on record.
	Recorded       bool
	Epoch          uint64
	LeaderRevision int64
	// Proven is true once no WAL receiver is running, archive recovery is off and the startup process has loaded these
	// settings. Only then are Timeline and LSN the final end of WAL.
	Proven   bool
	Timeline pgstate.Timeline
	LSN      pgstate.LSN
	// VoteSent is true if a vote for this freeze was sent, or may have been because the record predates this agent
	// process, and no later withdrawal is known to have succeeded. Such a vote may still arrive.
	VoteSent bool
	// Votes counts the votes sent by this agent process.
	Votes uint64
	// Since is the start of the freeze. Abandoned counts consecutive freezes that did not lead to a failover, and
	// LastThaw is when the last of them ended.
	Since     Instant
	Abandoned int
	LastThaw  Instant
	// RestoreOff keeps archive recovery off until this member streams from the new leader (hazard 17).
	RestoreOff bool
}

// RecoveredFreeze returns the state of a freeze recorded by an earlier agent process. That process may have voted, so
// the vote is assumed to have been sent.
func RecoveredFreeze(epoch uint64, leaderRevision int64, since Instant, abandoned int) Freeze {
	return Freeze{
		Recorded: true, Epoch: epoch, LeaderRevision: leaderRevision, VoteSent: true, RestoreOff: true, Since: since,
		Abandoned: abandoned,
	}
}

// Record notes that this member no longer follows the holder of a leader key. A retry against the same key continues
// the same freeze.
func (f *Freeze) Record(epoch uint64, leaderRevision int64, now Instant) {
	next := Freeze{
		Recorded: true, Epoch: epoch, LeaderRevision: leaderRevision, RestoreOff: true, Since: now,
		Abandoned: f.Abandoned, LastThaw: f.LastThaw, Votes: f.Votes,
	}
	if f.Recorded && f.LeaderRevision == leaderRevision {
		next.Since, next.VoteSent = f.Since, f.VoteSent
	}
	*f = next
}

// SendVote notes that a vote may be in flight from now on. It returns false unless the server is currently frozen
// exactly as the vote states.
func (f *Freeze) SendVote(vote Vote) bool {
	proven := f.Recorded && f.Proven
	sameLeader := f.Epoch == vote.Epoch && f.LeaderRevision == vote.LeaderRevision
	samePosition := f.LSN == vote.LSN && f.Timeline == vote.Timeline
	if !proven || !sameLeader || !samePosition {
		return false
	}
	f.VoteSent = true
	f.Votes++
	return true
}

// VotesEnded notes that none of the votes sent up to the given value of Votes can still arrive. A newer vote may be in
// flight.
func (f *Freeze) VotesEnded(votes uint64) {
	if f.Votes == votes {
		f.VoteSent = false
	}
}

// Thaw ends an abandoned freeze and reports whether it did. It refuses while a vote may still arrive.
func (f *Freeze) Thaw(now Instant) bool {
	if !f.Recorded || f.VoteSent {
		return false
	}
	*f = Freeze{Abandoned: f.Abandoned + 1, LastThaw: now, Votes: f.Votes}
	return true
}

// Release notes that the server follows or holds a leader key other than the one that it froze against. The record
// remains until archive recovery may be enabled again.
func (f *Freeze) Release(leaderRevision int64) {
	if f.Recorded && f.LeaderRevision != leaderRevision {
		*f = Freeze{RestoreOff: true, Votes: f.Votes}
	}
}

// MayRestore reports whether a member whose freeze has ended may use the archive again: it leads, or it streams from
// the new leader on that leader's timeline. Until then the archive may contain WAL from the old leader beyond the point
// of divergence (docs/development/proofs.md, hazard 17).
func MayRestore(v *View) bool { return LeadsRunning(v) || v.streamsLeaderTimeline() }

// streamsLeaderTimeline reports whether the leader is a primary and this standby streams on its timeline.
func (v *View) streamsLeaderTimeline() bool {
	leader := v.Store.Cluster.member(v.Store.Cluster.Leader.Name)
	timelineKnown := leader != nil && leader.Role == "primary" && leader.Timeline != 0
	return timelineKnown && v.Local.Streaming && v.Local.Timeline == leader.Timeline
}

// LeadsRunning reports whether this member holds the leader lease and its server is running as the primary.
func LeadsRunning(v *View) bool {
	return v.LeaderLease.Held() && v.Local.Server == ServerRunning && v.Local.Role == pgstate.RolePrimary
}

// In a synchronous cluster, lease expiry is not sufficient to elect a leader: knowing that the old leader is fenced
// does not show which member has its acknowledged commits. A vacant key is acquired by quorum failover, or by a member
// that is known to have all of them.

// localDataLedLast reports whether this member was the last leader, with the same data ID and no known loss of WAL. It
// has every acknowledged commit unless compareWithVoters shows otherwise. If Patroni wrote the sync key last, only the
// member name can be compared.
func localDataLedLast(v *View) bool {
	s := v.Store.Cluster.Sync
	if s.Leader != v.Self.Name || lostOwnWAL(v) != "" {
		return false
	}
	if s.QuorumConfig == nil {
		return true
	}
	_, current := v.VotingQuorumConfig()
	sameData := v.Local.DataID != "" && s.QuorumConfig.LeaderData == v.Local.DataID
	return (current || v.Store.Vacancy.Replaced) && sameData
}

// holdsFinalCheckpoint reports whether the last leader shut down cleanly and this member, one of its synchronous
// standbys, has all of its WAL.
func holdsFinalCheckpoint(v *View) bool {
	return holdsFinalWAL(v) && inSyncSet(v.Store.Cluster.Sync, v.Self.Name)
}

// holdsFinalWAL is like holdsFinalCheckpoint but ignores the member's name. It uses only the data and the release
// record.
func holdsFinalWAL(v *View) bool {
	c := &v.Store.Cluster
	r := c.Release
	releasedCleanly := released(c, v.Store.Vacancy) && !v.Store.Vacancy.Replaced && r.Checkpoint != 0
	sameTimeline := r.Timeline != 0 && r.Timeline == v.Local.Timeline
	return releasedCleanly && sameTimeline && v.Local.LSN >= r.Checkpoint
}

// cannotBeAhead reports whether a member with more WAL or a higher priority can be ignored, because it may not acquire
// the key on lease expiry while this member may.
func cannotBeAhead(v *View, p Probe) bool {
	s := v.Store.Cluster.Sync
	if !s.Active() {
		return false
	}
	onDeadBranch := v.Store.Cluster.LeaderEpoch.branchOf(p.Timeline) == branchDead && p.Timeline != 0
	hasEveryCommit := s.QuorumConfig != nil && localDataLedLast(v) && !v.Store.Vacancy.Replaced
	return !inSyncSet(s, p.Name) || onDeadBranch || hasEveryCommit
}

// expiryRefusal returns the reason why this member must not acquire the vacant key of a synchronous cluster without
// votes. It returns "" if it may, or if the cluster is asynchronous.
func expiryRefusal(v *View) string {
	if needsNoQuorum(v) {
		return ""
	}
	if why := votesNeeded(v); why != "" {
		return why
	}
	return tooFewResponses(v)
}

// needsNoQuorum reports whether this member may lead without comparing its WAL with a quorum of standbys: the cluster
// is asynchronous, an operator has accepted a loss, or the local data has every commit.
func needsNoQuorum(v *View) bool {
	if !v.Store.Cluster.Sync.Active() || manualFailover(v) {
		return true
	}
	return localDataLedLast(v) || holdsFinalCheckpoint(v) || onlyServer(v)
}

// votesNeeded returns the reason why this member cannot acquire the key on lease expiry regardless of the probe
// results, or "" if it possibly can.
func votesNeeded(v *View) string {
	s := v.Store.Cluster.Sync
	noVoting := s.QuorumConfig == nil || v.Policy.Sync.TimeOnly || v.Store.Vacancy.Replaced
	if noVoting || needsNoQuorum(v) {
		return ""
	}
	if s.Leader == v.Self.Name && s.QuorumConfig.LeaderData != v.Local.DataID {
		return "this member was the last leader, but its data directory was replaced since, for example by an older " +
			"snapshot, and may lack acknowledged commits"
	}
	return "the cluster is synchronous: the next leader needs a quorum of votes from the synchronous standbys, or " +
		"must be the last leader with its data intact"
}

// whatEndsVacancy describes what a member waits for that may not lead a synchronous cluster without votes.
func whatEndsVacancy(v *View) string {
	last := v.Store.Cluster.Sync.Leader
	if p, _ := v.Probes.Response(last); p.Responded || last == v.Self.Name {
		return "more running members, or a manual failover to the member with the most WAL"
	}
	return "more running members, the return of " + last + ", or a manual failover"
}

// tooFewResponses returns the reason why the probe responses do not prove that this member has every acknowledged
// commit, or "" if they do (rows H-027 and H-028).
func tooFewResponses(v *View) string {
	s := v.Store.Cluster.Sync
	if s.QuorumConfig == nil {
		if n := countNotAhead(v, append([]string{s.Leader}, s.Standbys...)); n < s.Quorum+1 {
			return fmt.Sprintf("the cluster is synchronous: only %d of the %d required members are known to have no "+
				"more WAL than this one", n, s.Quorum+1)
		}
		return ""
	}
	for _, set := range s.QuorumConfig.Sets {
		if n := countNotAhead(v, set.Names()); n < set.Quorum {
			return fmt.Sprintf("the cluster is synchronous: only %d of the %d required members are known to have no "+
				"more WAL than this one", n, set.Quorum)
		}
	}
	if len(s.QuorumConfig.Sets) == 0 {
		return "the cluster is synchronous, and only " + s.Leader + " may lead it"
	}
	return ""
}

// countNotAhead counts the names that are this member, or that responded as a standby with no more WAL. In a Patroni
// cluster, the response of a member that may not lead does not count (row H-024). If pgha manages the set, it does
// count, because that member may be the only one that acknowledges commits.
func countNotAhead(v *View, names []string) int {
	n := 0
	seen := make(map[string]bool)
	for _, name := range names {
		if seen[name] {
			continue
		}
		seen[name] = true
		if name == v.Self.Name {
			n++
			continue
		}
		p, ok := v.Probes.Response(name)
		behind := p.Timeline == 0 || p.Timeline < v.Local.Timeline ||
			p.Timeline == v.Local.Timeline && p.LSN <= v.Local.LSN
		dead := p.Timeline != 0 && v.Store.Cluster.LeaderEpoch.branchOf(p.Timeline) == branchDead
		hasPosition := p.Responded && p.Role != pgstate.RolePrimary && p.LSN != 0
		notAhead := hasPosition && !dead && behind
		counts := !p.NoFailover || v.Store.Cluster.Sync.QuorumConfig != nil
		if ok && counts && notAhead {
			n++
		}
	}
	return n
}

// acquireSync returns the sync key to write when this member acquires a vacant leader key, or nil to leave it
// unchanged.
func acquireSync(v *View) *SyncState {
	s := v.Store.Cluster.Sync
	winsByExpiry := v.Policy.Sync.TimeOnly && expiryRefusal(v) == "" && !manualFailover(v)
	switch {
	case !s.Active():
		return nil
	case s.QuorumConfig != nil && localDataLedLast(v):
		return nil
	case holdsFinalCheckpoint(v) || winsByExpiry:
		return inheritedSync(v, nil)
	}
	return leaderOnlySync(v)
}
