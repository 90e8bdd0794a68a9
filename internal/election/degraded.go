package election

import (
	"cmp"
	"strings"
)

// A degraded member runs, but would be a worse primary than a complete one: for example, it started without a
// configured library. It ranks behind complete members wherever the choice costs no commit, and is never excluded.

// handicap returns how degraded a member is; zero means complete. A pending restart counts less than any problem,
// and damaged data more than all others.
//
// It uses only published state, also for this member, so that all members compute the same order. With a Patroni member
// it is always zero: Patroni yields by failover_priority alone, and two different orders would make each member wait
// for another.
func (v *View) handicap(name string) int {
	m := v.Store.Cluster.member(name)
	impaired := m != nil && (m.Degraded != "" || m.PendingRestart)
	if !impaired || !onlyPghaMembers(v) {
		return 0
	}
	n := 0
	if m.Degraded != "" {
		n = 2 * (1 + strings.Count(m.Degraded, ","))
	}
	if m.PendingRestart {
		n++
	}
	if m.Damaged() {
		n += damageHandicap
	}
	return n
}

// outranks reports whether member a is a better leader than b, given the same WAL and their failover priorities.
func (v *View) outranks(a string, aPriority int, b string, bPriority int) bool {
	return cmp.Or(cmp.Compare(v.handicap(b), v.handicap(a)), cmp.Compare(aPriority, bPriority)) > 0
}

// advantage describes why the named member outranks this one.
func (v *View) advantage(name string) string {
	if v.handicap(name) < v.handicap(v.Self.Name) {
		return "is less degraded than this member"
	}
	return "has a higher failover_priority"
}

// ignoresRankOf reports whether this member does not yield to the named one in a tie. The former leader's priority is
// ignored, because it has just failed or was requested to step down (row H-037). It is still better than a more
// degraded member, unless it was requested to step down.
func (v *View) ignoresRankOf(name string) bool {
	c := &v.Store.Cluster
	return (name == c.LeaderEpoch.Holder || name == v.Store.Vacancy.Patroni) &&
		(name == c.Failover.Leader || v.handicap(name) >= v.handicap(v.Self.Name))
}
