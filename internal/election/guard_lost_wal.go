package election

import (
	"slices"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This file checks that a server whose WAL may be damaged does not override the other copies (hazard 30).

// lostWALViolation checks one action.
func lostWALViolation(v *View, a Action) string {
	c := &v.Store.Cluster
	e := c.Sync.QuorumConfig
	led := e != nil && c.Sync.Leader == v.Self.Name && e.LeaderData == v.Local.DataID && len(e.Sets) > 0
	switch a := a.(type) {
	case StartPrimary:
		planned := v.Results.Of(JobEndUpgrade).At != 0
		if led && v.Local.CleanShutdown == pgstate.No && !v.Policy.Sync.TimeOnly && !planned {
			return "refusing to start the primary: its WAL was not compared with that of its voters after a crash"
		}
	case AcquireLeader:
		accepted := a.Restore != nil || a.Revert != nil || c.Failover.Candidate == v.Self.Name && c.Failover.Leader == ""
		if led && !accepted && voterHasLostWAL(v) {
			return "refusing to acquire the leader key: a voter has WAL that this member wrote and has lost"
		}
	case QuorumFailover:
		return restartedVotesViolation(v, a)
	case Rewind, Clone:
		_, requested := v.command(CommandReinit)
		r := &c.LeaderEpoch
		unchecked := r.Unchecked != 0 && r.Unchecked == v.Local.Timeline && r.Holder != v.Self.Name
		if unchecked && v.Local.Data == DataCluster && v.Local.LostBytes > 0 && cannotFollow(v.diverged()) &&
			!requested && !c.Outdates(v.Local.SystemID) {
			return "refusing to overwrite data: it has WAL that a quorum may have confirmed"
		}
	default: // the other actions neither choose a history nor discard WAL
	}
	return ""
}

// voterHasLostWAL reports whether a vote of the newest set is beyond this standby on the timeline of the last epoch.
func voterHasLostWAL(v *View) bool {
	c := &v.Store.Cluster
	set := lastWaiting(c.Sync.QuorumConfig.Sets)
	_, current := v.votingQuorumConfig()
	return current && v.standby() && !v.Policy.StandbyCluster && slices.ContainsFunc(c.Votes, func(o Vote) bool {
		_, voter := set.Voter(o.Name)
		more := o.Timeline > v.Local.Timeline || o.Timeline == v.Local.Timeline && o.LSN > v.Local.LSN
		ownWAL := o.Timeline == c.LeaderEpoch.NextTimeline && endsRecord(o.LSN)
		return voter && o.LeaderRevision == c.LeaderEpoch.ModRevision && more && ownWAL
	})
}

// restartedVotesViolation checks that restarted voters alone do not decide while the last leader may still return.
func restartedVotesViolation(v *View, t QuorumFailover) string {
	c := &v.Store.Cluster
	last, r := c.LeaderEpoch.Holder, &t.LeaderEpoch
	notAhead := func(tl pgstate.Timeline, lsn pgstate.LSN) bool {
		return lsn != 0 && (tl < r.ParentTimeline || tl == r.ParentTimeline && lsn <= r.LSN)
	}
	p, _ := v.Probes.Response(last)
	vote, _ := c.Vote(last)
	compared := last == v.Self.Name || notAhead(p.Timeline, p.LSN) || notAhead(vote.Timeline, vote.LSN)
	if c.Sync.QuorumConfig == nil || compared || holdsFinalWAL(v) || waitedForLastLeader(v) >= v.Policy.TTL {
		return ""
	}
	set := lastWaiting(c.Sync.QuorumConfig.Sets)
	intact := 0
	for _, vote := range t.Votes {
		if _, voter := set.Voter(vote.Name); voter && !vote.Restarted {
			intact++
		}
	}
	if intact < set.Quorum {
		return "refusing quorum failover: it relies on a restarted voter, and the last leader's WAL is unknown"
	}
	return ""
}
