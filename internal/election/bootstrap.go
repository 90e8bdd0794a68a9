package election

import (
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This file decides which member bootstraps a cluster that does not exist in the store.

// bootstrap reports whether there is no leader and the bootstrap state is s.
func (v *View) bootstrap(s BootstrapState) bool {
	return v.noLeader() && v.Store.Cluster.Initialize.State == s
}

// fillable reports whether the data directory contains neither valuable data nor evidence that the cluster exists. An
// unfinished clone is no such evidence for a standby cluster, which is bootstrapped by cloning.
func fillable(v *View) bool {
	disposable := !v.Local.OfCluster || v.Policy.StandbyCluster
	return v.Local.Data == DataEmpty || v.Local.Data == DataPartial && disposable
}

// hasOrigin reports whether the cluster can be created. A standby cluster needs the remote cluster's address or a
// backup.
func hasOrigin(v *View) bool {
	return !v.Policy.StandbyCluster || v.Policy.Remote.ConnURL != "" || v.Policy.MayRestore
}

// origin returns the source to clone the cluster from, or the zero value for a new cluster. A source without an address
// means a backup.
func origin(v *View) Source {
	if !v.Policy.StandbyCluster {
		return Source{}
	}
	return Source{Name: pgstate.RemoteCluster, ConnURL: v.Policy.Remote.ConnURL}
}

// mayBootstrap reports whether this member is allowed and ready to bootstrap the cluster.
func mayBootstrap(v *View) bool {
	canCreateData := fillable(v) && hasOrigin(v) && v.down()
	allowed := v.Self.MayBootstrap && !v.Self.Tags.NoFailover
	canLead := v.Fencer.Unmet == "" && v.Lease != 0
	if !canCreateData || !allowed || !canLead {
		return false
	}
	return uninspectedMembers(v) <= 0
}

// ReportsEmpty returns the value of Member.Empty for the local member.
func ReportsEmpty(v *View) bool { return v.Self.BootstrapMembers > 1 && fillable(v) }

// uninspectedMembers returns how many more members must report the content of their data directory before a new cluster
// may be created. One of them could have the data of a cluster whose store was lost. A member that reports data counts,
// because the bootstrap is then refused with a more specific error.
func uninspectedMembers(v *View) int {
	missing := v.Self.BootstrapMembers - 1
	for _, m := range v.Store.Cluster.Members {
		if m.Name != v.Self.Name && (m.Empty || hasData(m)) {
			missing--
		}
	}
	return missing
}

func claimBootstrap(v *View, reason string, claim ClaimBootstrap) Plan {
	if v.retryIn(JobBootstrap) > 0 {
		return waitFor(v, JobBootstrap, "bootstrap")
	}
	return do(reason, claim)
}

func waitForClaim(v *View) Plan {
	switch {
	case !hasOrigin(v):
		return problem("cannot bootstrap a standby cluster: neither the address of the remote cluster nor a method "+
			"to restore its backup is configured",
			"setting standby_cluster.host in bootstrap.dcs, or adding a no_leader method to "+
				"standby_cluster.create_replica_methods")
	case v.Local.OfCluster && !v.Policy.StandbyCluster:
		return problem(
			"the cluster is missing from the consensus store, but an unfinished clone in the data directory "+
				"shows that it exists; not bootstrapping a new one", "starting a member that has the data",
		)
	case v.Fencer.Unmet != "":
		return problem("this member cannot bootstrap the cluster: "+v.Fencer.Unmet,
			"another member that can bootstrap it")
	case v.Local.Data == DataForeign:
		return problem("this member cannot bootstrap the cluster: "+v.Local.DataDetail,
			"emptying the data directory, or setting a different data_dir")
	case v.Self.MayBootstrap && uninspectedMembers(v) > 0:
		return waits(fmt.Sprintf("not creating a new cluster yet: %d of %d members have not reported an empty "+
			"data directory", uninspectedMembers(v), v.Self.BootstrapMembers),
			"starting all members, or lowering pgha.bootstrap_members (in the Helm chart: replicas)")
	case v.Self.MayBootstrap && v.Lease == 0 && v.Local.Data == DataEmpty:
		return waits("waiting for a lease from the consensus store, which is needed to claim the bootstrap",
			"a lease from the store")
	}
	p := waits("waiting for another member to bootstrap the cluster",
		"a member with a bootstrap section and an empty data directory")
	p.Problem = v.Local.Data != DataEmpty
	return p
}

func waitForBootstrap(v *View) Plan {
	switch runner := v.Store.Cluster.Initialize.Runner; runner {
	case v.Self.Name:
		return problem("this member holds the bootstrap claim but cannot bootstrap: PostgreSQL is running or the "+
			"data directory is not empty",
			"expiry of its lease, or running pghactl store delete initialize")
	case "":
		return problem("a bootstrap was started by an unknown member and has not finished",
			"completion of the bootstrap, or running pghactl store delete initialize")
	default:
		return waits("waiting for "+runner+" to bootstrap the cluster", "completion of the bootstrap").wake(time.Second)
	}
}

// A store that lost its data is indistinguishable from one that never had a cluster. Only the members' data directories
// show the difference.

// MemberWithData returns the name of another member that has data, or "" if none is known. While one exists, no new
// cluster is bootstrapped, because clients would be routed to an empty database.
func MemberWithData(c Cluster, self string) string {
	if names := MembersWithData(c, self); len(names) > 0 {
		return names[0]
	}
	return ""
}

// wasPrimary reports whether the data directory was last used by a primary.
func wasPrimary(v *View) bool {
	return v.Local.Data == DataCluster && !v.Local.Signal && v.Local.SystemID != ""
}

// possibleLaterLeader returns a member that may have led after this one, or "". That is a member that existed when this
// one last observed a leader and has not registered in the new store yet, or a member on a later timeline.
func possibleLaterLeader(v *View) string {
	for _, name := range v.Local.Members {
		if v.Store.Cluster.member(name) == nil {
			return name
		}
	}
	return onLaterTimeline(v)
}

func onLaterTimeline(v *View) string {
	for i := range v.Store.Cluster.Members {
		if m := &v.Store.Cluster.Members[i]; m.Name != v.Self.Name &&
			max(m.Timeline, m.DownTimeline) > v.Local.Timeline {
			return m.Name
		}
	}
	return ""
}

// MembersWithData returns the sorted names of the other members that have data.
func MembersWithData(c Cluster, self string) []string {
	names := []string{}
	for _, m := range c.Members {
		if m.Name != self && hasData(m) {
			names = append(names, m.Name)
		}
	}
	slices.Sort(names)
	return names
}

func hasData(m Member) bool {
	return m.DataID != "" || slices.Contains([]string{"primary", "replica", "demoted", roleStandbyLeader}, m.Role)
}

// MayInitializeFromData reports whether this member's data may become the cluster's data if an operator names it as the
// candidate: there is no leader, and the store has no system identifier. A standby never does this automatically,
// because its primary may only be slow to start.
func MayInitializeFromData(v View) bool {
	c := &v.Store.Cluster
	hasData := v.Local.SystemID != "" && v.Local.Data == DataCluster
	return !c.Leader.Present && c.Initialize.State == BootstrapNever && hasData
}

// bootstrappedHere reports whether the directory marked as unfinished is a new cluster that this member has already
// published. The next observation clears the mark. No other member has this data yet.
func bootstrappedHere(v *View) bool {
	return v.Local.NewCluster && !v.Policy.StandbyCluster && v.Store.Cluster.LeaderEpoch.Holder == v.Self.Name
}
