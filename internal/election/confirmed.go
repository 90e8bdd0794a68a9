package election

import (
	"fmt"
	"slices"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// A voter whose disk was reverted votes like one that never had the later commits. The leader therefore publishes how
// far its standbys have confirmed its WAL, and an election must reach that position (docs/development/proofs.md,
// hazard 30).

// Confirmed is a WAL position that enough synchronous standbys have flushed for a commit to be acknowledged. It applies
// only to its leader epoch. The zero value means unknown.
type Confirmed struct {
	Epoch    uint64
	Timeline pgstate.Timeline
	LSN      pgstate.LSN
}

// exceeds reports whether WAL that ends at this position lacks confirmed WAL.
func (c Confirmed) exceeds(at Vote) bool {
	return compareVotes(at, Vote{Timeline: c.Timeline, LSN: c.LSN}) < 0
}

// confirmed returns the position that the holder of the current epoch has published, or the zero value.
func (v *View) confirmed() Confirmed {
	c := &v.Store.Cluster
	if _, current := v.VotingQuorumConfig(); !current || c.Status.Confirmed.Epoch != c.LeaderEpoch.Epoch {
		return Confirmed{}
	}
	return c.Status.Confirmed
}

// confirmedToPublish returns the leader's Status.Confirmed. It advances only while a single set is published: every
// quorum of that set, and of any that replaces it, then includes an intact voter with that position.
func confirmedToPublish(v *View) Confirmed {
	last := v.Store.Cluster.Status.Confirmed
	if last.Epoch != v.Store.Cluster.LeaderEpoch.Epoch {
		last = Confirmed{}
	}
	sets, mine := v.published()
	if !mine || len(sets) != 1 || sets[0].Wait == 0 || !v.leadsRunning() || v.snapshotOld() {
		return last
	}
	var ends []pgstate.LSN
	for _, voter := range sets[0].Voters {
		// An intact standby loses a partly received record when it restarts.
		switch w, _ := walsender(v, voter.Name); {
		case endsRecord(w.LSN):
			ends = append(ends, w.LSN)
		case endsRecord(w.Replayed):
			ends = append(ends, min(w.LSN, w.Replayed))
		}
	}
	if len(ends) < sets[0].Wait {
		return last
	}
	slices.Sort(ends)
	end := ends[len(ends)-sets[0].Wait]
	if end <= last.LSN {
		return last
	}
	return Confirmed{Epoch: v.Store.Cluster.LeaderEpoch.Epoch, Timeline: v.Local.Timeline, LSN: end}
}

// statusStale reports whether the status key differs from what the leader would publish now.
func statusStale(v *View) bool {
	s := &v.Store.Cluster.Status
	return v.Local.LSN != s.Optime || v.Local.SlotsMoved || confirmedToPublish(v) != s.Confirmed
}

// lacksConfirmed returns the reason why this standby would lose acknowledged commits as the next leader, or "".
func lacksConfirmed(v *View) string {
	if !v.standby() || v.Store.Cluster.Leader.Present || !v.confirmed().exceeds(v.ownPosition()) {
		return ""
	}
	if why := votersLostConfirmed(v); why != "" {
		return why
	}
	return fmt.Sprintf("its WAL ends at %s, and commits were acknowledged up to %s", v.Local.LSN, v.confirmed().LSN)
}

// votersLostConfirmed describes the loss if the votes reach the quorum but none reaches the confirmed position, which
// is impossible with intact voters. It returns "" otherwise.
func votersLostConfirmed(v *View) string {
	e, _ := v.VotingQuorumConfig()
	votes, confirmed := v.CountVotes(), v.confirmed()
	if !e.Satisfied(votes) {
		return ""
	}
	best := slices.MaxFunc(votes, compareVotes)
	if !confirmed.exceeds(best) {
		return ""
	}
	return fmt.Sprintf("commits were acknowledged up to %s, but the WAL of the standbys ends at %s, on %s: the disk of "+
		"a standby was reverted to an older snapshot, or its WAL is damaged", confirmed.LSN, best.LSN, best.Name)
}

// unprovenTimeline returns LeaderEpoch.Unproven for the epoch that these votes start, with a winner at this position.
func unprovenTimeline(v *View, votes []Vote, winner Vote) pgstate.Timeline {
	r := &v.Store.Cluster.LeaderEpoch
	if v.reliesOnRestarted(votes, winner) && v.lastLeaderMayBeAhead(winner) {
		return r.NextTimeline
	}
	return r.Unproven
}

// mayHoldAcknowledged reports whether the diverged commits of this member were discarded by an election that could not
// prove them unconfirmed. pg_rewind would leave only their WAL, from which rows cannot be read.
func mayHoldAcknowledged(v *View) bool {
	unproven := v.Local.Timeline <= v.Store.Cluster.LeaderEpoch.Unproven || v.fromReplacedStore()
	return v.Local.DivergedCommits && unproven
}

// confirmedViolation checks that only an operator elects a member below the confirmed position, and that commits which
// may have been acknowledged are not rewound.
func confirmedViolation(v *View, a Action) string {
	c := &v.Store.Cluster
	var next LeaderEpoch
	switch a := a.(type) {
	case QuorumFailover:
		next = a.LeaderEpoch
	case AcquireLeader:
		forced := c.Failover.Candidate == v.Self.Name && c.Failover.Leader == ""
		if forced || a.Restore != nil || a.Revert != nil || !v.standby() || v.LeaderLease.Revision != 0 {
			return ""
		}
		next = a.LeaderEpoch
	case Rewind:
		unproven := v.Local.Timeline <= c.LeaderEpoch.Unproven || v.fromReplacedStore()
		if v.Local.DivergedCommits && unproven && a.Source == c.Leader.Name {
			return "refusing to rewind: the diverged commits may have been acknowledged"
		}
		return ""
	default:
		return ""
	}
	floor := v.confirmed()
	if next.ParentTimeline < floor.Timeline || next.ParentTimeline == floor.Timeline && next.LSN < floor.LSN {
		return "refusing to acquire the leader key: the local WAL ends before the confirmed position"
	}
	return ""
}
