package election

import (
	"slices"
	"time"
)

// Who makes a cluster that etcd knows nothing of?

// bootstrap says that nobody leads, and how far the cluster's first start has come.
func (v *View) bootstrap(s BootstrapState) bool {
	return v.nobodyLeads() && v.Store.Cluster.Initialize.State == s
}

// fillable says that the directory holds nothing of worth, nor a sign that the cluster exists. What is to be a standby cluster is made by a
// copy, too.
func fillable(v *View) bool {
	return v.Local.Data == DataEmpty || v.Local.Data == DataPartial && (!v.Local.OfCluster || v.Policy.StandbyCluster)
}

// knowsOrigin says that there is something to make the cluster from: a standby cluster is a copy of the remote one, or of its backup.
func knowsOrigin(v *View) bool {
	return !v.Policy.StandbyCluster || v.Policy.Remote.ConnURL != "" || v.Policy.MayRestore
}

// origin is what the cluster is a copy of; none: it is a new one. Without an address there is a backup alone.
func origin(v *View) Source {
	if !v.Policy.StandbyCluster {
		return Source{}
	}
	return Source{Name: RemoteCluster, ConnURL: v.Policy.Remote.ConnURL}
}

// mayMakeCluster says that this member may make the cluster, and has where.
func mayMakeCluster(v *View) bool {
	return fillable(v) && knowsOrigin(v) && v.Self.MayBootstrap && !v.Self.Tags.NoFailover && v.Fencer.Lacks == "" && v.Lease != 0 && v.down()
}

func claimBootstrap(v *View, reason string, claim ClaimBootstrap) Plan {
	if v.notYet(JobBootstrap) > 0 {
		return waitFor(v, JobBootstrap, "the bootstrap")
	}
	return do(reason, claim)
}

func waitForClaim(v *View) Plan {
	switch {
	case !knowsOrigin(v):
		return trouble("a standby cluster is a copy of the remote one, and the configuration names neither its address nor a way to restore its backup",
			"in bootstrap.dcs standby_cluster.host, or a method in standby_cluster.create_replica_methods that has no_leader")
	case v.Local.OfCluster && !v.Policy.StandbyCluster:
		return trouble("etcd knows of no cluster, and there was one: a copy of it was begun here", "the start of a member that has the data")
	case v.Fencer.Lacks != "":
		return trouble("this member does not make the cluster: "+v.Fencer.Lacks, "another member that may")
	case v.Local.Data == DataForeign:
		return trouble("this member does not make the cluster: "+v.Local.DataDetail, "an empty directory, or another data_dir")
	}
	p := waits("waiting for another member to make the cluster", "a member with a bootstrap section and an empty data directory")
	p.Trouble = v.Local.Data != DataEmpty
	return p
}

func waitForBootstrap(v *View) Plan {
	switch runner := v.Store.Cluster.Initialize.Runner; runner {
	case v.Self.Name:
		return trouble("this member was to make the cluster, and a server or other data stand in the way here",
			"the end of its lease, or an operator who removes the initialize key")
	case "":
		return trouble("somebody began to make the cluster, and nothing says who", "its end, or an operator who removes the initialize key")
	default:
		return waits("waiting for "+runner+" to make the cluster", "a leader").wake(time.Second)
	}
}

// A store that was lost looks like one that never held a cluster. What the members have tells the difference.

// HolderOfData names another member that has data; empty: none is known to. While there is one, no new cluster is
// made: clients would be led to an empty database in place of theirs.
func HolderOfData(c Cluster, self string) string {
	if names := HoldersOfData(c, self); len(names) > 0 {
		return names[0]
	}
	return ""
}

// wasPrimary says that the directory holds a cluster that a primary left.
func wasPrimary(v *View) bool {
	return v.Local.Data == DataCluster && !v.Local.Signal && v.Local.SystemID != ""
}

// ledSince names a member that may have led after this one: one that was there when this one last saw a leader and has not
// published itself in the new store yet, or one with data of a later timeline; empty: none.
func ledSince(v *View) string {
	for _, name := range v.Local.Members {
		if v.Store.Cluster.member(name) == nil {
			return name
		}
	}
	return onLaterTimeline(v)
}

func onLaterTimeline(v *View) string {
	for i := range v.Store.Cluster.Members {
		if m := &v.Store.Cluster.Members[i]; m.Name != v.Self.Name && max(m.Timeline, m.DownTimeline) > v.Local.Timeline {
			return m.Name
		}
	}
	return ""
}

// HoldersOfData are the other members that have data, sorted by name.
func HoldersOfData(c Cluster, self string) []string {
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

// MayNameSystem says that this member's data may be made the cluster's when an operator names it to lead: nobody
// does, and the store knows of no system. A standby does not do that unasked, since its primary may only be late.
func MayNameSystem(v View) bool {
	c := &v.Store.Cluster
	return !c.Leader.Present && c.Initialize.State == BootstrapNever && v.Local.SystemID != "" && v.Local.Data == DataCluster
}

// madeHere says that the unfinished directory is a new cluster that this member has published. The mark goes with the next look. Nobody else
// has that data yet.
func madeHere(v *View) bool {
	return v.Local.NewCluster && !v.Policy.StandbyCluster && v.Store.Cluster.LeaderEpoch.Holder == v.Self.Name
}
