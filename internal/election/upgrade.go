package election

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This section decides the steps of a major version upgrade (docs/development/proofs.md, "Major upgrades"). The leader
// shuts down and converts its data, which gets a new system identifier. One transaction then publishes that identifier
// and releases the leader key. Until then the old data remains the cluster's; afterwards it is outdated and is
// replaced.

// UpgradePhase is the progress of an upgrade.
type UpgradePhase string

// Upgrade phases. The last two are final.
const (
	UpgradeRequested UpgradePhase = "requested" // the primary is still running
	UpgradeRunning   UpgradePhase = "running"   // the leader shuts down and converts its data
	UpgradeCommitted UpgradePhase = "committed" // the cluster has the new system identifier
	UpgradeFailed    UpgradePhase = "failed"
)

// Upgrade is the decoded pgha/upgrade key, which describes the current or last upgrade. The zero value means none.
type Upgrade struct {
	ID     int64
	Member string
	Phase  UpgradePhase
	// From and To are major versions.
	From, To int
	// OldSystemID is the identifier of the data to convert. NewSystemID is set in UpgradeCommitted.
	OldSystemID, NewSystemID string
	// Timeline is the last timeline of the old version. The new version continues above it.
	Timeline pgstate.Timeline
	// End is the end of the old version's shutdown checkpoint. FirstXID is the first transaction ID that the new
	// version assigns, and CommittedAt the Unix time of the commit. They are zero if unknown.
	End         pgstate.LSN
	FirstXID    uint64
	CommittedAt int64
	// Checkpoint is the start of that shutdown checkpoint. It is zero unless Member has saved an image of the new
	// catalog, with which the standbys can reuse their files.
	Checkpoint pgstate.LSN
	// Kept names the standby that keeps the old version. Finishing the upgrade clears it.
	Kept string
	// Size is the size of the old version's databases in bytes, or zero if unknown. No rule depends on it.
	Size int64
	// Revert is valid only during the leader epoch RevertEpoch; see Cluster.RevertPhase.
	Revert      RevertPhase
	RevertEpoch uint64
	// Reverted is true if this record describes a revert. From, OldSystemID, Timeline and End then belong to the newer
	// version, whose commits were discarded.
	Reverted bool
	// Error is set in UpgradeFailed.
	Error       string
	ModRevision int64
}

// Active reports whether the upgrade has been requested and has not ended.
func (u *Upgrade) Active() bool { return u.Phase == UpgradeRequested || u.Phase == UpgradeRunning }

// Upgraded reports whether the cluster's data is the result of its last upgrade.
func (c *Cluster) Upgraded() bool {
	return c.Upgrade.Phase == UpgradeCommitted && c.Upgrade.NewSystemID == c.Initialize.SystemID
}

// MajorVersion returns the major version of the cluster's data, or zero if no upgrade has recorded it.
func (c *Cluster) MajorVersion() int {
	switch {
	case c.Upgraded():
		return c.Upgrade.To
	case c.Upgrade.OldSystemID == c.Initialize.SystemID:
		return c.Upgrade.From
	}
	return 0
}

// Outdates reports whether data with the given system identifier predates the cluster's last upgrade.
func (c *Cluster) Outdates(systemID string) bool {
	return c.Upgraded() && systemID != "" && systemID == c.Upgrade.OldSystemID
}

// LocalUpgrade is the durable record of a member that converts its data. It is written before the first file is moved,
// and removed when the data directory is complete again, in either version. The zero value means no record.
type LocalUpgrade struct {
	ID int64
	// SystemID identifies the converted data. It is empty until that data is verified and durable.
	SystemID string
	// End and FirstXID are published by the commit; see Upgrade.
	End      pgstate.LSN
	FirstXID uint64
	// Checkpoint is published too.
	Checkpoint pgstate.LSN
	// Standby is true if the record belongs to ReuseData, whose result is never the only copy of the new version.
	Standby bool
	// Installing is true once the converted data has begun to replace the old data, which cannot be undone.
	Installing bool
}

// Published states during an upgrade. The server is down in both.
const (
	StateUpgrading MemberState = "upgrading"
	StateOutdated  MemberState = "outdated"
)

