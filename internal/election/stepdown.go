package election

import (
	"slices"
	"strings"
	"time"
)

// A cluster with a primary becomes a standby cluster: standby_cluster appears in its configuration. The section is there only for as long as
// the cluster is one or may become one, so whoever reads it knows that nobody is made writable here.

// mustStepDown says that this member leads a cluster that is to follow another one, and that its server is a primary, or was one when it
// stopped.
func (v *View) mustStepDown() bool {
	return v.leadsStandbyCluster() && !v.Policy.Pause && (v.primary() || v.down() && !v.Local.Signal)
}

// steppedDown says that its server has stopped for that, and may start as a standby.
func (v *View) steppedDown() bool {
	r := v.Result(JobHandOver)
	return v.down() && r.At != 0 && r.Err == "" && r.For == v.Store.Cluster.ConfigRev
}

// ownMember is a member that the section names as the remote cluster; empty: it names none.
func ownMember(v *View) string {
	hosts, port, _ := strings.Cut(strings.TrimPrefix(v.Policy.Remote.ConnURL, "postgres://"), ":")
	for _, m := range v.Store.Cluster.Members {
		at, _, _ := strings.Cut(strings.TrimPrefix(m.ConnURL, "postgres://"), "/")
		if host, p, _ := strings.Cut(at, ":"); p == port && slices.Contains(strings.Split(hosts, ","), host) {
			return m.Name
		}
	}
	return ""
}

// whyLeadOn says why the primary cannot step down; empty: it can, or has yet to find out.
func whyLeadOn(v *View) string {
	if name := ownMember(v); name != "" && v.Policy.Remote.ConnURL != "" {
		return "standby_cluster names " + name + ", which is a member of this very cluster"
	}
	if r := v.Result(JobHandOver); r.For == v.Store.Cluster.ConfigRev {
		return r.Err
	}
	return ""
}

// remoteWentOn says that this standby has log of a timeline that the remote cluster began. That one has everything then which was ever
// acknowledged here, so that it does not matter any more who leads here.
func (v *View) remoteWentOn() bool {
	r := &v.Store.Cluster.LeaderEpoch
	fed := v.Local.Streaming || v.Policy.Remote.ConnURL == "" && v.Local.Timeline > r.ParentTimeline
	return fed && v.Local.Timeline != r.ParentTimeline && v.Local.Timeline != r.NextTimeline
}

// leftRemote says that the history of a standby cluster's leader went another way than the remote cluster's.
func (v *View) leftRemote() bool {
	d := v.diverged()
	return v.Local.DivergenceFor == v.Own.Revision && !v.Local.Streaming && !v.Policy.Pause && v.Policy.Remote.ConnURL != "" && (d == DivergenceRewind || d == DivergenceClone || d == DivergenceWrongOwner)
}

// ledByStandby says that the last leader led a standby cluster, as this one will: whoever leads gets what he lacks from the remote cluster. The
// numbers that its leader epoch left out tell that (ForeignTimelines).
func ledByStandby(v *View) bool {
	r := &v.Store.Cluster.LeaderEpoch
	return v.Policy.StandbyCluster && r.NextTimeline > r.ParentTimeline+ForeignTimelines
}

// lastOfStandbyCluster says that each other member of a standby cluster is there and has lost its data. Nobody gets back what this one lacks by
// waiting for them, and the remote cluster has the rest.
func lastOfStandbyCluster(v *View) bool {
	c := &v.Store.Cluster
	return v.Policy.StandbyCluster && v.Policy.Remote.ConnURL != "" && HolderOfData(*c, v.Self.Name) == "" && v.Local.Members != nil &&
		!slices.ContainsFunc(v.Local.Members, func(name string) bool { return c.member(name) == nil })
}

// lostByAll says that no member of a standby cluster that may lead has data, as far as anybody can see, and that there is a remote cluster to copy.
func lostByAll(v *View) bool {
	c := &v.Store.Cluster
	return v.Policy.StandbyCluster && v.Policy.Remote.ConnURL != "" &&
		!slices.ContainsFunc(HoldersOfData(*c, v.Self.Name), func(name string) bool { return !c.member(name).Tags.NoFailover })
}

// alone says that there is no other member.
func (v *View) alone() bool {
	return !slices.ContainsFunc(v.Store.Cluster.Members, func(m Member) bool { return m.Name != v.Self.Name })
}

// rejoinRemote brings the leader of a standby cluster back to the remote history: by pg_rewind, or by a copy. Begun and not finished both leave no
// usable data here, so that another member must have some. The others follow afterwards, as they do any leader.
func rejoinRemote(v *View) Plan {
	r, parted := v.Policy.Remote, "the history here has diverged from the remote cluster's: "+v.Local.DivergenceDetail
	switch {
	case v.diverged() == DivergenceWrongOwner:
		p := trouble(parted, "another remote cluster, or a new standby cluster in empty directories")
		if v.Now-v.Local.DivergedAt > compareAgain { // an address may have been another's for a moment
			p.Actions = []Action{Follow{Upstream: r.Name, ConnURL: r.ConnURL}}
		}
		return p.wake(compareAgain)
	case !v.alone() && !v.anotherCouldLead(false):
		return waits(parted, "another member with data that runs").wake(time.Second)
	case v.Store.Cluster.Sync.ModRevision != 0 && v.Policy.Sync.Mode == SyncOff:
		// The remote cluster went on by itself. The key would keep everybody from leading whose data is not what it was.
		return trouble(parted, "", DeleteSync{}).wake(time.Second)
	case v.diverged() == DivergenceRewind && v.Policy.UseRewind && rewindHopeful(v):
		if v.notYet(JobRewind) > 0 {
			return waitFor(v, JobRewind, "pg_rewind")
		}
		return trouble(parted, "", Rewind{Source: r.Name, ConnURL: r.ConnURL})
	case v.notYet(JobClone) > 0:
		return waitFor(v, JobClone, "the copy of the remote cluster")
	}
	return trouble(parted, "", Clone{Source: r.Name, ConnURL: r.ConnURL})
}
