package election

import (
	"slices"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This file checks the invariants of standby clusters and of the transition to one.

// stepDownViolation checks that a primary steps down only for the configured remote cluster, and that only a primary
// removes standby_cluster from the configuration.
func stepDownViolation(v *View, a Action) string {
	l := &v.Local
	switch a := a.(type) {
	case StepDown:
		if !v.Policy.StandbyCluster || a.To != v.Policy.Remote || v.LeaderLease.Revision == 0 {
			return "refusing to step down: the target is not the configured remote cluster, or this member is not " +
				"the leader"
		}
	case StayPrimary:
		stoppedStandby := l.Server == ServerDown && l.Signal
		upButNotPrimary := l.Server != ServerDown && l.Role != pgstate.RolePrimary
		if stoppedStandby || upButNotPrimary {
			return "refusing to remove standby_cluster: the server is not a primary"
		}
	default:
	}
	return ""
}

// formerPrimaryViolation checks that a standby cluster leaves a former primary's data untouched until the remote
// cluster has all of its WAL or can still receive it, or until an operator discards it.
func formerPrimaryViolation(v *View, a Action) string {
	l := &v.Local
	_, requested := v.command(CommandReinit)
	switch a.(type) {
	case StartStandby, Rewind, Clone:
		confirmed := l.Remote.At != 0 && !l.Remote.Diverged
		followsInStandbyCluster := v.Policy.StandbyCluster && v.LeaderLease.Revision == 0
		stoppedPrimary := l.Data == DataCluster && l.Server == ServerDown && !l.Signal
		mayDiscard := requested || confirmed || v.lossAccepted()
		if followsInStandbyCluster && stoppedPrimary && !mayDiscard {
			return "refusing to discard a former primary's data: the remote cluster may lack some of it"
		}
	default:
	}
	return ""
}

// rebuildViolation checks that an operator's request replaces only a standby's data, and only from the configured
// source.
func rebuildViolation(v *View, connURL string) string {
	switch {
	case !ReadOnlyStandby(*v):
		return "refusing to overwrite data: the server is not a running standby of a standby cluster"
	case connURL != v.Policy.Remote.ConnURL:
		return "refusing to overwrite data: the source is not the configured remote cluster"
	}
	return ""
}

// remoteViolation checks that the leader of a standby cluster discards only data that diverged from the remote cluster,
// and never a primary's data or the only data in the cluster.
func remoteViolation(v *View, connURL string, found ...Divergence) string {
	l, others := &v.Local, slices.DeleteFunc(slices.Clone(v.Store.Cluster.Members),
		func(m Member) bool { return m.Name == v.Self.Name })
	switch {
	case !v.Policy.StandbyCluster || connURL == "" || connURL != v.Policy.Remote.ConnURL:
		return "refusing to overwrite data: this member holds the leader key"
	case l.Data != DataCluster || !slices.Contains(found, l.Divergence) || l.DivergenceFor != v.LeaderLease.Revision:
		return "refusing to overwrite data: it is not known to have diverged from the remote cluster"
	case len(others) > 0 && !slices.ContainsFunc(others, func(m Member) bool { return m.State == StateRunning }):
		return "refusing to overwrite data: no other member is running with data"
	case l.Server != ServerRunning || l.Role != pgstate.RoleStandby || v.Fencer.Promoted:
		return "refusing to overwrite data: the server is not a running standby"
	}
	return ""
}