// JobUpgrade converts the data, JobCommitUpgrade publishes it, and JobEndUpgrade installs it or restores the old data.
const (
	JobUpgrade       JobKind = "upgrade"
	JobCommitUpgrade JobKind = "commit-upgrade"
	JobEndUpgrade    JobKind = "end-upgrade"
)

// ConvertData shuts the primary down, waits until every standby has all WAL, and converts the data.
type ConvertData struct{}

// CommitUpgrade publishes the system identifier of the converted data and releases the leader key, in one transaction.
type CommitUpgrade struct{}

// EndUpgrade fills the data directory with the converted data if Install is set, and otherwise with the old data. It
// deletes the other version's files and the upgrade record.
type EndUpgrade struct{ Install bool }

// FailUpgrade marks the current upgrade as failed, after which it can no longer be committed.
type FailUpgrade struct{ Why string }

func (ConvertData) name() string   { return "convert the data" }
func (CommitUpgrade) name() string { return "commit the upgrade" }
func (FailUpgrade) name() string   { return "mark the upgrade as failed" }

func (a EndUpgrade) name() string {
	if a.Install {
		return "install the converted data"
	}
	return "return to the old data"
}

// upgrading reports whether the local data directory belongs to an upgrade.
func (v *View) upgrading() bool { return v.Local.Upgrade.ID != 0 }

// DataOutdated reports whether the local data is of the version that a committed upgrade has replaced.
func (v *View) DataOutdated() bool {
	return !v.upgrading() && v.Store.Cluster.Outdates(v.Local.SystemID)
}

// upgradeOpen reports whether the upgrade in the local record can still be committed.
func (v *View) upgradeOpen() bool {
	u := &v.Store.Cluster.Upgrade
	ownUpgrade := v.upgrading() && u.ID == v.Local.Upgrade.ID
	return ownUpgrade && u.Active() && !v.Local.Upgrade.Installing
}

// upgradeJobObsolete reports whether the running conversion can no longer be committed.
func (v *View) upgradeJobObsolete() bool {
	u := &v.Store.Cluster.Upgrade
	obsolete := u.ID != v.Job.For || !u.Active() || !v.leads()
	return v.Job.Kind == JobUpgrade && v.jobRuns() && obsolete
}

// upgradeRefusal returns the reason why this leader must not begin or commit the current upgrade, or "".
func upgradeRefusal(v *View) string {
	c := &v.Store.Cluster
	switch last := v.Result(JobUpgrade); {
	case last.For == c.Upgrade.ID && last.Err != "" && last.Class != ClassCanceled:
		return last.Err
	case c.Upgrade.Member != v.Self.Name || !v.leads():
		return c.Upgrade.Member + " is no longer the leader"
	case !v.mayRestoreCluster():
		return "the cluster is paused, is a standby cluster, has a Patroni member, or the consensus store was rolled back"
	case c.Restore.Active():
		return "a restore is in progress"
	case c.Upgrade.OldSystemID != c.Initialize.SystemID:
		return "the cluster's system identifier has changed"
	case c.Upgrade.Phase == UpgradeRunning && v.Local.Upgrade.SystemID == "":
		return "the agent on " + v.Self.Name + " stopped before the data was converted"
	}
	return ""
}

func mayBeginUpgrade(v *View) bool {
	requested := v.Store.Cluster.Upgrade.Phase == UpgradeRequested && !v.upgrading()
	// The converted data is on timeline 1, so a remaining restore record would have the restore accepted again.
	ready := v.leadsRunning() && !v.snapshotOld() && v.Fencer.Alive && !v.restored()
	return requested && ready && upgradeRefusal(v) == ""
}

func mayCommitUpgrade(v *View) bool {
	running := v.upgradeOpen() && v.Store.Cluster.Upgrade.Phase == UpgradeRunning
	return running && v.down() && upgradeRefusal(v) == ""
}

// upgradeAbandoned reports whether this leader serves the old version although an upgrade is still marked as active.
func upgradeAbandoned(v *View) bool {
	currentLeader := v.leadsRunning() && !v.snapshotOld()
	return v.Store.Cluster.Upgrade.Active() && currentLeader && upgradeRefusal(v) != ""
}

