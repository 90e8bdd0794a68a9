package election

import "slices"

// avoidSharedNode returns the candidates, in their order, with which every commit reaches another Kubernetes node than
// the leader's, and how many of them a commit waits for. It changes nothing if all candidates share the leader's node.
// Unlike the zone, the node outranks health and sync_priority: a second copy on the same machine protects nothing.
func avoidSharedNode(v *View, all []syncCandidate, wait int) ([]syncCandidate, int) {
	beside := func(c syncCandidate) bool { return c.member.Tags.SharesNode(v.Self.Tags) }
	elsewhere := slices.DeleteFunc(slices.Clone(all), beside)
	if len(elsewhere) == 0 {
		return all, wait
	}
	// Only a voter can be elected. If no standby elsewhere may be, commits wait for one on this node too.
	mayLead := func(c syncCandidate) bool { return c.failover }
	if slices.ContainsFunc(all, mayLead) && !slices.ContainsFunc(elsewhere, mayLead) {
		wait = max(wait, 2)
	}
	var kept []syncCandidate
	room := wait - 1 // so many on this node cannot confirm a commit alone
	for _, c := range all {
		if beside(c) {
			if room--; room < 0 {
				continue
			}
		}
		kept = append(kept, c)
	}
	return kept, wait
}

// SharesNode reports whether two members are known to run on the same Kubernetes node.
func (t Tags) SharesNode(other Tags) bool { return t.Node != "" && t.Node == other.Node }

// Auxiliary reports whether a member can neither lead nor confirm commits, as a delayed or a report-only one.
func (t Tags) Auxiliary() bool { return t.NoFailover && t.NoSync }
