package election

import (
	"slices"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This file checks the invariants of the synchronous modes and of failsafe mode. Unlike the rules, it enumerates the
// standbys that may have acknowledged a commit and compares them with the possible quorums.

// bruteLimit is the maximum number of names for which all subsets of acknowledging standbys are enumerated.
const bruteLimit = 16

// quorumCanMiss reports whether a quorum of set can miss a commit acknowledged under s, that is, whether some choice of
// acknowledging standbys leaves a quorum of voters without the commit.
func quorumCanMiss(s pgstate.SyncSetting, set VoterSet) bool {
	if s.Wait <= 0 || len(s.Names) < s.Wait {
		return set.Quorum <= len(set.Voters) && s.Wait <= 0
	}
	names := s.Names
	if len(names) > bruteLimit {
		return quorumCanMissByCount(s, set)
	}
	for mask := range uint32(1) << len(names) {
		if countBits(mask) != s.Wait {
			continue
		}
		lacking := 0
		for _, voter := range set.Voters {
			i := slices.Index(names, voter.Name)
			if i < 0 || mask&(1<<i) == 0 {
				lacking++
			}
		}
		if lacking >= set.Quorum {
			return true
		}
	}
	return false
}

func countBits(mask uint32) int {
	n := 0
	for ; mask != 0; mask &= mask - 1 {
		n++
	}
	return n
}

// quorumCanMissByCount is the counting form of quorumCanMiss. In the worst case the non-voters acknowledge first.
func quorumCanMissByCount(s pgstate.SyncSetting, set VoterSet) bool {
	nonVoters := 0
	for _, name := range s.Names {
		if _, ok := set.Voter(name); !ok {
			nonVoters++
		}
	}
	return len(set.Voters)-max(0, s.Wait-nonVoters) >= set.Quorum
}

// openSets returns the sets whose quorums a failover needs under s. If there are none, no failover is allowed;
// Patroni's fields express that by listing no standby.
func openSets(s SyncState) []VoterSet {
	if s.QuorumConfig != nil {
		return s.QuorumConfig.Sets
	}
	if len(s.Standbys) == 0 {
		return nil
	}
	set := VoterSet{Quorum: min(s.Quorum+1, len(s.Standbys))}
	for _, name := range s.Standbys {
		set.Voters = append(set.Voters, pgstate.Voter{Name: name})
	}
	return []VoterSet{set}
}

// covered reports whether no failover that key allows can miss a commit acknowledged under s.
func covered(s pgstate.SyncSetting, key SyncState) bool {
	sets := openSets(key)
	if e := key.QuorumConfig; e != nil && len(e.OwnSets()) > 0 {
		sets = e.OwnSets() // a failover may do without the others
	}
	return len(sets) == 0 ||
		slices.ContainsFunc(sets, func(set VoterSet) bool { return !quorumCanMiss(s, without(set, key.Leader)) })
}

// without returns set without the leader, which does not vote against itself.
func without(set VoterSet, leader string) VoterSet {
	set.Voters = slices.DeleteFunc(slices.Clone(set.Voters), func(v pgstate.Voter) bool { return v.Name == leader })
	return set
}

func sameQuorum(a, b VoterSet) bool {
	return a.Quorum == b.Quorum && slices.Equal(a.Voters, b.Voters)
}

// includes reports whether every set in old is also in all.
func includes(old, all []VoterSet) bool {
	for _, s := range old {
		if !slices.ContainsFunc(all, func(o VoterSet) bool { return sameQuorum(s, o) }) {
			return false
		}
	}
	return true
}

// sameKey reports whether writing s leaves the key unchanged.
func sameKey(s, have SyncState) bool {
	old, next := openSets(have), openSets(s)
	samePatroniFields := s.Leader == have.Leader && s.Quorum == have.Quorum && slices.Equal(s.Standbys, have.Standbys)
	sameSets := (s.QuorumConfig == nil) == (have.QuorumConfig == nil) && includes(old, next) && includes(next, old)
	return samePatroniFields && sameSets
}

func writeSyncViolation(v *View, s SyncState) string {
	next, have := openSets(s), v.Store.Cluster.Sync
	switch {
	case v.LeaderLease.Revision == 0:
		return "refusing to write the sync key: this member is not the leader"
	case s.Leader != v.Self.Name:
		return "refusing to write the sync key: it names another member as the leader"
	case s.QuorumConfig != nil && s.QuorumConfig.LeaderData != v.Local.DataID:
		return "refusing to write the sync key: its data ID is not the leader's"
	case s.Waiver != "" && (s.Waiver != have.Waiver || s.Leader != have.Leader):
		return "refusing to write the sync key: a leader may not waive strict mode"
	case v.Store.SyncWrite.Sent && sameKey(s, have):
		return "" // rewrites the current value, regardless of its author
	case len(s.Standbys) > 0 &&
		(len(next) != 1 || !slices.Equal(s.Standbys, next[0].Names()) || s.Quorum != next[0].Quorum-1):
		return "refusing to write the sync key: Patroni's fields must describe the only published set"
	case len(next) == 0:
		return ""
	}
	now := v.Local.Sync
	own := have.Leader == v.Self.Name && (have.QuorumConfig == nil || have.QuorumConfig.LeaderData == v.Local.DataID)
	fewer := s.QuorumConfig == nil &&
		s.Quorum < have.Quorum // Patroni may require more votes than there are voters, which openSets treats as all voters
	before := openSets(have)
	keepsAllSets := len(before) > 0 && includes(before, next)
	if own && !fewer && keepsAllSets {
		return "" // only adds requirements
	}
	inEffect := now.Known && !now.Foreign && now.Applied
	if !inEffect || now.Barrier == 0 {
		return "refusing to publish a single set: its setting is not proven to be in effect"
	}
	for _, set := range next {
		if !quorumCanMiss(now.Setting, set) && !missesBarrier(v, set) {
			return ""
		}
	}
	return "refusing to publish a set whose quorums may miss an acknowledged commit"
}

// missesBarrier reports whether some quorum of set may lack commits acknowledged before the setting took effect.
func missesBarrier(v *View, set VoterSet) bool {
	lacking := 0
	for _, voter := range set.Voters {
		have := false
		for _, w := range v.Local.Walsenders {
			other := v.Local.Sync.DataIDs != nil && voter.Data != "" && !slices.Contains(v.Local.Sync.DataIDs, voter)
			isVoter := !other && w.Name == voter.Name
			pastBarrier := w.State == "streaming" && w.LSN >= v.Local.Sync.Barrier
			have = have || isVoter && pastBarrier
		}
		if !have {
			lacking++
		}
	}
	return lacking >= set.Quorum
}

// settingViolation checks that the setting is never weaker than the published configuration requires, and does not
// change while a write of the sync key is pending.
func settingViolation(v *View, s pgstate.SyncSetting) string {
	have := v.Store.Cluster.Sync
	writePending := v.Store.SyncWrite.Sent && v.Store.SyncWrite.Over == have.ModRevision && have.ModRevision != 0
	switch {
	case v.LeaderLease.Revision == 0 && v.Local.Role == pgstate.RoleStandby && s.Wait > 0:
		// The setting has no effect on a standby. It is checked again at promotion.
	case have.Active() && have.Leader != v.Self.Name:
		return "refusing to change synchronous_standby_names: the quorum configuration belongs to another leader"
	case have.Active() && !covered(s, have):
		return "refusing to change synchronous_standby_names: the published quorums could miss an acknowledged commit"
	case writePending && !s.Equal(v.Local.Sync.Setting):
		return "refusing to change synchronous_standby_names: a write of the sync key is still pending"
	case s.Wait == 0 && v.LeaderLease.Revision != 0 && v.Policy.Sync.Mode != SyncOff && v.Policy.Sync.Strict &&
		have.Waiver == "":
		return "refusing to clear synchronous_standby_names: strict mode is on and not waived"
	case slices.Contains(s.Names, "*"), slices.Contains(s.Names, v.Self.Name):
		return "refusing to change synchronous_standby_names: any standby, or the leader itself, could satisfy it"
	}
	return ""
}

func quorumFailoverViolation(v *View, t QuorumFailover) string {
	c := &v.Store.Cluster
	old := c.Sync.QuorumConfig
	switch {
	case v.LeaderLease.Revision != 0:
		return "refusing quorum failover: this member already has a leader lease"
	case v.Lease == 0:
		return "refusing quorum failover: this member has no lease"
	case t.Over != c.Leader.ModRevision:
		return "refusing quorum failover: it does not replace the current leader key"
	case old == nil || len(old.Sets) == 0 || c.Sync.Leader != c.LeaderEpoch.Holder:
		return "refusing quorum failover: no quorum configuration is published for this leader epoch"
	case v.Store.Vacancy.Replaced && !c.Leader.Present:
		return "refusing quorum failover: the votes are from a replaced store"
	case c.Leader.Present && c.Leader.ModRevision != c.LeaderEpoch.ModRevision:
		return "refusing quorum failover: another leader has succeeded this leader epoch"
	}
	// A winner either has a frozen server and a vote, or no leader that it could follow.
	f := v.Local.Freeze
	frozen := f.Recorded && f.LeaderRevision == c.LeaderEpoch.ModRevision
	end := Vote{Timeline: f.Timeline, LSN: f.LSN}
	voted := slices.ContainsFunc(t.Votes, func(o Vote) bool { return o.Name == v.Self.Name && o.Data == v.Local.DataID })
	if !frozen {
		end = Vote{Timeline: v.Local.Timeline, LSN: v.Local.LSN}
	}
	followsNone := v.standby() && !v.Local.Streaming && (!c.Leader.Present || c.Leader.Name == v.Self.Name)
	switch {
	case frozen && !f.Proven, !frozen && (voted || !followsNone):
		return "refusing quorum failover: this member is not frozen"
	case frozen && !voted:
		return "refusing quorum failover: this member's vote is missing"
	}
	if why := votesViolation(v, t.Votes, end); why != "" {
		return why
	}
	return quorumConfigViolation(v, t.Sync, t.LeaderEpoch.Epoch, t.Votes)
}

// votesViolation checks the votes of a winner whose WAL ends at end.
func votesViolation(v *View, votes []Vote, end Vote) string {
	for _, vote := range votes {
		if why := countedViolation(v, vote, end); why != "" {
			return why
		}
	}
	r, e := &v.Store.Cluster.LeaderEpoch, v.Store.Cluster.Sync.QuorumConfig
	if end.Timeline < r.ParentTimeline {
		return "refusing quorum failover: the local WAL ends before the leader's parent timeline"
	}
	pastStart := end.Timeline == r.NextTimeline || end.Timeline == r.ParentTimeline && end.LSN >= r.LSN
	for _, set := range e.Sets {
		if set.Wait == 0 && r.LSN != 0 && pastStart && len(e.OwnSets()) > 0 {
			continue
		}
		missing := set.Quorum
		for _, voter := range set.Voters {
			if slices.ContainsFunc(votes,
				func(o Vote) bool { return o.Name == voter.Name && o.Data == voter.Data && o.Data != "" }) {
				missing--
			}
		}
		if missing > 0 {
			return "refusing quorum failover: the votes do not reach the quorum of every published set"
		}
	}
	return ""
}

// countedViolation checks one vote that a quorum failover counts.
func countedViolation(v *View, vote, end Vote) string {
	c := &v.Store.Cluster
	stored, ok := c.Vote(vote.Name)
	switch {
	case !ok || stored != vote || vote.ModRevision == 0:
		return "refusing quorum failover: a counted vote is not in the store"
	case vote.Epoch != c.LeaderEpoch.Epoch || vote.LeaderRevision != c.LeaderEpoch.ModRevision ||
		vote.LeaderRevision == 0:
		return "refusing quorum failover: a counted vote is against another leader epoch"
	case vote.Timeline > end.Timeline || vote.Timeline == end.Timeline && vote.LSN > end.LSN:
		return "refusing quorum failover: a counted vote has more WAL than this member"
	case vote.Timeline > c.LeaderEpoch.ParentTimeline && vote.Timeline < c.LeaderEpoch.NextTimeline:
		return "refusing quorum failover: a counted vote is from an abandoned timeline"
	}
	return ""
}

// quorumConfigViolation checks the sync key that starts a leader epoch. Patroni's fields must list no standby. Any
// failover that the key allows must also require the old quorums, or enough of the same voters to include one whose
// vote covered all of the winner's WAL.
func quorumConfigViolation(v *View, s SyncState, epoch uint64, votes []Vote) string {
	next := openSets(s)
	switch {
	case s.Leader != v.Self.Name:
		return "refusing to start a leader epoch: the sync key names another leader"
	case len(s.Standbys) > 0 || s.Quorum != 0:
		return "refusing to start a leader epoch: the sync key lists standbys in Patroni's fields"
	case s.QuorumConfig != nil && (s.QuorumConfig.Epoch != epoch || s.QuorumConfig.LeaderData != v.Local.DataID):
		return "refusing to start a leader epoch: the quorum configuration belongs to another epoch or data ID"
	case len(next) == 0:
		return ""
	case slices.ContainsFunc(openSets(v.Store.Cluster.Sync),
		func(old VoterSet) bool { return !inheritedBy(next, old, v, votes) }):
		return "refusing to start a leader epoch: the quorum configuration drops the old quorums"
	case votes != nil && len(next) <= len(openSets(v.Store.Cluster.Sync)):
		return "refusing to start a leader epoch: it has no voter set of its own"
	}
	return ""
}

func inheritedBy(next []VoterSet, old VoterSet, v *View, votes []Vote) bool {
	whole := 0
	for _, voter := range old.Voters {
		if slices.ContainsFunc(votes, func(o Vote) bool {
			isVoter := o.Name == voter.Name && o.Data == voter.Data
			return isVoter && o.Timeline == v.Local.Freeze.Timeline && o.LSN >= v.Local.Freeze.LSN
		}) {
			whole++
		}
	}
	return slices.ContainsFunc(next, func(s VoterSet) bool {
		return slices.Equal(s.Voters, old.Voters) && (s.Quorum == old.Quorum || s.Quorum > len(old.Voters)-whole)
	})
}

// acquireSyncViolation checks that promises are kept and that lease expiry is not the only basis for leading a
// synchronous cluster.
func acquireSyncViolation(v *View, a AcquireLeader) string {
	c := &v.Store.Cluster
	s, rel := c.Sync, c.Release
	down := rel.LeaderRevision != 0 && rel.ModRevision > c.LeaderEpoch.ModRevision &&
		v.Store.Rollback.At == 0 // the leader that received the promise released its key
	if v.Fencer.PromiseUntil > v.Now && v.LeaderLease.Revision == 0 && !down {
		return "refusing to acquire the leader key: a failsafe promise is still in effect"
	}
	if a.Sync != nil && a.Sync.Waiver != "" && (a.Sync.Waiver != s.Waiver || s.Leader != v.Self.Name) {
		return "refusing to acquire the leader key: a leader may not waive strict mode"
	}
	// those have their own checks
	if s.Leader == "" || v.LeaderLease.Revision != 0 || a.Restore != nil || a.Revert != nil {
		return ""
	}
	ledLast := s.Leader == v.Self.Name &&
		(s.QuorumConfig == nil || s.QuorumConfig.LeaderData == v.Local.DataID && v.Local.DataID != "")
	releasedCleanly := rel.LeaderRevision != 0 && rel.Checkpoint != 0
	alone := v.Policy.Sync.Servers == 1 && len(c.Members) <= 1 && s.QuorumConfig != nil && len(openSets(s)) == 0
	switch {
	case ledLast:
	case alone && (s.Leader == v.Self.Name || s.QuorumConfig.LeaderData == v.Local.DataID):
	case c.Failover.Candidate == v.Self.Name && c.Failover.Leader == "":
	case releasedCleanly && v.Local.LSN >= rel.Checkpoint && rel.Timeline == v.Local.Timeline:
	case v.Policy.Pause && v.Local.Role == pgstate.RolePrimary:
	case s.QuorumConfig != nil && !v.Policy.Sync.TimeOnly && !v.Store.Vacancy.Replaced:
		return "refusing to acquire the leader key: lease expiry is not sufficient in a synchronous cluster"
	}
	if a.Sync == nil {
		if !ledLast {
			return "refusing to acquire the leader key: the quorum configuration belongs to another leader"
		}
		return ""
	}
	return quorumConfigViolation(v, *a.Sync, a.LeaderEpoch.Epoch, nil)
}

// boundViolation checks that a member never follows the leader that its vote or freeze is against.
func boundViolation(v *View) string {
	c, f := &v.Store.Cluster, v.Local.Freeze
	if !c.Leader.Present {
		return ""
	}
	if f.Recorded && f.LeaderRevision == c.Leader.ModRevision {
		return "refusing to follow the leader: this member is frozen against it"
	}
	vote, _ := c.Vote(v.Self.Name)
	if vote.LeaderRevision != 0 &&
		(vote.LeaderRevision == c.Leader.ModRevision || vote.LeaderRevision == c.LeaderEpoch.ModRevision) ||
		f.Recorded && f.VoteSent && f.LeaderRevision >= c.LeaderEpoch.ModRevision {
		return "refusing to follow the leader: this member's vote against the current epoch is active or in flight"
	}
	return ""
}

func voteViolation(v *View, vote Vote) string {
	f, r := v.Local.Freeze, v.Store.Cluster.LeaderEpoch
	frozenForEpoch := f.LeaderRevision == r.ModRevision && f.Epoch == r.Epoch
	voteForEpoch := vote.LeaderRevision == r.ModRevision && vote.Epoch == r.Epoch
	switch {
	case !f.Recorded || !f.Proven:
		return "refusing to vote: the server is not proven frozen"
	case !frozenForEpoch || !voteForEpoch:
		return "refusing to vote: the vote or the freeze is for another leader epoch"
	case vote.Timeline != f.Timeline || vote.LSN != f.LSN || vote.LSN == 0:
		return "refusing to vote: the position is not the end of the frozen WAL"
	case vote.Name != v.Self.Name || vote.Data != v.Local.DataID || vote.Data == "":
		return "refusing to vote: the name or data ID is not this member's"
	case v.Local.Server != ServerRunning || v.Local.Role != pgstate.RoleStandby:
		return "refusing to vote: the server is not a running standby"
	}
	return ""
}

func thawViolation(v *View) string {
	vote, _ := v.Store.Cluster.Vote(v.Self.Name)
	if v.Local.Freeze.VoteSent ||
		vote.LeaderRevision != 0 && vote.LeaderRevision >= v.Store.Cluster.LeaderEpoch.ModRevision {
		return "refusing to thaw: this member's vote is active or in flight"
	}
	if l := v.Store.Cluster.Leader; !l.Present {
		return "refusing to thaw: there is no leader"
	}
	return ""
}

func withdrawViolation(v *View, w WithdrawVote) string {
	c := &v.Store.Cluster
	vote, _ := c.Vote(v.Self.Name)
	against := vote.LeaderRevision
	if v.Local.Freeze.Recorded {
		against = max(against, v.Local.Freeze.LeaderRevision)
	}
	// it follows no upstream in either case
	free := v.LeaderLease.Revision != 0 || v.Stopping && v.Local.Server == ServerDown
	mayStillCount := against >= c.LeaderEpoch.ModRevision && (!c.Leader.Present || c.Leader.ModRevision == against)
	if w.LeaderRevision == 0 && !free && mayStillCount {
		return "refusing to withdraw the vote without checking that its leader still leads"
	}
	return ""
}

func promoteViolation(v *View, s pgstate.SyncSetting) string {
	have, leaderEpoch := v.Store.Cluster.Sync, v.Store.Cluster.LeaderEpoch
	if v.Local.Server == ServerRunning && leaderEpoch.Holder == v.Self.Name &&
		leaderEpoch.ModRevision == v.LeaderLease.Revision && leaderEpoch.NextTimeline <= v.Local.Timeline &&
		v.Local.Timeline > 0 {
		return "refusing to promote: the new timeline is not reserved"
	}
	leaseNotRead := v.Store.Cluster.Revision < v.LeaderLease.Revision
	synchronous := v.Policy.Sync.Mode != SyncOff || have.Active()
	inRecovery := v.Local.Server == ServerRunning && v.Local.Role == pgstate.RoleStandby
	if leaseNotRead && synchronous && inRecovery {
		return "refusing to promote: the quorum configuration of this leader lease has not been read yet"
	}
	if have.Leader == v.Self.Name && !covered(s, have) {
		return "refusing to promote: with this synchronous_standby_names the published quorums could miss an " +
			"acknowledged commit"
	}
	return ""
}

func handOverSyncViolation(v *View, h HandOver) string {
	if h.OfferRevision == 0 || !v.Store.Cluster.Sync.Active() {
		return ""
	}
	switch {
	case h.Sync == nil:
		return "refusing to hand over: the quorum configuration would remain the old leader's"
	case h.Sync.Leader != h.Candidate || len(h.Sync.Standbys) > 0 || h.Sync.Quorum != 0:
		return "refusing to hand over: the sync key is not the candidate's"
	}
	sets := openSets(*h.Sync)
	whole := func(s VoterSet) bool { // every voter of s has all commits
		return !slices.ContainsFunc(s.Voters,
			func(o pgstate.Voter) bool { return o.Name != v.Self.Name && o.Name != h.Candidate })
	}
	if len(sets) > 0 && !slices.ContainsFunc(sets, whole) {
		return "refusing to hand over: the new quorums may miss an acknowledged commit"
	}
	return ""
}
