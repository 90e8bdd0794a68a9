package election

import (
	"fmt"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This file decides whether a standby keeps its relation files after a major upgrade (docs/concepts/safety.md, "Reusing
// a standby's files"). Reuse ends the old version on that member, so it has all the conditions of a deletion.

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