// failUpgrade makes a commit impossible before the old data returns, because an earlier request may be in flight.
func failUpgrade(v *View) Plan {
	why := upgradeRefusal(v)
	if why == "" {
		return do("waiting to read the start of the upgrade from the consensus store").wake(shortRetry)
	}
	return problem("the upgrade failed: "+why, "", FailUpgrade{Why: why}).wake(raceRetry)
}

func endUpgrade(v *View) Plan {
	l, c := &v.Local.Upgrade, &v.Store.Cluster
	switch {
	case v.Local.Server == ServerUnknown:
		return do("the state of PostgreSQL is not known yet").wake(time.Second)
	case !v.down():
		return problem("stopping PostgreSQL: its data directory belongs to an upgrade", "", Demote{Why: "upgrade"})
	case v.retryIn(JobEndUpgrade) > 0 && v.LeaderLease.Held():
		const why = "could not restore the data directory after an upgrade"
		return problem("releasing the leader key: "+why, "", ReleaseLeader{Why: why})
	case v.retryIn(JobEndUpgrade) > 0:
		return waitFor(v, JobEndUpgrade, "completing the data directory")
	case l.Installing || l.SystemID != "" && l.SystemID == c.Initialize.SystemID:
		return do("the upgrade is committed; installing the converted data", EndUpgrade{Install: true})
	case l.Standby:
		return do("the relation files were not reused; removing the files of that attempt", EndUpgrade{})
	}
	return do("the upgrade was not committed; returning to the old version", EndUpgrade{})
}

// awaitsFirstPromotion reports whether this member has the only copy of the converted data, which has not accepted
// writes yet. pg_upgrade starts the new data on timeline 1.
func (v *View) awaitsFirstPromotion() bool {
	c := &v.Store.Cluster
	upgradedHere := c.Upgraded() && c.Upgrade.Member == v.Self.Name && v.Local.SystemID == c.Upgrade.NewSystemID
	notPromoted := v.Local.Timeline != 0 && v.Local.Timeline <= c.Upgrade.Timeline
	return upgradedHere && c.LeaderEpoch.Holder == v.Self.Name && notPromoted
}

// acquireUpgraded skips the leader race, because the WAL positions of the old version cannot be compared with these.
func acquireUpgraded(v *View) Plan {
	if why := cannotLead(v); why != "" {
		return problem("this member has the only upgraded data, but cannot lead: "+why, "").wake(raceRetry)
	}
	if !vacancyProven(v) {
		return waitForLease(v)
	}
	if v.promised() {
		return waits("this member has the only upgraded data, but has given a failsafe promise",
			"the end of the promise").wake(raceRetry)
	}
	act := AcquireLeader{LeaderEpoch: nextLeaderEpoch(v)}
	act.LeaderEpoch.NextTimeline = max(act.LeaderEpoch.NextTimeline, v.Store.Cluster.Upgrade.Timeline+1)
	act.Sync = newHistorySync(v)
	return do("the upgrade is committed; acquiring the leader key", act).wake(raceRetry)
}

// StreamsUpgraded reports whether m is a standby of the new version. Only the timeline shows that, because m may not
// have updated its key since the commit.
func (c *Cluster) StreamsUpgraded(m *Member) bool {
	return m.State == StateRunning && m.Timeline > c.Upgrade.Timeline &&
		(m.ReplicationState == "streaming" || m.Tags.NoStream)
}

// rebuiltLater reports whether the turn of the outdated member m comes after this member's. Commits may wait for the
// first standby, so auxiliary members come last. Otherwise the names decide.
func rebuiltLater(v *View, m *Member) bool {
	if m.Tags.Auxiliary() != v.Self.Tags.Auxiliary() {
		return m.Tags.Auxiliary()
	}
	return m.Name > v.Self.Name
}

// rebuiltBefore returns a standby that must stream before this outdated one is rebuilt, or "".
func rebuiltBefore(v *View) string {
	c := &v.Store.Cluster
	for i := range c.Members {
		m := &c.Members[i]
		otherFollower := m.Name != v.Self.Name && m.Name != c.Leader.Name && !c.Keeps(m.Name)
		// A delayed member may still run the old version, and nobody waits for that.
		goesFirst := !rebuiltLater(v, m) || m.State != StateOutdated && !m.Tags.Auxiliary()
		if otherFollower && !c.StreamsUpgraded(m) && goesFirst {
			return m.Name
		}
	}
	return ""
}

