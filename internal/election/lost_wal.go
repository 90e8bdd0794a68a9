package election

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// Recovery ends at the first WAL record that it cannot read, so a server that restarts with damaged WAL looks like one
// that never had the rest. Its position therefore counts only together with that of another copy of each commit
// (docs/development/proofs.md, hazard 30).

// walPageMin is the smallest WAL page size that PostgreSQL can be built with.
const walPageMin = 1024

// endsRecord reports whether a flushed or received position is certainly the end of a WAL record. PostgreSQL flushes
// and sends part of a record only in whole pages, and an intact server loses that part when it restarts.
func endsRecord(lsn pgstate.LSN) bool { return lsn%walPageMin != 0 }

// ownPosition returns the end of the local WAL in the form that compareVotes takes.
func (v *View) ownPosition() Vote {
	return Vote{Name: v.Self.Name, Timeline: v.Local.Timeline, LSN: v.Local.LSN}
}

// shownPosition returns the end of a member's WAL according to its vote, or to its response as a running standby.
func (v *View) shownPosition(name string) (Vote, bool) {
	if vote, ok := v.Store.Cluster.Vote(name); ok && v.againstThisLeaderEpoch(vote) {
		return vote, true
	}
	p, _ := v.Probes.Response(name)
	known := p.Responded && p.Role == pgstate.RoleStandby && p.Timeline != 0 && p.LSN != 0
	// While a round of probes runs, the responses are those of the previous one.
	recent := !probing(v) && v.Probes.StartedAt >= max(v.Local.Since, v.Local.Freeze.Since, v.Store.Vacancy.Since)
	return Vote{Name: name, Timeline: p.Timeline, LSN: p.LSN}, known && recent
}

// lostPart reports whether the epoch's holder, whose WAL ends at this position, had more when it was elected.
func (r LeaderEpoch) lostPart(at Vote) bool {
	return at.Timeline <= r.ParentTimeline && at.LSN < r.LSN && endsRecord(r.LSN)
}

// reachedBy reports whether WAL that ends at this position has every commit of the earlier epochs.
func (r LeaderEpoch) reachedBy(at Vote) bool {
	return r.LSN != 0 && (at.Timeline == r.NextTimeline || at.Timeline == r.ParentTimeline && at.LSN >= r.LSN)
}

// lostOwnWAL returns the evidence in the store that this member, the last leader of a synchronous cluster, has less WAL
// than it once had. It returns "" if there is none.
func lostOwnWAL(v *View) string {
	c := &v.Store.Cluster
	ledLast := c.Sync.Leader == v.Self.Name && v.standby() && v.Local.LSN != 0
	current := c.LeaderEpoch.Holder == v.Self.Name && !v.Store.Vacancy.Replaced && v.Store.Rollback.At == 0
	recorded := current && c.Sync.QuorumConfig != nil && !v.Policy.StandbyCluster
	published := c.Status.ModRevision > c.LeaderEpoch.ModRevision && endsRecord(c.Status.Optime)
	var had pgstate.LSN
	switch {
	case !ledLast:
		return ""
	case released(c, v.Store.Vacancy) && lacksReleased(v):
		had = c.Release.Checkpoint
	case recorded && published && v.Local.LSN < c.Status.Optime:
		had = c.Status.Optime
	case recorded && v.confirmed().exceeds(v.ownPosition()):
		had = v.confirmed().LSN
	case recorded && c.LeaderEpoch.lostPart(v.ownPosition()):
		had = c.LeaderEpoch.LSN
	default:
		return ""
	}
	return fmt.Sprintf("its WAL ends at %s, but reached %s when it was the leader: the WAL is damaged, or the disk "+
		"was reverted to an older snapshot", v.Local.LSN, had)
}

// hasVoters reports whether this member has published a set of standbys that can elect its successor, or may just have.
// Voters that an operator has waived count too, because they have confirmed the earlier commits.
func hasVoters(v *View) bool {
	sets, mine := v.published()
	return mine && (len(sets) > 0 || v.syncUnsettled() || v.waiver() == WaiverRequest) && !v.Policy.Sync.TimeOnly
}

// MayRecoverInPlace reports whether this leader may start its server as the primary after an unclean shutdown.
func MayRecoverInPlace(v *View) bool { return !hasVoters(v) || v.Policy.Pause }

// inherits reports whether e still has a set of an earlier leader epoch.
func (e QuorumConfig) inherits() bool {
	return slices.ContainsFunc(e.Sets, func(s VoterSet) bool { return s.Wait == 0 })
}

// wroteTimeline reports whether all WAL of a timeline, on any member, came from the last leader. That is true of the
// parent timeline if the leader was its primary already, in which case it has inherited no set.
func wroteTimeline(c *Cluster, tl pgstate.Timeline) bool {
	e := c.Sync.QuorumConfig
	return tl == c.LeaderEpoch.NextTimeline || tl == c.LeaderEpoch.ParentTimeline && e != nil && !e.inherits()
}

