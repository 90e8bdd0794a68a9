package election

import "slices"

// The sacred rules of clusters that follow another one, or are to.

// stepDownViolation: a primary steps down only for the cluster that the configuration names, and only a primary takes that out of it.
func stepDownViolation(v *View, a Action) string {
	l := &v.Local
	switch a := a.(type) {
	case StepDown:
		if !v.Policy.StandbyCluster || a.To != v.Policy.Remote || v.Own.Revision == 0 {
			return "a primary steps down for nobody, or without the leader key"
		}
	case LeadOn:
		if l.Server == ServerDown && l.Signal || l.Server != ServerDown && l.Role != RolePrimary {
			return "a standby ends the standby cluster"
		}
	default:
	}
	return ""
}

// keptViolation: in a standby cluster a former primary's data stay as they are until the remote cluster has all of them, or may still get them, or a person gives them up.
func keptViolation(v *View, a Action) string {
	l := &v.Local
	_, asked := v.command(CommandReinit)
	switch a.(type) {
	case StartStandby, Rewind, Clone:
		answered := l.Remote.At != 0 && !l.Remote.Parted
		if v.Policy.StandbyCluster && v.Own.Revision == 0 && l.Data == DataCluster && l.Server == ServerDown && !l.Signal && !asked && !answered && !v.givenUp() {
			return "data of a former primary are given up that the remote cluster may lack"
		}
	default:
	}
	return ""
}

// remoteViolation: the leader of a standby cluster gives up only what parted from the remote cluster, and never a primary's, nor the only data there is.
func remoteViolation(v *View, connURL string, found ...Divergence) string {
	l, others := &v.Local, slices.DeleteFunc(slices.Clone(v.Store.Cluster.Members), func(m Member) bool { return m.Name == v.Self.Name })
	switch {
	case !v.Policy.StandbyCluster || connURL == "" || connURL != v.Policy.Remote.ConnURL:
		return "data of the leader key's holder is overwritten"
	case l.Data != DataCluster || !slices.Contains(found, l.Divergence) || l.DivergenceFor != v.Own.Revision:
		return "a directory is given up that is not known to need it"
	case len(others) > 0 && !slices.ContainsFunc(others, func(m Member) bool { return m.State == StateRunning }):
		return "data is given up while no other member has any that serves"
	case l.Server != ServerRunning || l.Role != RoleStandby || v.Fencer.Promoted:
		return "data of a server is overwritten that is no running standby"
	}
	return ""
}
