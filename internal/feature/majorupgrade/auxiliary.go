package majorupgrade

import "github.com/pgha/pgha/internal/admin/cluster"

// completeStandbys counts the standbys that are sure to have all WAL of the old version. Only such a standby is the
// second copy that another one needs before it reuses its files.
func completeStandbys(state *cluster.State) (n int) {
	for _, m := range state.Members {
		if !state.IsLeader(m) && !m.Member.Tags.Auxiliary() {
			n++
		}
	}
	return n
}

// checkAuxiliary reports what the upgrade does to the members that it does not wait for.
func (f *findings) checkAuxiliary(state *cluster.State) {
	for _, m := range state.Members {
		if state.Trails(m) {
			f.warn("copy any earlier data that you need from it first",
				"standby %s is delayed or behind: it is cloned, and then has no data from before the upgrade", m.Name)
		}
	}
}
