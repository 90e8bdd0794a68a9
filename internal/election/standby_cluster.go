package election

import (
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/scaled"
)

// A cluster with a primary becomes a standby cluster when standby_cluster is added to its configuration. The section is
// present only while the cluster is, or may become, a standby cluster, so its presence guarantees that no server is
// made writable.

// mustStepDown reports whether this member leads a cluster that is to become a standby cluster, and its server is a
// primary or was one when it stopped.
func (v *View) mustStepDown() bool {
	isPrimary := v.primary() || v.down() && !v.Local.Signal
	return v.leadsStandbyCluster() && !v.Policy.Pause && isPrimary
}

// steppedDown reports whether the server has stopped for that purpose and may start as a standby.
func (v *View) steppedDown() bool {
	r := v.Result(JobHandOver)
	succeeded := r.At != 0 && r.Err == ""
	return v.down() && succeeded && r.For == v.Store.Cluster.ConfigRev
}

// memberNamedAsRemote returns the member of this cluster that standby_cluster points to, or "".
func memberNamedAsRemote(v *View) string {
	hosts, port, _ := strings.Cut(strings.TrimPrefix(v.Policy.Remote.ConnURL, "postgres://"), ":")
	for _, m := range v.Store.Cluster.Members {
		at, _, _ := strings.Cut(strings.TrimPrefix(m.ConnURL, "postgres://"), "/")
		if host, p, _ := strings.Cut(at, ":"); p == port && slices.Contains(strings.Split(hosts, ","), host) {
			return m.Name
		}
	}
	return ""
}

// stepDownRefusal returns the reason why the primary cannot step down, or "" if it can or has not tried yet.
func stepDownRefusal(v *View) string {
	if name := memberNamedAsRemote(v); name != "" && v.Policy.Remote.ConnURL != "" {
		return "standby_cluster points to " + name + ", which is a member of this cluster"
	}
	if r := v.Result(JobHandOver); r.For == v.Store.Cluster.ConfigRev {
		return r.Err
	}
	return ""
}

// remoteAdvanced reports whether this standby has WAL from a timeline that the remote cluster created. The remote
// cluster then has every commit ever acknowledged here, so any member may lead this cluster.
func (v *View) remoteAdvanced() bool {
	r := &v.Store.Cluster.LeaderEpoch
	fed := v.Local.Streaming || v.Policy.Remote.ConnURL == "" && v.Local.Timeline > r.ParentTimeline
	return fed && v.Local.Timeline != r.ParentTimeline && v.Local.Timeline != r.NextTimeline
}

// divergedFromRemote reports whether the history of a standby cluster's leader has diverged from the remote cluster's.
func (v *View) divergedFromRemote() bool {
	d := v.diverged()
	diverged := v.Local.DivergenceFor == v.LeaderLease.Revision && cannotFollow(d)
	disconnected := v.Policy.Remote.ConnURL != "" && !v.Local.Streaming
	return diverged && disconnected && !v.Policy.Pause
}

// ledByStandby reports whether the last leader led a standby cluster, as this member will, so that any leader gets
// missing WAL from the remote cluster. The timeline IDs that its epoch skipped show this (see ForeignTimelines).
func ledByStandby(v *View) bool {
	r := &v.Store.Cluster.LeaderEpoch
	return v.Policy.StandbyCluster && r.NextTimeline > r.ParentTimeline+ForeignTimelines
}

// lastOfStandbyCluster reports whether all other members of a standby cluster are present and have lost their data.
// Waiting for them cannot recover any WAL, and the remote cluster has the rest.
func lastOfStandbyCluster(v *View) bool {
	c := &v.Store.Cluster
	hasRemote := v.Policy.StandbyCluster && v.Policy.Remote.ConnURL != ""
	if !hasRemote || MemberWithData(*c, v.Self.Name) != "" {
		return false
	}
	return v.Local.Members != nil &&
		!slices.ContainsFunc(v.Local.Members, func(name string) bool { return c.member(name) == nil })
}

// lostByAll reports whether no eligible member of a standby cluster is known to have data, and there is a remote
// cluster to clone.
func lostByAll(v *View) bool {
	c := &v.Store.Cluster
	return v.Policy.StandbyCluster && v.Policy.Remote.ConnURL != "" &&
		!slices.ContainsFunc(MembersWithData(*c, v.Self.Name),
			func(name string) bool { return !c.member(name).Tags.NoFailover })
}