// mustCompareWithVoters reports whether this leader's server has been, or is about to be, through crash recovery. Only
// an election compares the result with the WAL of the voters.
func mustCompareWithVoters(v *View) bool {
	if !v.leads() || !hasVoters(v) {
		return false
	}
	c := &v.Store.Cluster
	r := &c.LeaderEpoch // a rewrite of the key moves its ModRevision
	published := c.Status.ModRevision > r.ModRevision || r.StatusRevision != 0 && c.Status.ModRevision > r.StatusRevision
	wasPrimary := published && !c.Sync.QuorumConfig.inherits()
	// The observed position of a standby that was streaming may be older than its election.
	lost := v.Local.Restarted && lostOwnWAL(v) != ""
	recovered := v.toBePromoted() && !v.Fencer.Promoted && !v.snapshotOld() && (wasPrimary || lost)
	return recovered || v.crashed() && v.Local.CleanShutdown != pgstate.Yes
}

// compareWithVoters compares the WAL of a last leader that has restarted with that of its voters. ahead is a voter with
// WAL that this member has lost. missing lists the voters whose positions are needed to rule that out.
func compareWithVoters(v *View) (ahead string, missing []string) {
	c := &v.Store.Cluster
	e, current := v.VotingQuorumConfig()
	exempt := manualFailover(v) || holdsFinalWAL(v) || v.Policy.StandbyCluster
	if !current || !v.standby() || !localDataLedLast(v) || exempt {
		return "", nil
	}
	// Below the start of its epoch it has lost at least an incomplete record, and the inherited sets matter too.
	belowStart := !c.LeaderEpoch.reachedBy(v.ownPosition()) && v.Local.LSN < c.LeaderEpoch.LSN
	for _, set := range e.Sets {
		if set.Wait == 0 && !belowStart {
			continue
		}
		var unknown []string
		for _, name := range set.Names() {
			at, shown := v.shownPosition(name)
			hadMore := wroteTimeline(c, at.Timeline) || belowStart && at.Timeline == c.LeaderEpoch.ParentTimeline
			more := shown && hadMore && compareVotes(at, v.ownPosition()) > 0
			if more && endsRecord(at.LSN) {
				return name, nil
			}
			if more || !shown && name != v.Self.Name {
				unknown = append(unknown, name)
			}
		}
		if len(set.Voters)-len(unknown) < set.Quorum {
			missing = append(missing, unknown...)
		}
	}
	slices.Sort(missing)
	return "", slices.Compact(missing)
}

// positionTimeout returns how long to wait for the WAL positions of these members: one ttl, or as long as a primary may
// take to start while one of them reports that it is recovering WAL which the local server may lack.
func (v *View) positionTimeout(names ...string) time.Duration {
	for _, name := range names {
		p, _ := v.Probes.Response(name)
		if p.Pending.Expected && (p.Pending.LSN == 0 || p.Pending.LSN > v.Local.LSN) {
			return max(v.Policy.TTL, v.Policy.PrimaryStartTimeout)
		}
	}
	return v.Policy.TTL
}

// awaitedVoters returns the voters that the last leader still waits for before it leads again, and for how long.
func awaitedVoters(v *View) (names string, left time.Duration) {
	_, missing := compareWithVoters(v)
	since := v.Local.Since
	registered := func(name string) bool { return v.Store.Cluster.member(name) != nil }
	// If it has not led since its boot, the wait for absent voters has run during its crash recovery.
	if v.Fencer.Revision == 0 && !slices.ContainsFunc(missing, registered) {
		since = min(since, v.Store.SeenAt)
	}
	left = max(since, v.Store.FailingAt) + v.positionTimeout(missing...) - v.Now
	if left <= 0 {
		return "", 0
	}
	return strings.Join(missing, ", "), left
}

// reliesOnRestarted reports whether the votes suffice for a winner at this position only with those of restarted
// standbys.
func (v *View) reliesOnRestarted(votes []Vote, winner Vote) bool {
	restarted := func(vote Vote) bool { return vote.Restarted }
	return slices.ContainsFunc(votes, restarted) &&
		!v.suffice(slices.DeleteFunc(slices.Clone(votes), restarted), winner)
}

// awaitsLastLeader reports whether a winner at this position must first compare its WAL with the last leader's. That is
// the only other copy of the commits that a restarted voter may have lost. If the workload crashes every primary, the
// comparison also spares a rewind, which the next crash would interrupt.
func (v *View) awaitsLastLeader(votes []Vote, winner Vote) bool {
	needed := v.reliesOnRestarted(votes, winner) || workloadCrashes(v)
	return needed && v.lastLeaderMayBeAhead(winner) &&
		waitedForLastLeader(v) < v.positionTimeout(v.Store.Cluster.LeaderEpoch.Holder)
}

// lastLeaderMayBeAhead reports whether the last leader is another member, and has not shown that its WAL ends at or
// before this position.
func (v *View) lastLeaderMayBeAhead(winner Vote) bool {
	last := v.Store.Cluster.LeaderEpoch.Holder
	at, shown := v.shownPosition(last)
	return last != v.Self.Name && !holdsFinalWAL(v) && (!shown || compareVotes(at, winner) > 0)
}

