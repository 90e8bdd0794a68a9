package election

import (
	"cmp"
	"fmt"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This file decides the steps of a major version upgrade (docs/concepts/safety.md, "Major upgrades"). The leader shuts
// down and converts its data, which gets a new system identifier. One transaction then publishes that identifier and
// releases the leader key. Until then the old data remains the cluster's; afterwards it is outdated and is replaced.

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
	act.Sync = newHistorySync(v, WaiverUpgrade)
	return do("the upgrade is committed; acquiring the leader key", act).wake(raceRetry)
}

// StreamsUpgraded reports whether m is a standby of the new version. Only the timeline shows that, because m may not
// have updated its key since the commit.
func (c *Cluster) StreamsUpgraded(m *Member) bool {
	return m.State == StateRunning && m.Timeline > c.Upgrade.Timeline &&
		(m.ReplicationState == "streaming" || m.Tags.NoStream)
}

// rebuiltBefore returns a standby that must stream before this outdated one is rebuilt, or "". Outdated members take
// turns in the order of their names.
func rebuiltBefore(v *View) string {
	c := &v.Store.Cluster
	for i := range c.Members {
		m := &c.Members[i]
		otherFollower := m.Name != v.Self.Name && m.Name != c.Leader.Name && !c.Keeps(m.Name)
		goesFirst := m.State != StateOutdated || m.Name < v.Self.Name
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
				m.State == StateOutdated && m.Name > v.Self.Name) {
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