// OutdatedDataRedundant reports whether outdated data may be deleted to make space for its clone. That requires that it
// has no commits of its own, and that the cluster has a second copy: a standby of the new version, or an outdated
// member whose turn comes later. The member with the last turn therefore waits for a standby of the new version.
func OutdatedDataRedundant(v *View) bool {
	c := &v.Store.Cluster
	if !v.DataOutdated() || c.Reverted() || !v.Local.Signal || v.Local.Timeline != c.Upgrade.Timeline {
		return false
	}
	for i := range c.Members {
		m := &c.Members[i]
		if m.Name != v.Self.Name && m.Name != c.Leader.Name &&
			(c.StreamsUpgraded(m) || c.Keeps(m.Name) && m.State == StateKept ||
				m.State == StateOutdated && rebuiltLater(v, m)) {
			return true
		}
	}
	return false
}

// stopOutdated stops a server of the old version, which would serve stale reads.
func stopOutdated(v *View) Plan {
	why := fmt.Sprintf("the cluster now runs PostgreSQL %d", v.Store.Cluster.Upgrade.To)
	switch {
	case v.down():
		return problem("releasing the leader key: "+why, "", ReleaseLeader{Why: why})
	case v.writable() || v.LeaderLease.Held():
		return problem("demoting PostgreSQL: "+why, "", Demote{Why: why})
	}
	return do("stopping PostgreSQL: "+why, StopServer{Fast: true})
}

func rebuildOutdated(v *View) Plan {
	c := &v.Store.Cluster
	reason := fmt.Sprintf("the cluster now runs PostgreSQL %d, and this member has version %d data",
		c.Upgrade.To, c.Upgrade.From)
	if restart, ok := v.command(CommandRestart); ok {
		return do("restart refused: "+reason, RefuseCommand{Command: restart.ID, Why: reason}).wake(shortRetry)
	}
	_, requested := v.command(CommandReinit)
	leader, _ := v.leaderMember()
	switch before := rebuiltBefore(v); {
	case !v.otherLeads() || leader.Name == v.Self.Name || !v.leaderServes() || !v.free():
		return waits(reason, "a primary of the new version").wake(time.Second)
	case v.restored() && (requested || !v.Policy.Pause):
		// The member missed the end of its restore. Until it is published as outdated, the others wait for it.
		return endRestore(v)
	case requested:
	case v.Policy.Pause:
		return waits(reason, "pghactl resume")
	case before != "":
		return waits(reason, before+" streaming from the new version, or pghactl reinit").wake(time.Second)
	case reuseRefusal(v) == "" && v.retryIn(JobReuse) > 0:
		return waitFor(v, JobReuse, "reusing the relation files")
	case reuseRefusal(v) == "":
		return do(reason, ReuseData{Source: leader.Name})
	case v.retryIn(JobClone) > 0:
		return waitFor(v, JobClone, "clone")
	case !c.Reverted():
		reason += "; its files cannot be reused, because " + reuseRefusal(v)
	}
	return do(reason, cloneFrom(v, cmp.Or(v.soundSource(), leader)))
}

// This section decides whether a standby keeps its relation files after a major upgrade (docs/development/proofs.md,
// "Reusing a standby's files"). Reuse ends the old version on that member, so it has all the conditions of a deletion.

// LocalReuse describes the reuse of relation files on this member.
type LocalReuse struct {
	// Refused is the ID of an upgrade for which an attempt has found that the files cannot be reused.
	Refused int64
	// Unverified is true until the reused files have passed the comparison with another member, or are replaced.
	Unverified bool
	// Mismatch describes the difference that the comparison has found, if any.
	Mismatch string
}

// DegradedUnverified is the code in Member.Degraded that publishes LocalReuse.Unverified.
const DegradedUnverified = "reused_files_unverified"

// Unverified reports whether the member has reused files that are not verified. A copy of them would never be.
func (m *Member) Unverified() bool { return strings.Contains(m.Degraded, DegradedUnverified) }