// waitedForLastLeader returns for how long the last leader has had the chance to show its WAL. For one that is
// absent, that includes the time in which the voters started, replayed and froze. It begins again when the store or
// another agent returns, because the last leader's host may have booted at the same moment.
func waitedForLastLeader(v *View) time.Duration {
	c, lostAt := &v.Store.Cluster, v.Now
	switch h := v.LeaderHeartbeat; {
	case c.member(c.LeaderEpoch.Holder) != nil:
	case h.Revision != 0 && h.Revision == c.LeaderEpoch.ModRevision:
		lostAt = h.LastResponseAt
	case v.Store.Vacancy.Since != 0:
		lostAt = v.Store.Vacancy.Since
	}
	return max(sinceLastVote(v), v.Now-max(lostAt, v.Store.ArrivedAt, v.Store.FailingAt))
}

// comparisonTime returns the time by which awaitsLastLeader can delay the voters. Their other timeouts begin after it.
func comparisonTime(v *View) time.Duration {
	if slices.ContainsFunc(v.CountVotes(), func(vote Vote) bool { return vote.Restarted }) {
		return v.Policy.TTL
	}
	return 0
}

// waitForLastLeader returns the plan of a member for which awaitsLastLeader is true.
func waitForLastLeader(v *View) Plan {
	last := v.Store.Cluster.LeaderEpoch.Holder
	left := v.positionTimeout(last) - waitedForLastLeader(v)
	why := "a voter has restarted since it last replicated, and the last leader " + last +
		" may have commits that its WAL has lost"
	if workloadCrashes(v) {
		why = "several members have crashed repeatedly as the primary, so a failover from " + last + " would not help"
	}
	return problem(why, "the return of "+last+", or "+ago(left)+" of waiting", probeAgain(v)...).wake(freezeWake)
}

// votesForBetterCopy returns the votes with which this member wins although it has not voted itself, or nil. It has
// more WAL than each voter, and they cannot rule out that an acknowledged commit is in that WAL.
func votesForBetterCopy(v *View) []Vote {
	c := &v.Store.Cluster
	idle := v.standby() && !v.Local.Streaming && !v.frozen() && !v.LeaderLease.Held()
	disabled := v.Policy.Pause || v.Policy.Sync.TimeOnly || v.Policy.StandbyCluster
	if !idle || disabled || c.Leader.Present && c.Leader.Name != v.Self.Name {
		return nil
	}
	votes, own := v.CountVotes(), v.ownPosition()
	notBehind := func(vote Vote) bool { return compareVotes(vote, own) >= 0 }
	if len(votes) == 0 || slices.ContainsFunc(votes, notBehind) || !v.suffice(votes, own) {
		return nil
	}
	best := slices.MaxFunc(votes, compareVotes)
	votersWin := v.suffice(votes, best)
	ledLast := localDataLedLast(v) && c.LeaderEpoch.branchOf(own.Timeline) >= branchParent
	complete := c.LeaderEpoch.branchOf(own.Timeline) == branchParent && !v.mayVote()
	needed := ledLast && v.reliesOnRestarted(votes, best) || (ledLast || complete) && !votersWin
	if !needed || cannotLead(v) != "" || unhealthy(v) != "" || excludedByRestore(v) != "" {
		return nil
	}
	return votes
}

// uncheckedTimeline returns LeaderEpoch.Unchecked for an epoch that this member starts.
func uncheckedTimeline(v *View, prev LeaderEpoch) pgstate.Timeline {
	tl := v.Local.Timeline
	if v.frozen() {
		tl = max(tl, v.Local.Freeze.Timeline)
	}
	_, missing := compareWithVoters(v)
	waived := v.waiver() == WaiverRequest && v.standby() && !holdsFinalWAL(v) && !manualFailover(v)
	if (len(missing) > 0 || waived) && wroteTimeline(&v.Store.Cluster, tl) {
		return tl
	}
	if tl <= prev.Unchecked && prev.Holder != v.Self.Name || manualFailover(v) || v.restored() {
		return 0 // the votes, or an operator, have decided how much of that timeline remains
	}
	return prev.Unchecked
}

// holdsLostWAL reports whether this member has diverged because a leader lost WAL that it had already sent.
func holdsLostWAL(v *View) bool {
	r, l := &v.Store.Cluster.LeaderEpoch, &v.Local
	onUnchecked := r.Unchecked != 0 && l.Timeline == r.Unchecked && r.Holder != v.Self.Name
	return onUnchecked && l.Data == DataCluster && l.LostBytes > 0 && cannotFollow(v.diverged())
}

// keepLostWAL returns the plan of a member for which holdsLostWAL is true. Its server must not serve outdated reads.
func keepLostWAL(v *View) Plan {
	why := "this member has WAL that the leader lost in a crash, and it may contain acknowledged commits: " +
		v.Local.DivergenceDetail
	change := "export those rows from a copy of its data directory, and then run pghactl reinit " + v.Self.Name
	switch {
	case v.down():
		return problem(why, change)
	case v.retryIn(JobStop) > 0:
		return waitFor(v, JobStop, "stopping PostgreSQL")
	}
	return problem(why, change, StopServer{Fast: true})
}