// onlyMember reports whether the cluster has no other member.
func (v *View) onlyMember() bool {
	return !slices.ContainsFunc(v.Store.Cluster.Members, func(m Member) bool { return m.Name != v.Self.Name })
}

// hasLeftoverSyncKey reports whether a standby cluster still has the sync key of its time as a primary cluster. That
// key would bar every member whose data ID has changed from leading.
func (v *View) hasLeftoverSyncKey() bool {
	return v.Store.Cluster.Sync.ModRevision != 0 && v.Policy.Sync.Mode == SyncOff
}

// rebuildRequested reports whether an operator wants the data of this standby cluster's leader replaced.
func (v *View) rebuildRequested() bool {
	c, requested := v.command(CommandReinit)
	return requested && c.FromRemote && v.Policy.StandbyCluster
}

func rebuildFromRemote(v *View) Plan {
	const reason = "an operator requested reinitialization from the remote cluster"
	if v.hasLeftoverSyncKey() {
		return do(reason, DeleteSync{}).wake(time.Second)
	}
	return do(reason, Clone{Source: pgstate.RemoteCluster, ConnURL: v.Policy.Remote.ConnURL})
}

// rejoinRemote returns the leader of a standby cluster to the remote history, by pg_rewind or a clone. Either leaves no
// usable data if interrupted, so another member must have data. The other members then follow as they would any leader.
func rejoinRemote(v *View) Plan {
	r, reason := v.Policy.Remote, "the local timeline has diverged from the remote cluster's: "+v.Local.DivergenceDetail
	switch {
	case v.diverged() == DivergenceOtherSystem:
		p := problem(reason, "a different remote cluster, or a new standby cluster with empty data directories")
		if v.Now-v.Local.DivergedAt > compareInterval { // the address may have briefly belonged to another server
			p.Actions = []Action{Follow{Upstream: r.Name, ConnURL: r.ConnURL}}
		}
		return p.wake(compareInterval)
	case !v.onlyMember() && !v.anotherCouldLead(false):
		return waits(reason, "another running member that has data").wake(time.Second)
	case v.hasLeftoverSyncKey():
		return problem(reason, "", DeleteSync{}).wake(time.Second)
	case v.diverged() == DivergenceRewind && v.Policy.UseRewind && shouldRetryRewind(v):
		if v.retryIn(JobRewind) > 0 {
			return waitFor(v, JobRewind, "pg_rewind")
		}
		return problem(reason, "", Rewind{Source: r.Name, ConnURL: r.ConnURL})
	case v.retryIn(JobClone) > 0:
		return waitFor(v, JobClone, "cloning the remote cluster")
	}
	return problem(reason, "", Clone{Source: r.Name, ConnURL: r.ConnURL})
}

// Existing data can form a standby cluster without a clone if the remote cluster has all of its WAL.

// mayJoinRemote reports whether the local data can be compared with the remote cluster for that purpose.
func mayJoinRemote(v *View) bool {
	l := &v.Local
	newStandbyCluster := v.bootstrap(BootstrapNever) && v.Policy.StandbyCluster && v.Policy.Remote.ConnURL != ""
	hasData := l.Data == DataCluster && l.SystemID != ""
	if !newStandbyCluster || !hasData {
		return false
	}
	return (v.standby() || v.down()) && mayHaveMore(v) == ""
}

// mayHaveMore returns a member that may have WAL that the remote cluster lacks and would lose it by following this
// member, or "". That is a former primary, or an absent member that may have led since.
func mayHaveMore(v *View) string {
	for i := range v.Store.Cluster.Members {
		m := &v.Store.Cluster.Members[i]
		hasLed := m.Role == "primary" || m.Role == "promoted" || m.Role == "demoted"
		if m.Name != v.Self.Name && hasLed {
			return m.Name
		}
	}
	return possibleLaterLeader(v)
}

// RemoteComparison is the result of checking whether the remote cluster has all of the local WAL.
type RemoteComparison struct {
	At Instant // time of the check; zero if none was made
	Of string  // the ConnURL that was checked
	// Diverged is true if the remote cluster continued without some of the local WAL, which would be lost by following
	// it.
	Diverged bool
	// Behind is the number of WAL bytes that the remote cluster, as a standby, lacks but may still receive.
	Behind uint64
	Detail string // human-readable
}

