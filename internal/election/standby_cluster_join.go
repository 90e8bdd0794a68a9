package election

import (
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/scaled"
)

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
