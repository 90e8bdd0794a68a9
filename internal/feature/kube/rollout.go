package kube

import "slices"

// Member is the leader's view of a cluster member. Name is also the name of its pod.
type Member struct {
	Name string
	// IsLeader is set for the holder of the leader key, and IsRunningStandby for a running standby.
	IsLeader, IsRunningStandby bool
	// AvoidsReads is set while the member's queries may return wrong results, and a sound member can serve them.
	AvoidsReads bool
	// IsCloning is set while the member takes a base backup, which a restart would discard.
	IsCloning bool
	// IsKept is set while the member keeps the previous major version, whose programs a new image may lack.
	IsKept bool
	// AwaitsRestart is set while the member has a pending restart that will be carried out automatically.
	AwaitsRestart bool
}

// nextToReplace returns the pod to delete next in a rolling update. Failed members go first, then the
// standbys in descending order, and the leader last. It returns "" if all pods are current or the update must wait.
// pods has one entry for each replica of the StatefulSets.
func nextToReplace(pods []pod, members []Member) string {
	var standby, leader, failed string
	mustWait := false
	for _, p := range pods {
		i := slices.IndexFunc(members, func(m Member) bool { return m.Name == p.Metadata.Name })
		var m Member
		if i >= 0 {
			m = members[i]
		}
		outdated := p.outdated()
		switch {
		case p.missingOrTerminating():
			return ""
		case m.IsLeader && outdated:
			leader = p.Metadata.Name
		case m.IsLeader, m.IsKept:
		case m.IsRunningStandby && outdated:
			standby = p.Metadata.Name
		case m.IsRunningStandby:
		case outdated && !m.IsCloning:
			failed = p.Metadata.Name // the new template may fix it
		default:
			mustWait = true
		}
	}
	switch {
	case failed != "":
		return failed
	case mustWait:
		return ""
	case standby != "":
		return standby
	}
	return leader
}
