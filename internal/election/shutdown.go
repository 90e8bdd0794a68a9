package election

import (
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// ReleaseTimeout is how long a stopping member tries to release the leader key while the store is unresponsive. After
// that the key expires with its lease. Waiting longer would not speed up the failover, and the machine may be shutting
// down.
const ReleaseTimeout = 3 * time.Second

// syncRemovalLoops is the number of loop_wait periods that a member waits, before it stops its server, for the primary
// to remove it from the synchronous set (row H-137).
const syncRemovalLoops = 2

// Leaving reports whether this standby's server is about to be stopped deliberately. Its member key then carries the
// nosync tag, so that the primary, whether pgha or Patroni, removes it from the synchronous set before commits block on
// it (row H-137).
func Leaving(v *View) bool {
	if v.LeaderLease.Held() || v.Local.Role != pgstate.RoleStandby {
		return false
	}
	_, restart := v.command(CommandRestart)
	restarting := restart || v.Job.Kind == JobRestart || v.Policy.Slots.KeepAll && slotsDue(v)
	return v.Stopping || restarting || v.restoreRequested()
}

// awaitsSyncRemoval reports whether a stop requested at the given time must still wait for the primary to remove this
// standby from the synchronous set. It never waits for a primary that cannot do so: one that is absent, is not known to
// be alive, or has no other standby and must keep the set.
func (v *View) awaitsSyncRemoval(requestedAt Instant) bool {
	c := &v.Store.Cluster
	synchronous := !v.Policy.Pause && c.Sync.Active() && !v.Self.Tags.NoSync
	if !Leaving(v) || !synchronous {
		return false
	}
	frozen := v.Local.Freeze.Recorded || v.frozen()
	receiving := v.Local.Server == ServerRunning && v.Local.Streaming && !frozen
	leaderOwnsSet := v.Fresh() && c.Leader.Present && strings.EqualFold(c.Leader.Name, c.Sync.Leader)
	if !receiving || !leaderOwnsSet {
		return false
	}
	return c.Sync.canRemove(v.Self.Name, v.Policy.Sync.Strict) && v.Now < requestedAt+v.syncRemovalTimeout()
}

func (v *View) syncRemovalTimeout() time.Duration { return syncRemovalLoops * v.Policy.LoopWait }

// canRemove reports whether commits may wait for the named member and the leader could remove it from the set.
func (s SyncState) canRemove(name string, strict bool) bool {
	sets := [][]string{s.Standbys}
	if s.QuorumConfig != nil {
		for _, set := range s.QuorumConfig.Sets {
			sets = append(sets, set.Names())
		}
	}
	named := func(names []string) bool {
		return slices.ContainsFunc(names, func(n string) bool { return strings.EqualFold(n, name) })
	}
	onlyStandby := strict && len(sets[len(sets)-1]) == 1 && named(sets[len(sets)-1])
	return !onlyStandby && slices.ContainsFunc(sets, named)
}

// waitForSyncRemoval returns the plan while awaitsSyncRemoval holds.
func (v *View) waitForSyncRemoval(prefix string, requestedAt Instant) Plan {
	return Plan{
		Reason: prefix + "; waiting for the primary to remove this member from the synchronous set",
		Change: "removal from the synchronous set, or a timeout of " + v.syncRemovalTimeout().String(),
		Wake:   max(requestedAt+v.syncRemovalTimeout()-v.Now, time.Millisecond),
	}
}

func withdrawVoteToStop(v *View) Plan {
	w := WithdrawVote{Revision: ownVoteRevision(v)}
	if l := v.Store.Cluster.Leader; l.Present && l.ModRevision == v.against() {
		w.LeaderRevision = l.ModRevision
	}
	return do("the agent is shutting down; withdrawing its failover vote", w).wake(freezeWake)
}

// MustStopNow reports whether a shutdown in progress must become a demotion, as in the rules lease.expiring and
// lease.taken. released is true if this member has itself given up the key, after its shutdown checkpoint.
func MustStopNow(v *View, released bool) bool {
	fenced := v.LeaderLease.Held() && v.Fencer.Armed && !v.Policy.Pause
	return fenced && (v.Now >= v.LeaderLease.DemoteAt(v.Policy.Margin) || v.keyTaken() && !released)
}

// Successors returns the members that may lead after this leader has shut down, however much they lag. It omits those
// that may have diverged, because their WAL position proves nothing.
func Successors(v *View) (all []Member) {
	if keptMemberReady(v) {
		return nil // the old version leads next, and cannot archive this server's WAL
	}
	for _, m := range v.Store.Cluster.Members {
		_, streams := walsender(v, m.Name)
		sameHistory := streams || m.Timeline != 0 && m.Timeline == v.Local.Timeline
		if sameHistory && maySucceed(v, m.Name) {
			all = append(all, m)
		}
	}
	return all
}

// KeyAwaited reports whether another member could lead if this one released the leader key. It cannot be released
// while the store fails, and the snapshot may then list members that have stopped.
func KeyAwaited(v *View) bool {
	if v.Store.FailingAt != 0 && v.Store.FailingAt == v.Now {
		return false
	}
	return slices.ContainsFunc(v.Store.Cluster.Members, func(m Member) bool { return maySucceed(v, m.Name) })
}

func maySucceed(v *View, name string) bool {
	return name != v.Self.Name && memberRefusal(v, name) == "" && !SyncExcludes(v.Store.Cluster.Sync, name)
}

// TooFewToCommit reports whether commits are impossible until a stopped or lost member returns, whichever member leads.
// strict is true in strict synchronous mode. The member leaving, if any, counts as stopped.
func (c *Cluster) TooFewToCommit(strict bool, leaving string) bool {
	running := 0
	for i := range c.Members {
		if m := &c.Members[i]; m.State != StateStopped && m.Name != leaving {
			running++
		}
	}
	return running == 0 || running == 1 && strict && c.Sync.Waiver == ""
}