// JobReuse executes ReuseData.
const JobReuse JobKind = "reuse"

// ReuseData assembles the new version beside the old one, from the catalog of Source and the local relation files.
// EndUpgrade then installs or removes it.
type ReuseData struct{ Source string }

func (ReuseData) name() string { return "reuse the relation files" }

const (
	// reuseAttempts limits the attempts that fail because the leader or the store is unreachable.
	reuseAttempts = 6
	// finalReplayTimeout is how long after the commit an outdated standby may keep running to replay the shutdown
	// checkpoint. It is PostgreSQL's default for the time that a query may block replay.
	finalReplayTimeout = 30 * time.Second
)

// finishesReplay reports whether this outdated standby has received the shutdown checkpoint, and is still replaying. A
// wrong clock can only cause a clone, or double the wait.
func (v *View) finishesReplay() bool {
	u, l := &v.Store.Cluster.Upgrade, &v.Local
	replaying := v.DataOutdated() && v.standby() && l.LSN >= u.End && l.ReplayLag > 0
	follower := !v.writable() && !v.LeaderLease.Held()
	return replaying && follower && u.Checkpoint != 0 &&
		v.Wall.Sub(time.Unix(u.CommittedAt, 0)).Abs() < finalReplayTimeout
}

// reuseRefusal returns the reason why this stopped, outdated member must be cloned, or "".
func reuseRefusal(v *View) string {
	c := &v.Store.Cluster
	l := &v.Local
	last := v.Result(JobReuse)
	switch u := &c.Upgrade; {
	case u.Checkpoint == 0 || u.Reverted || c.Leader.Name != u.Member:
		return "the leader has no catalog image"
	case v.Self.Tags.NoStream:
		return "it is tagged nostream"
	case !l.Signal || l.CleanShutdown != pgstate.Yes:
		return "it was not shut down cleanly as a standby"
	case l.Checkpoint != u.Checkpoint || l.Timeline != u.Timeline || l.LSN > u.End:
		return fmt.Sprintf("it did not stop at the shutdown checkpoint %s on timeline %d", u.Checkpoint, u.Timeline)
	case !OutdatedDataRedundant(v):
		return "no other standby has a copy of the data"
	case l.Reuse.Refused == u.ID || last.For == u.ID && last.Failures >= reuseAttempts:
		return "the attempt failed: " + last.Err
	}
	return ""
}

// excludedByReuse returns the reason why reused files keep this member from leading, or "". An operator can override
// it.
func excludedByReuse(v *View) string {
	c, l := &v.Store.Cluster, &v.Local
	switch {
	case !l.Reuse.Unverified || manualFailover(v) || c.LeaderEpoch.Holder == v.Self.Name:
	case l.Reuse.Mismatch != "":
		return "the files that it reused in the major upgrade failed verification"
	case c.Upgraded() && l.Timeline <= c.Upgrade.Timeline: // the history of the old version has that timeline too
		return "it has not received any WAL since the major upgrade"
	case UnreachableTimedOut(v): // that leader may stay, but cannot be compared with
	case c.Leader.Present || v.lastLeaderMayReturn():
		return "the files that it reused in the major upgrade are not verified yet"
	}
	return ""
}

// lastLeaderMayReturn reports whether the agent of the last leader is alive, and its key vacant for less than a TTL.
// Verification needs a leader, so an unverified standby must not wait for it any longer.
func (v *View) lastLeaderMayReturn() bool {
	return v.Store.Cluster.member(lastHolder(v)) != nil && v.Now-v.Store.Vacancy.Since < v.Policy.TTL
}

// mustReplaceReused reports whether this follower's reused files have failed verification, and the cluster can
// do without it.
func (v *View) mustReplaceReused() bool {
	failed := v.Local.Reuse.Mismatch != "" && v.Local.Data == DataCluster && v.otherStandbyWorks()
	return failed && v.otherLeads() && v.leaderServes() && !v.Policy.Pause && (v.down() || v.knownStandby())
}

// replaceReused stops the server first, so that it serves no reads while the clone lacks disk space.
func replaceReused(v *View) Plan {
	why := "files reused in the major upgrade failed verification: " + v.Local.Reuse.Mismatch
	if !v.down() {
		return problem("stopping PostgreSQL: "+why, "", StopServer{Fast: true})
	}
	return cloneOver(v, "cloning again: "+why)
}

