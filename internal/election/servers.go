package election

// CountServers returns the value that pgha.servers must have, given the recorded one. It counts this leader and the
// standbys that stream from it and may confirm commits, so strict mode never begins without a standby. The number never
// falls here: a failed server looks like a removed one, and strict mode must outlast any failure.
func CountServers(v *View, recorded int) int {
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
