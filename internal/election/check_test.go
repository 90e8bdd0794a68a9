package election

import (
	"fmt"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// faults lists the problems with the plan for a View. It is independent of the rules and of the guard, but also reports
// any guard violation.
func faults(v View, p Plan) []string {
	var bad []string
	fail := func(format string, args ...any) { bad = append(bad, fmt.Sprintf(format, args...)) }
	if p.Rule == ruleRefused || p.Rule == ruleNone {
		fail("bug rule applied: %s", p)
	}
	if why := Violation(v, p); why != "" {
		fail("the guard would refuse: %s", why)
	}
	if p.Wake < 0 {
		fail("negative wake %s", p.Wake)
	}
	if p.Reason == "" {
		fail("no reason")
	}
	if v.Stopping && !progresses(p) {
		fail("no progress while stopping")
	}
	for _, a := range p.Actions {
		if why := fault(v, a); why != "" {
			fail("%s: %s", a, why)
		}
	}
	return bad
}

// progresses reports whether a shutdown advances: the plan has an action, waits for a job, is complete, or waits for
// the first observation of the server.
func progresses(p Plan) bool {
	return len(p.Actions) > 0 || p.Rule == "stop.done" || p.Rule == "job.running" || p.Rule == "local.unobserved" ||
		p.Rule == "stop.announce" && p.Wake > 0
}

// safeLeaderLease reports whether the member holds the key by revision with more than two safe margins left.
func safeLeaderLease(v View) bool {
	o, c := v.LeaderLease, v.Store.Cluster
	left := max(o.Sent, o.Promised) + o.TTL - v.Now
	newer := c.Revision > o.Revision && c.Leader.Present && c.Leader.ModRevision != o.Revision
	return o.Revision != 0 && !newer && left > 2*MarginFloor(o.TTL) && left > 2*v.Policy.Margin
}

// armedForTheLastLeaderEpoch reports whether the local server was the last one allowed to write.
func armedForTheLastLeaderEpoch(v View) bool {
	r := v.Store.Cluster.LeaderEpoch
	return r.ModRevision != 0 && v.Fencer.Revision == r.ModRevision && r.Holder == v.Self.Name &&
		v.Local.Role == pgstate.RolePrimary && !v.Store.Vacancy.Replaced
}

func makesWritable(v View, a Action) bool {
	switch a.(type) {
	case Promote, StartPrimary, HandOver:
		return true
	case RestartServer:
		return v.Local.Role != pgstate.RoleStandby
	}
	return false
}

func fault(v View, a Action) string {
	c := &v.Store.Cluster
	copied, isCopy := a.(Clone)
	switch {
	case isCopy && copied.Source == "" && !c.Leader.Present && v.LeaderLease.Revision == 0 &&
		(v.Local.Data == DataEmpty || v.Local.Data == DataPartial):
		return "" // restoring a backup into an empty directory
	case makesWritable(v, a) && !safeLeaderLease(v):
		return "writable without a leader lease"
	case makesWritable(v, a) && !v.Fencer.Alive:
		return "writable without a fencer"
	case isDestructive(a) && v.Policy.StandbyCluster && v.standby() &&
		(a == Action(Rewind{Source: pgstate.RemoteCluster, ConnURL: v.Policy.Remote.ConnURL}) ||
			a == Action(Clone{Source: pgstate.RemoteCluster, ConnURL: v.Policy.Remote.ConnURL})):
		return "" // the standby leader rejoins the remote cluster, which has the writes
	case isDestructive(a) && v.LeaderLease.Revision != 0:
		return "the key holder's data is destroyed"
	case isDestructive(a) && (!c.Leader.Present || c.Leader.Name == v.Self.Name):
		return "data is destroyed while no other member is the leader"
	case isDestructive(a) && (v.Local.Data == DataUnknown || v.Local.Server == ServerUnknown ||
		v.Local.Data == DataForeign || v.Local.Data == DataUnreadable):
		return "unknown data is destroyed"
	case isDestructive(a) && v.Local.Server != ServerDown && v.Local.Role == pgstate.RoleUnknown && !v.Local.Signal:
		return "data of a server of unknown role is destroyed"
	case IsJob(a) && v.Job.Kind != JobNone:
		return "a second job"
	}
	if why := syncFault(v, a); why != "" {
		return why
	}
	switch a := a.(type) {
	case ReleaseLeader:
		if v.Local.Server != ServerDown && (!v.Policy.StandbyCluster || !v.standby() || v.Fencer.Promoted) {
			return "the key is released while the server may write"
		}
	case AcquireLeader:
		if v.Lease == 0 || c.Leader.Present {
			return "the key is acquired without a lease or while it exists"
		}
		if v.Store.Vacancy.LeaseExpired != pgstate.Yes && c.Release == (Release{}) &&
			v.Now-v.Store.Vacancy.Since < v.Policy.TTL &&
			(c.LeaderEpoch.Epoch != 0 || c.Status.ModRevision != 0) && !safeLeaderLease(v) &&
			!armedForTheLastLeaderEpoch(v) &&
			(v.Local.Role != pgstate.RolePrimary || lastPromoted(&v) != v.Self.Name) {
			return "the key is acquired while its last holder may still write"
		}
	case Demote:
		paused := v.Policy.Pause && !v.storeSuperseded() // a store that the cluster has left cannot pause it
		if paused && v.Local.SystemID == testSystem && v.Local.Data == DataCluster {
			return "a demotion while paused"
		}
	case StartStandby, Clone, Rewind:
		if v.Stopping {
			return "a start while stopping"
		}
	case Follow:
		if a.Upstream == v.Self.Name {
			return "it follows itself"
		}
	}
	return ""
}

// syncFault is like fault for actions that affect votes and acknowledged commits.
func syncFault(v View, a Action) string {
	c, f := v.Store.Cluster, v.Local.Freeze
	towards := func(upstream string) string {
		vote, _ := c.Vote(v.Self.Name)
		if upstream != "" && c.Leader.Present &&
			(f.Recorded && f.LeaderRevision == c.Leader.ModRevision || vote.LeaderRevision == c.Leader.ModRevision) {
			return "the member follows the leader that it is frozen against"
		}
		return ""
	}
	switch a := a.(type) {
	case Follow:
		return towards(a.Upstream)
	case StartStandby:
		return towards(a.Upstream)
	case Clone:
		return towards(a.Source)
	case Rewind:
		return towards(a.Source)
	case AcquireLeader:
		if v.Fencer.PromiseUntil > v.Now && !v.LeaderLease.Held() && c.Release.ModRevision <= c.LeaderEpoch.ModRevision {
			return "a promise is broken"
		}
	case QuorumFailover:
		followsNone := !v.Local.Streaming && (!c.Leader.Present || c.Leader.Name == v.Self.Name)
		if !f.Proven && (v.frozen() || !followsNone) || v.LeaderLease.Held() || len(a.Votes) == 0 ||
			len(a.Sync.QuorumConfig.Sets) <= len(c.Sync.QuorumConfig.Sets) || v.Policy.Pause || v.Policy.Sync.TimeOnly {
			return "a quorum failover without its preconditions"
		}
	case CastVote:
		if !f.Recorded || !f.Proven || v.LeaderLease.Held() {
			return "a vote from a server that may still acknowledge commits"
		}
	case Thaw:
		if vote, _ := c.Vote(v.Self.Name); vote.Active() || f.VoteSent {
			return "the member thaws with an outstanding vote"
		}
	case SetSync:
		open := len(c.Sync.Standbys) > 0 || c.Sync.QuorumConfig != nil && len(c.Sync.QuorumConfig.Sets) > 0
		if a.Setting.Wait == 0 && c.Sync.Leader != "" && open {
			return "commits wait for no standby while a failover is allowed"
		}
	case FreezeServer:
		if v.LeaderLease.Held() || v.Local.Role != pgstate.RoleStandby {
			return "a freeze of a server that is not a standby"
		}
	}
	return ""
}

func mustBeSound(t testing.TB, v View) (Plan, bool) {
	p := Decide(v)
	bad := faults(v, p)
	if len(bad) > 0 {
		t.Errorf("%v\nplan: %s\nview: %+v", bad, p, v)
	}
	return p, len(bad) == 0
}

func TestDecide_RowsAreSound(t *testing.T) {
	for _, r := range allRows() {
		if _, ok := mustBeSound(t, r.build()); !ok {
			t.Logf("row %s/%s", r.rule, r.name)
		}
	}
}

// isDestructive reports whether the action moves, overwrites or removes data.
func isDestructive(a Action) bool {
	switch a.(type) {
	case Rewind, Clone:
		return true
	default:
		return false
	}
}
