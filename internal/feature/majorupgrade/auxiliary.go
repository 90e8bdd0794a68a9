package majorupgrade

import (
	"slices"

	"github.com/pgha/pgha/internal/admin/cluster"
)

// completeStandbys counts the standbys that will have all WAL of the old version. Only such a standby is the
// second copy that another one needs before it reuses its files.
func completeStandbys(state *cluster.State) (n int) {
	for _, m := range state.Members {
		if !state.IsLeader(m) && !state.Trails(m) {
			n++
		}
	}
	return n
}

// checkAuxiliary reports what the upgrade does to the members that it does not wait for.
func (f *findings) checkAuxiliary(state *cluster.State) {
	for _, m := range state.Members {
		// Agents that disagree about its turn would wait for each other.
		otherAgent := func(o cluster.Member) bool { return o.PghaVersion != m.PghaVersion }
		if state.Auxiliary(m) && slices.ContainsFunc(state.Members, otherAgent) {
			f.block("finish the upgrade of pgha first",
				"standby %s has the tags nofailover and nosync, and the members run different versions of pgha", m.Name)
		}
		if state.Trails(m) {
			f.warn("copy any earlier data that you need from it first",
				"standby %s is delayed or behind: it is cloned, and then has no data from before the upgrade", m.Name)
		}
	}
}