// This section decides the way back from a major upgrade (docs/development/proofs.md, "Reverting an upgrade"). One standby
// keeps its data of the old version. If an operator reverts the upgrade, it acquires the leader key in a transaction
// that records an upgrade in the opposite direction. The rules above then replace the data of the new version.

// RevertPhase is the progress of a revert. No phase has a lasting effect. The zero value means none.
type RevertPhase string

// Revert phases.
const (
	RevertRequested RevertPhase = "requested" // the kept standby starts its server
	RevertReady     RevertPhase = "ready"     // that server has all WAL of the old version
	RevertAccepted  RevertPhase = "accepted"  // the leader steps down, and the kept standby succeeds it
)

// StateKept is the published state of the standby that keeps the old version.
const StateKept MemberState = "kept"

// UpdateUpgrade replaces the upgrade key, provided that it still has Upgrade.ModRevision.
type UpdateUpgrade struct{ Upgrade Upgrade }

func (UpdateUpgrade) name() string { return "record the progress of the revert" }

// Revertible reports whether the cluster was upgraded with a kept standby, and that upgrade is not finished.
func (c *Cluster) Revertible() bool { return c.Upgraded() && c.Upgrade.Kept != "" }

// Keeps reports whether the named member must keep its data of the old version.
func (c *Cluster) Keeps(name string) bool { return c.Revertible() && c.Upgrade.Kept == name }

// Reverted reports whether the cluster's data is the result of a revert.
func (c *Cluster) Reverted() bool { return c.Upgraded() && c.Upgrade.Reverted }

// RevertPhase returns the phase of the revert in progress, or "". A new leader epoch ends a revert, so that a forgotten
// request cannot take effect later.
func (c *Cluster) RevertPhase() RevertPhase {
	if !c.Revertible() || c.Upgrade.RevertEpoch != c.LeaderEpoch.Epoch {
		return ""
	}
	return c.Upgrade.Revert
}

// DataKept reports whether the local data is the cluster's way back to the old version.
func (v *View) DataKept() bool { return v.DataOutdated() && v.Store.Cluster.Keeps(v.Self.Name) }

// reverting reports whether this member has the kept data, and a revert is in progress.
func (v *View) reverting() bool {
	otherLease := v.LeaderLease.Held() && v.Store.Revision >= v.LeaderLease.Revision
	return v.DataKept() && v.Store.Cluster.RevertPhase() != "" && !v.writable() && !otherLease
}

func keepOutdated(v *View) Plan {
	reason := fmt.Sprintf("this member keeps the PostgreSQL %d data for a revert of the upgrade",
		v.Store.Cluster.Upgrade.From)
	switch {
	case !v.down() || v.LeaderLease.Held():
		return stopOutdated(v)
	case len(v.Commands) > 0:
		why := reason + "; run pghactl upgrade finish first"
		return do("command refused: "+why, RefuseCommand{Command: v.Commands[0].ID, Why: why}).wake(shortRetry)
	}
	return waits(reason, "pghactl upgrade finish, or pghactl upgrade revert")
}

// revertRefusal returns the reason why the running kept standby cannot become the leader now, or "".
func revertRefusal(v *View) string {
	c, l := &v.Store.Cluster, &v.Local
	switch u := &c.Upgrade; {
	case c.Restore.Active():
		return "a restore is in progress"
	case u.End == 0 || l.LSN < u.End || l.Timeline != u.Timeline:
		return fmt.Sprintf("its WAL ends at %s on timeline %d, but the old version ended at %s on timeline %d",
			l.LSN, l.Timeline, u.End, u.Timeline)
	}
	after := *v
	after.Store.Cluster.Upgrade = Upgrade{} // the data will no longer be outdated
	return acceptRefusal(&after)
}

