package election

import (
	"fmt"

	"github.com/pgha/pgha/internal/base/pgstate"
)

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
	_, current := v.votingQuorumConfig()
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
	return localDataLedLast(v) || holdsFinalCheckpoint(v)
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
