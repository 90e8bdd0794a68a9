package election

import (
	"fmt"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This file decides the steps of a point-in-time recovery (docs/development/proofs.md, "Point-in-time recovery"). One
// member leaves the cluster, is restored from a backup and pauses at the target. It becomes the leader only if an
// operator accepts the restore, which discards the commits after the target.

// RestorePhase is the progress of a restore.
type RestorePhase string

// Restore phases. The last three are final.
const (
	RestoreRequested RestorePhase = "requested" // no data has been changed yet
	RestoreRunning   RestorePhase = "restoring" // the member copies the backup and replays WAL
	RestoreReady     RestorePhase = "ready"     // the member is paused at the target
	RestoreAccepted  RestorePhase = "accepted"  // the member has acquired the leader key
	RestoreAbandoned RestorePhase = "abandoned"
	RestoreFailed    RestorePhase = "failed"
)

// Restore is the decoded pgha/restore key, which describes the current or last restore. The zero value means none.
type Restore struct {
	ID     int64
	Member string
	Phase  RestorePhase
	// InPlace is true if Member is the only member, so that the cluster has no leader during the restore.
	InPlace bool
	// Plan names the backup and the target. The rules do not interpret it.
	Plan string
	// ArchiveTimeline is the highest timeline in the WAL archive. The restored cluster continues above it.
	ArchiveTimeline pgstate.Timeline
	// Accept is an operator's consent to discard the commits after the target. It is valid only during the leader epoch
	// AcceptEpoch, so that a forgotten or rolled-back request cannot take effect after a later failover.
	Accept      bool
	AcceptEpoch uint64
	// Floor is the timeline on which the last accepted restore continued; later requests carry it over. Data on a lower
	// timeline may contain discarded commits.
	Floor pgstate.Timeline
	// LSN and LastCommit describe the position at which the member paused. Error is set in RestoreFailed.
	LSN         pgstate.LSN
	LastCommit  string
	Error       string
	ModRevision int64
}

// Active reports whether the restore has been requested and has not ended.
func (r *Restore) Active() bool {
	return r.Phase == RestoreRequested || r.Phase == RestoreRunning || r.Phase == RestoreReady
}

// AcceptPending reports whether an operator has accepted the current restore during the current leader epoch, and the
// restored member has not acquired the leader key yet.
func (c *Cluster) AcceptPending() bool {
	r := &c.Restore
	return r.Active() && r.Accept && r.AcceptEpoch == c.LeaderEpoch.Epoch
}

// LocalRestore is the durable record of a member whose data directory belongs to a restore. It is written before the
// data is changed, and keeps the member out of the cluster even if the store is lost. The zero value means no record.
type LocalRestore struct {
	ID int64
	// Reached is true once WAL replay has reached the target.
	Reached bool
	// Paused is true while the running server is paused at the target.
	Paused bool
	// LastCommit is the time of the last replayed commit in RFC 3339 format, or empty.
	LastCommit string
}

// The published states of a member with a restore record. Neither is StateRunning, so the member fails the health
// checks and is not chosen as an upstream, a clone source, a synchronous standby or a candidate.
const (
	StateRestoringToTarget MemberState = "restoring"
	StateRestored          MemberState = "restored"
)

func (l *LocalRestore) state() MemberState {
	if l.Paused {
		return StateRestored
	}
	return StateRestoringToTarget
}

// JobRestore restores a backup and replays WAL up to the target, and JobEndRestore removes the restore record.
const (
	JobRestore    JobKind = "restore"
	JobEndRestore JobKind = "end-restore"
)

// RestoreToTarget performs the steps of the current restore that remain until the server is paused at the target.
type RestoreToTarget struct{}

// EndRestore removes the restore record. If Stop is set, it first stops the server, which still has the target.
type EndRestore struct{ Stop bool }

// UpdateRestore replaces the restore key, provided that it still has Restore.ModRevision.
type UpdateRestore struct{ Restore Restore }

func (RestoreToTarget) name() string { return "restore to the recovery target" }
func (EndRestore) name() string      { return "end restore" }
func (a UpdateRestore) name() string { return "mark restore as " + string(a.Restore.Phase) }

const (
	// restoreAttempts is the number of failures after which a restore is given up.
	restoreAttempts = 3
	// acceptTimeout is how long the other members leave a vacant leader key to the restored member.
	acceptTimeout = 5 * time.Second
)

// restored reports whether the local data directory belongs to a restore.
func (v *View) restored() bool { return v.Local.Restore.ID != 0 }

// restoreRequested reports whether the current restore names this member, which has not begun it yet.
func (v *View) restoreRequested() bool {
	r := &v.Store.Cluster.Restore
	return r.Active() && r.Member == v.Self.Name && r.ID != v.Local.Restore.ID
}

// restoreAccepted reports whether this member has acquired the leader key for its restored data, and no other member
// has been the leader since.
func (v *View) restoreAccepted() bool {
	c := &v.Store.Cluster
	ownRestore := v.restored() && c.Restore.ID == v.Local.Restore.ID
	return ownRestore && c.Restore.Phase == RestoreAccepted && c.LeaderEpoch.Holder == v.Self.Name
}

// restoreCurrent reports whether the local data belongs to a restore that may still make this member the leader.
func (v *View) restoreCurrent() bool {
	r := &v.Store.Cluster.Restore
	inProgress := v.restored() && r.ID == v.Local.Restore.ID && r.Active()
	return inProgress || v.restoreAccepted()
}

// outOfService reports whether the restore rules alone decide for this member. Once it holds the leader key for an
// accepted restore, the usual rules promote it.
func (v *View) outOfService() bool {
	return v.restored() && !(v.leads() && v.restoreAccepted())
}

// restoreJobObsolete reports whether the restore that the running job performs has ended.
func (v *View) restoreJobObsolete() bool {
	r := &v.Store.Cluster.Restore
	obsolete := r.ID != v.Job.For || !r.Active() && !v.restoreAccepted()
	return v.Job.Kind == JobRestore && v.jobRuns() && obsolete
}

// restorePromoted reports whether the restored server has started the timeline of its accepted restore.
func (v *View) restorePromoted() bool {
	return v.restoreAccepted() && v.Local.Timeline >= v.Store.Cluster.Restore.Floor
}

// fenceRestored keeps restored data from being served before it is accepted.
func fenceRestored(v *View) Plan {
	const why = "the restore has not been accepted"
	switch {
	case v.LeaderLease.Held() && v.Store.Revision < v.LeaderLease.Revision:
		return do("waiting to read the accepted restore from the consensus store before promoting").wake(shortRetry)
	case v.writable():
		return problem("demoting PostgreSQL: it has left recovery, but "+why, "", Demote{Why: why})
	case v.down():
		return problem("releasing the leader key: "+why, "", ReleaseLeader{Why: why})
	}
	return problem("releasing the leader key: "+why, "", stopAndRelease())
}

// restoreFailure returns the reason why this member gives up the current restore, or "".
func restoreFailure(v *View) string {
	r, last := &v.Store.Cluster.Restore, v.Result(JobRestore)
	inPlaceRequested := r.InPlace && r.Phase == RestoreRequested
	switch {
	case !r.Active() || r.Member != v.Self.Name:
		return ""
	case v.restoreRequested() && v.leadsRunning() && !inPlaceRequested:
		// In place, a later phase without a record comes from an etcd that was rolled back.
		return v.Self.Name + " became the leader before the restore began"
	case last.For != r.ID || last.Class == ClassCanceled || last.Class == ClassStore:
		return ""
	case last.Class == ClassRefused || last.Failures >= restoreAttempts:
		return last.Err
	}
	return ""
}

func failRestore(v *View) Plan {
	r := v.Store.Cluster.Restore
	r.Phase, r.Error = RestoreFailed, restoreFailure(v)
	return problem("the restore failed: "+r.Error, "", UpdateRestore{r})
}

// mayBeginRestore reports whether the local data can be overwritten without losing a commit: another member serves it,
// or the only member has shut down cleanly. The job verifies that the archive then has all of its WAL.
func mayBeginRestore(v *View) bool {
	c, l := &v.Store.Cluster, &v.Local
	mayLead := v.LeaderLease.Held() || v.writable() || v.Racing
	switch {
	case !v.restoreRequested() || mayLead || !v.mayRestoreCluster():
		return false
	case c.Restore.InPlace:
		shutDown := l.Data == DataCluster && l.CleanShutdown == pgstate.Yes && !l.Signal && c.LeaderEpoch.Holder == v.Self.Name
		return v.noLeader() && (v.restored() || v.down() && (shutDown || l.Data == DataEmpty))
	case !v.otherLeads() || c.Leader.Name == v.Self.Name || !v.leaderServes() || !v.free():
		return false
	}
	return (v.restored() && v.down() || v.standby() && (l.Streaming || v.restored())) && !inSyncSet(c.Sync, v.Self.Name)
}

// mayRestoreCluster reports whether the cluster is in a state in which a restore may begin or be accepted. Patroni
// members would neither yield to the restored member nor respect the timeline floor.
func (v *View) mayRestoreCluster() bool {
	return !v.Policy.Pause && !v.Policy.StandbyCluster && !v.outdated() && onlyPghaMembers(v)
}

func restoreToTarget(v *View) Plan {
	if v.Local.Server == ServerDying {
		return do("waiting for the restored server to exit").wake(time.Second)
	}
	if v.Result(JobRestore).For == v.Store.Cluster.Restore.ID && v.retryIn(JobRestore) > 0 {
		return waitFor(v, JobRestore, "the restore")
	}
	return do("restoring a backup for point-in-time recovery", RestoreToTarget{})
}

// endRestore returns a member whose restore has ended to the cluster. Its data is incomplete, so it waits for a leader
// to follow.
func endRestore(v *View) Plan {
	if !v.otherLeads() || v.Store.Cluster.Leader.Name == v.Self.Name || !v.leaderServes() {
		return problem("the data directory belongs to a restore that was not accepted, and the cluster has no primary",
			"starting a member that has the cluster's data, or pghactl restore --to-latest --accept").wake(time.Second)
	}
	return do("the restore has ended; this member becomes a standby again", EndRestore{Stop: true})
}

func publishRestored(v *View) Plan {
	r := v.Store.Cluster.Restore
	r.Phase = RestoreReady
	r.LSN = v.Local.LSN
	r.LastCommit = v.Local.Restore.LastCommit
	return do("WAL replay has reached the recovery target", UpdateRestore{r})
}

// acceptRefusal returns the reason why the restored member cannot become the leader now, or "".
func acceptRefusal(v *View) string {
	if !v.mayRestoreCluster() {
		return "the cluster is paused, is a standby cluster, has a Patroni member, or the consensus store was rolled back"
	}
	c := &v.Store.Cluster
	if !c.Leader.Present && !LeaderEndedCleanly(v) &&
		(v.promised() || len(c.Failsafe) > 0 && !mustPromise(c, v.Self.Name)) {
		return "the last leader may still be running in failsafe mode"
	}
	return cannotLead(v)
}

// acceptRestore makes the restored member the leader. While another member leads, it offers its lease, which tells the
// leader that a successor is ready.
func acceptRestore(v *View) Plan {
	c := &v.Store.Cluster
	if why := acceptRefusal(v); why != "" {
		return problem("the restore was accepted, but this member cannot lead: "+why, "").wake(time.Second)
	}
	if c.Leader.Present {
		p := waits("the restore was accepted; waiting for "+c.Leader.Name+" to step down", "release of the leader key")
		if o, ok := c.Offer(v.Self.Name); !ok || o.For != c.Leader.ModRevision || o.Lease != v.Lease {
			p.Actions = []Action{OfferLease{For: c.Leader.ModRevision}}
		}
		return p
	}
	if !vacancyProven(v) {
		return waitForLease(v)
	}
	act, r := AcquireLeader{LeaderEpoch: nextLeaderEpoch(v)}, c.Restore
	act.LeaderEpoch.NextTimeline = max(act.LeaderEpoch.NextTimeline, r.ArchiveTimeline+1)
	r.Phase, r.Floor = RestoreAccepted, act.LeaderEpoch.NextTimeline
	act.Restore = &r
	act.Sync = newHistorySync(v) // the voters have the discarded history
	return do("the restore was accepted; acquiring the leader key", act).wake(raceRetry)
}

// stepsDownForRestore reports whether this leader must shut down, because its own data is to be restored or because the
// restored member is ready to succeed it.
func stepsDownForRestore(v *View) bool {
	c := &v.Store.Cluster
	if !c.Restore.Active() || !v.leadsRunning() || v.snapshotOld() || !v.mayRestoreCluster() {
		return false
	}
	_, offered := usableOffer(v, c.Restore.Member)
	return c.Restore.InPlace && v.restoreRequested() || c.Restore.Phase == RestoreReady && c.AcceptPending() && offered
}

// restoredMemberAwaited reports whether this member leaves the vacant key to the restored member. The wait is bounded,
// because that member may have failed; the next leader epoch then voids the acceptance.
func restoredMemberAwaited(v *View) bool {
	c := &v.Store.Cluster
	return c.Restore.Phase == RestoreReady && c.AcceptPending() && v.noLeader() && !v.LeaderLease.Held() &&
		!v.writable() && c.member(c.Restore.Member) != nil && v.Now-v.Store.Vacancy.Since < acceptTimeout
}

// excludedByRestore returns the reason why a restore keeps this member out of the leader race, or "". An operator can
// override the reasons that concern other members' restores with a manual failover.
func excludedByRestore(v *View) string {
	r := &v.Store.Cluster.Restore
	switch {
	case v.restored():
		return "its data directory belongs to a restore"
	case manualFailover(v) || v.Policy.StandbyCluster:
		return ""
	case r.InPlace && r.Active() && r.Phase != RestoreRequested:
		return "the last leader's data is being restored in place"
	case v.Local.Timeline < r.Floor:
		return fmt.Sprintf(
			"its timeline %d precedes timeline %d of an accepted restore, so it may have discarded commits",
			v.Local.Timeline, r.Floor,
		)
	}
	return ""
}