// revertUpgrade proves that the kept data works before the new version is stopped, and then makes it the cluster's.
func revertUpgrade(v *View) Plan {
	c := &v.Store.Cluster
	u := c.Upgrade
	switch {
	case v.LeaderLease.Held():
		return do("waiting to read the revert from the consensus store before promoting").wake(shortRetry)
	case v.down() && !v.Policy.Pause:
		return startStandby(v, fmt.Sprintf("starting PostgreSQL %d to revert the upgrade", u.From), StartStandby{})
	case !v.standby():
		return do("the upgrade is to be reverted, and PostgreSQL is not ready").wake(time.Second)
	case revertRefusal(v) != "":
		return problem("this member cannot revert the upgrade: "+revertRefusal(v), "").wake(time.Second)
	case u.Revert == RevertRequested:
		u.Revert = RevertReady
		return do("the kept data has all WAL of the old version", UpdateUpgrade{u}).wake(raceRetry)
	case u.Revert != RevertAccepted || c.Leader.Present:
		return waits("this member is ready to revert the upgrade", "the shutdown of the new version")
	case !vacancyProven(v):
		return waitForLease(v)
	}
	act := AcquireLeader{LeaderEpoch: nextLeaderEpoch(v)}
	act.Revert = &Upgrade{
		ID: u.ID + 1, Member: v.Self.Name, Phase: UpgradeCommitted, Reverted: true, From: u.To, To: u.From,
		OldSystemID: u.NewSystemID, NewSystemID: u.OldSystemID, Timeline: act.LeaderEpoch.NextTimeline - 1,
	}
	if released(c, v.Store.Vacancy) {
		act.Revert.End = c.Release.Checkpoint
	}
	act.Sync = newHistorySync(v) // the voters have the new version
	return do("reverting the upgrade; acquiring the leader key", act).wake(raceRetry)
}

// keptMemberReady reports whether a revert was accepted and the kept standby is still registered.
func keptMemberReady(v *View) bool {
	c := &v.Store.Cluster
	if c.RevertPhase() != RevertAccepted {
		return false
	}
	m := c.member(c.Upgrade.Kept)
	return m != nil && m.State == StateKept && v.mayRestoreCluster() && !c.Restore.Active()
}

// stepDownForRevert also applies to a server that does not work, which may be the reason for the revert.
func stepDownForRevert(v *View) Plan {
	const why = "an operator reverts the upgrade"
	switch {
	case v.down():
		return do("releasing the leader key: "+why, ReleaseLeader{Why: why})
	case v.Local.Server != ServerRunning:
		return problem("demoting PostgreSQL: "+why, "", Demote{Why: why})
	}
	return do("stopping PostgreSQL: "+why, StopServer{Fast: true, ReleaseAfter: true})
}

// revertRules precede upgradeRules, so that no rule for outdated data applies to the kept standby.
var revertRules = []rule{
	{
		id: "upgrade.revert",
		doc: "An operator reverts the upgrade. The kept standby starts its server and verifies that it has all WAL of " +
			"the old version. Once the last leader cannot write, it acquires the leader key. The same transaction " +
			"restores the old system identifier and removes all voters.",
		when: (*View).reverting,
		then: revertUpgrade,
	},
	{
		id: "upgrade.keep",
		doc: "This standby keeps the data of the old version until the upgrade is finished. Its server is stopped, and " +
			"the agent refuses a restart or a reinitialization.",
		when: (*View).DataKept,
		then: keepOutdated,
	},
	{
		id:  "upgrade.step_down",
		doc: "The kept standby is ready to revert the upgrade. The leader stops PostgreSQL and releases the leader key.",
		when: func(v *View) bool {
			return keptMemberReady(v) && v.leads() && v.Store.Revision >= v.LeaderLease.Revision
		},
		then: stepDownForRevert,
	},
	{
		id: "upgrade.yield",
		doc: "This member leaves the vacant leader key to the kept standby for up to five seconds. If another member " +
			"acquires it, the revert has failed and the cluster stays on the new version.",
		when: func(v *View) bool {
			follower := v.noLeader() && !v.LeaderLease.Held() && !v.writable()
			return follower && keptMemberReady(v) && v.Now-v.Store.Vacancy.Since < acceptTimeout
		},
		then: func(v *View) Plan {
			return waits("yielding the leader key to "+v.Store.Cluster.Upgrade.Kept+", which reverts the upgrade",
				ago(acceptTimeout)+" of waiting").wake(raceRetry)
		},
	},
}
