package election

import (
	"cmp"
	"slices"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// StrictPlaceholder is put in synchronous_standby_names when commits must wait but no standby is available. Patroni
// recognizes it too (row H-135).
const StrictPlaceholder = "__patroni_strict_sync_replica_placeholder__"

// Equal reports whether two sets have the same voters, data IDs and counts.
func (s VoterSet) Equal(o VoterSet) bool {
	return s.Wait == o.Wait && s.Quorum == o.Quorum && slices.Equal(s.Voters, o.Voters)
}

// Voter returns the voter with the given name.
func (s VoterSet) Voter(name string) (pgstate.Voter, bool) {
	for _, v := range s.Voters {
		if v.Name == name {
			return v, true
		}
	}
	return pgstate.Voter{}, false
}

// Names returns the sorted names of the voters.
func (s VoterSet) Names() []string {
	names := make([]string, len(s.Voters))
	for i, v := range s.Voters {
		names[i] = v.Name
	}
	return names
}

// settingOf returns the setting under which every acknowledged commit has reached Wait of the voters.
func settingOf(set VoterSet, anyOf bool) pgstate.SyncSetting {
	if set.Wait == 0 || len(set.Voters) == 0 {
		return pgstate.SyncSetting{}
	}
	return pgstate.SyncSetting{Any: anyOf, Wait: set.Wait, Names: set.Names()}
}

// has reports whether the member, with this data ID, is a voter in some set.
func (e QuorumConfig) has(name, data string) bool {
	for _, s := range e.Sets {
		if v, ok := s.Voter(name); ok && v.Data == data && data != "" {
			return true
		}
	}
	return false
}

// Satisfied reports whether the votes reach the quorum of every set. A vote counts in a set only if its data ID
// matches. It returns false if there are no sets.
func (e QuorumConfig) Satisfied(votes []Vote) bool {
	for _, s := range e.Sets {
		n := 0
		for _, vote := range votes {
			if v, ok := s.Voter(vote.Name); ok && v.Data == vote.Data {
				n++
			}
		}
		if n < s.Quorum {
			return false
		}
	}
	return len(e.Sets) > 0
}

// suffice reports whether the votes prove that a winner at this position has every acknowledged commit. The inherited
// sets stand for the commits before this epoch, so a winner that has all of those needs no quorum of them.
func (v *View) suffice(votes []Vote, winner Vote) bool {
	e, ok := v.votingQuorumConfig()
	if ok && v.Store.Cluster.LeaderEpoch.reachedBy(winner) {
		e.Sets = e.OwnSets()
	}
	return ok && e.Satisfied(votes)
}

// OwnSets returns the sets that commits wait for, without the inherited ones. Every quorum failover needs their quorums.
func (e QuorumConfig) OwnSets() []VoterSet {
	return slices.DeleteFunc(slices.Clone(e.Sets), func(s VoterSet) bool { return s.Wait == 0 })
}

// VotingQuorumConfig returns the quorum configuration whose votes may end the current leader epoch, if there is one. It
// must have been published by pgha for the holder of this epoch, and the current or last leader key must belong to this
// epoch. A Patroni member that led since would have left the epoch key unchanged.
func VotingQuorumConfig(v View) (QuorumConfig, bool) { return v.votingQuorumConfig() }

func (v *View) votingQuorumConfig() (QuorumConfig, bool) {
	c := &v.Store.Cluster
	e := c.Sync.QuorumConfig
	hasEpoch := c.LeaderEpoch.Epoch != 0 && c.LeaderEpoch.ModRevision != 0
	ofItsHolder := e != nil && c.Sync.Leader == c.LeaderEpoch.Holder && e.Epoch <= c.LeaderEpoch.Epoch
	if !hasEpoch || !ofItsHolder {
		return QuorumConfig{}, false
	}
	if c.Leader.Present {
		return *e, c.Leader.ModRevision == c.LeaderEpoch.ModRevision
	}
	vacancy := v.Store.Vacancy
	// A restored store may contain votes that were withdrawn long ago.
	return *e, !vacancy.Replaced && (vacancy.Revision == 0 || vacancy.Revision == c.LeaderEpoch.ModRevision)
}

// branch is the relation of a timeline to the history of the epoch's leader.
type branch uint8

// Branch kinds, in increasing order of usefulness.
const (
	// branchDead was created in an epoch that the current one did not build on.
	branchDead branch = iota
	// branchPast is older than the leader's parent timeline, and may or may not be an ancestor.
	branchPast
	// branchParent is the timeline that the leader is on until it is promoted.
	branchParent
	// branchOwn is the timeline of the epoch itself.
	branchOwn
)

// branchOf classifies a timeline. Timeline IDs do not order WAL on their own: a leader that failed before any standby
// followed it leaves a high ID that lacks commits acknowledged by its successor on an older timeline. Because each
// epoch reserves a higher ID than all earlier ones, such a timeline is between the current leader's parent timeline and
// its own.
func (r LeaderEpoch) branchOf(tl pgstate.Timeline) branch {
	switch {
	case tl >= r.NextTimeline:
		return branchOwn
	case tl == r.ParentTimeline:
		return branchParent
	case tl < r.ParentTimeline:
		return branchPast
	}
	return branchDead
}

// CountVotes returns the active votes against the current leader epoch, sorted by name. Each is from a frozen voter of
// the quorum configuration, with a matching data ID, that is not on a dead branch. The result is empty if a quorum
// failover is not allowed.
func CountVotes(v View) []Vote { return v.countVotes() }

func (v *View) countVotes() []Vote {
	e, ok := v.votingQuorumConfig()
	if !ok {
		return nil
	}
	var out []Vote
	for _, vote := range v.Store.Cluster.Votes {
		r := &v.Store.Cluster.LeaderEpoch
		damaged := vote.Name == r.Holder && r.lostPart(vote)
		if v.againstThisLeaderEpoch(vote) && e.has(vote.Name, vote.Data) && r.branchOf(vote.Timeline) != branchDead &&
			!damaged {
			out = append(out, vote)
		}
	}
	slices.SortFunc(out, func(a, b Vote) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

func (v *View) againstThisLeaderEpoch(vote Vote) bool {
	r := v.Store.Cluster.LeaderEpoch
	return vote.Active() && vote.Epoch == r.Epoch && vote.LeaderRevision == r.ModRevision
}

// compareVotes orders votes that are not on a dead branch by how many of the epoch's acknowledged commits they contain.
// A member on a newer timeline has passed the branch point, which was created by a leader that had all earlier
// acknowledged commits. Two branchPast votes may be misordered; such a vote counts but never wins.
func compareVotes(a, b Vote) int {
	if c := cmp.Compare(a.Timeline, b.Timeline); c != 0 {
		return c
	}
	return cmp.Compare(a.LSN, b.LSN)
}

// LostLeader returns the revision of the leader key whose holder this member has lost, or zero. A proven vacancy also
// counts. Peers receive the value in Probe.Lost.
func LostLeader(v View) int64 {
	if v.lost() {
		return v.Store.Cluster.LeaderEpoch.ModRevision
	}
	return 0
}

// lost reports whether the holder of the current epoch is unresponsive, unreachable or proven to have stopped
// leading.
func (v *View) lost() bool {
	c := &v.Store.Cluster
	if c.LeaderEpoch.ModRevision == 0 || c.Leader.Present && c.Leader.ModRevision != c.LeaderEpoch.ModRevision {
		return false
	}
	if !c.Leader.Present && vacancyProven(v) {
		return true
	}
	return v.heartbeatsLost() || UnreachableTimedOut(v)
}

// heartbeatsLost reports whether the holder of the current epoch has failed this member's heartbeats.
func (v *View) heartbeatsLost() bool {
	heartbeat := v.LeaderHeartbeat
	heartbeat.LastResponseAt = max(heartbeat.LastResponseAt, v.Store.SeenAt)
	timeout := v.Backoff.SilenceTimeout(v.Now, &v.Policy)
	return heartbeat.Revision == v.Store.Cluster.LeaderEpoch.ModRevision && heartbeat.Lost(v.Now, timeout)
}
