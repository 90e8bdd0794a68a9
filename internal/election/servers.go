package election

import "slices"

// CountServers returns the value that pgha.servers must have. It counts this leader and the
// standbys that stream from it and may confirm commits, so strict mode never begins without a standby. The number never
// falls here: a failed server looks like a removed one, and strict mode must outlast any failure.
func CountServers(v *View) int {
	recorded := v.Policy.Sync.Servers
	if recorded == 0 || len(v.Store.Cluster.Members) <= recorded || !v.leadsRunning() {
		return recorded
	}
	n := 1
	for i := range v.Store.Cluster.Members {
		if cand, ok := syncCandidateOf(v, &v.Store.Cluster.Members[i]); ok && cand.streams {
			n++
		}
	}
	return max(n, recorded)
}

// onlyServer reports whether this member is the single server of a synchronous cluster, also after its name or its data
// ID has changed. No standby has confirmed a commit that it could lack, and none could vote, so the rules of an
// asynchronous cluster apply. A former standby does not qualify: it has neither the last leader's name nor its data ID.
func onlyServer(v *View) bool {
	c := &v.Store.Cluster
	e := c.Sync.QuorumConfig
	others := slices.ContainsFunc(c.Members, func(m Member) bool { return m.Name != v.Self.Name })
	if v.Policy.Sync.Servers != 1 || others || e == nil || len(e.Sets) > 0 || v.Local.DataID == "" {
		return false
	}
	return c.Sync.Leader == v.Self.Name || e.LeaderData == v.Local.DataID
}