// divergedRecheckInterval is the interval between checks of a remote cluster that has diverged. An operator usually
// intervenes before then.
const divergedRecheckInterval = 5 * scaled.Minute

// remoteCheckFresh reports whether the comparison with the remote cluster is recent.
func remoteCheckFresh(v *View) bool {
	r := &v.Local.Remote
	recentlyDiverged := r.Diverged && v.Now-r.At < divergedRecheckInterval
	return r.At != 0 && (v.Now-r.At < compareInterval || recentlyDiverged)
}

// remoteHasAllWAL reports whether a recent comparison showed that the remote cluster has all of the local WAL.
func remoteHasAllWAL(v *View) bool {
	r := &v.Local.Remote
	contained := !r.Diverged && r.Behind == 0
	return mayJoinRemote(v) && remoteCheckFresh(v) && contained
}

// remoteMayLack reports whether the local data is a former primary's and the remote cluster of this standby cluster may
// have continued without some of its WAL.
func remoteMayLack(v *View) bool {
	l := &v.Local
	follower := v.Policy.StandbyCluster && !v.LeaderLease.Held()
	stoppedPrimary := v.down() && l.Data == DataCluster && !l.Signal
	if !follower || !stoppedPrimary {
		return false
	}
	confirmed := remoteCheckFresh(v) && !l.Remote.Diverged
	return !confirmed && !v.lossAccepted()
}

// lossAccepted reports whether WAL that exists only in the local data has been abandoned, either by an operator who
// specified its timeline or by a failover within this cluster.
func (v *View) lossAccepted() bool {
	tl := v.Local.Timeline
	return tl != 0 && (tl <= v.Policy.DiscardUpTo || tl < clusterTimeline(&v.Store.Cluster))
}

// keepForRemote leaves a former primary's data untouched and compares it with the remote cluster.
func keepForRemote(v *View) Plan {
	why, r := "this member has a former primary's data, and ", v.Result(JobCompare)
	switch {
	case v.Policy.Remote.ConnURL == "":
		why += "standby_cluster has no host to check whether the remote cluster has all of its WAL"
	case remoteCheckFresh(v):
		why += "the remote cluster has diverged and lacks some of its WAL: " + v.Local.Remote.Detail
	case v.retryIn(JobCompare) == 0:
		return do(why+"the remote cluster may lack some of its WAL", CompareHistory{Leader: pgstate.RemoteCluster})
	default:
		why += "the check whether the remote cluster has all of its WAL failed: " + r.Err
	}
	p := problem(
		why,
		"to discard the data that only this member has, run pghactl reinit CLUSTER "+v.Self.Name+
			"; to keep it, back up the data directory before running that or pghactl promote-cluster",
	)
	if v.noLeader() {
		p = problem(why, "to accept writes here, run pghactl promote-cluster; to discard the data that only this "+
			"member has, empty the data directory so that it is cloned")
	}
	if c, requested := v.command(CommandRestart); requested {
		p.Actions = append(p.Actions, RefuseCommand{Command: c.ID, Why: why})
	}
	return p.wake(time.Second)
}

// joinRefusal returns the plan that explains why the local data cannot form a standby cluster, and how to resolve that.
func joinRefusal(v *View) Plan {
	const instead = "emptying the data directory so that the remote cluster is cloned, or removing standby_cluster " +
		"to form an independent cluster"
	why := "the data directory is a former primary's"
	if v.Local.Signal {
		why = "the data directory is a former standby's"
	}
	switch r := v.Result(JobCompare); {
	case v.Policy.Remote.ConnURL == "":
		why += ", but without standby_cluster.host it cannot be compared with the remote cluster"
	case mayHaveMore(v) != "":
		return problem(
			"cannot initialize the standby cluster in the consensus store: "+mayHaveMore(v)+
				" may have data that the remote cluster lacks",
			"initializing the standby cluster from "+mayHaveMore(
				v,
			)+"; or, to discard the data that only that member has, run pghactl failover --candidate "+v.Self.Name,
		).wake(time.Second)
	case remoteCheckFresh(v):
		why += ", and the remote cluster lacks some of its WAL: " + v.Local.Remote.Detail
	case r.Err != "":
		why += ", and the check whether the remote cluster has all of its WAL failed: " + r.Err
	}
	return problem("cannot initialize the standby cluster in the consensus store: "+why, instead).wake(time.Second)
}
