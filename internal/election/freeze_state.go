package election

import "github.com/pgha/pgha/internal/base/pgstate"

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
// of divergence (docs/concepts/safety.md, hazard 17).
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
