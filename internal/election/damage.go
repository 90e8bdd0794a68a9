package election

import (
	"slices"
	"strings"
)

// This file keeps a copy of the data with damaged pages from replacing a sound one. A member counts as sound while
// there is no evidence of damage. That is not enough to delete another copy: see SoundCopyViolation.

// DegradedDamaged is the code in Member.Degraded that publishes Local.Damage.
const DegradedDamaged = "data_damaged"

// damageHandicap exceeds the handicap of any number of other problems.
const damageHandicap = 1000

// Damaged reports whether the member has evidence of damaged pages in its data.
func (m *Member) Damaged() bool { return strings.Contains(m.Degraded, DegradedDamaged) }

// LeaderDamaged reports whether the leader has damaged pages. Preserved data may then be their only sound copy.
func LeaderDamaged(v *View) bool {
	leader, _ := v.leaderMember()
	return leader.Damaged()
}

// degradedCollation is the code in Member.Degraded of a member whose queries may miss rows.
const degradedCollation = "collation_mismatch"

// AvoidsReads reports whether this member is damaged or a standby with a collation mismatch, and a sound one can serve
// its read-only clients. A mismatch yields only to another standby: it is often harmless, every standby has it before
// the leader during an upgrade of the hosts, and the leader does not pass /replica.
// Data that awaits its replacement because it differs from the leader's counts as damaged.
func AvoidsReads(v *View) bool {
	differs := v.diverged() == DivergenceClone && v.Local.LostBytes > 0 || v.Local.Reuse.Mismatch != ""
	return v.Store.Cluster.avoidsReads(v.Self.Name, v.Local.Damage != "" || differs && !v.LeaderLease.Held())
}

// AvoidsReads is like the function AvoidsReads for any member, based on what it has published.
func (c *Cluster) AvoidsReads(m *Member) bool { return c.avoidsReads(m.Name, m.Damaged()) }

func (c *Cluster) avoidsReads(name string, damaged bool) bool {
	mismatched := func(m *Member) bool { return m != nil && strings.Contains(m.Degraded, degradedCollation) }
	if !damaged && (c.Leader.Name == name || !mismatched(c.member(name))) {
		return false
	}
	return slices.ContainsFunc(c.Members, func(m Member) bool {
		serves := m.Name != name && m.State == StateRunning && !m.RefusesSessions && !m.Damaged()
		leads := m.Name == c.Leader.Name
		replica := !leads && m.ReplicationState == "streaming" && !m.Tags.NoLoadBalance
		if damaged {
			return serves && (leads || replica)
		}
		return serves && replica && !mismatched(&m)
	})
}

// soundSource returns a member without known damage that this member can clone, preferably the leader, or nil.
func (v *View) soundSource() *Member {
	if leader, ok := v.leaderSource(); ok && !leader.Damaged() {
		return leader
	}
	return v.standbySource(func(m *Member) bool { return !m.Damaged() })
}

// OnlyDamagedSources reports whether the leader is damaged and no other member without known damage streams from it. A
// clone would then fail on the damaged page.
func OnlyDamagedSources(v *View) bool { return LeaderDamaged(v) && v.soundSource() == nil }

// bypasses reports whether the named member is damaged and a sound source can take its place.
func (v *View) bypasses(source string) bool {
	m := v.Store.Cluster.member(source)
	return m != nil && m.Damaged() && v.soundSource() != nil
}

// reinitRisksSoundCopy reports whether an operator's request to clone src would ignore a sound source, or give up a
// standby that could replace a damaged leader.
func (v *View) reinitRisksSoundCopy(src *Member) bool {
	return v.bypasses(src.Name) || LeaderDamaged(v) && v.standby() && v.Local.Damage == ""
}

// ReplacesLastStandby reports whether a clone that was planned in before replaces a streaming standby, even a damaged
// one, and no other sound one is left now. The leader is then checked first, because preserved data could neither
// confirm its commits nor take over from it.
func ReplacesLastStandby(before, now *View) bool {
	working := before.standby() && before.Local.Streaming
	return working && now.standbySource(func(m *Member) bool { return !m.Damaged() }) == nil
}

// damagedSourceViolation checks that a damaged member is not copied while a sound one follows the leader or leads.
func damagedSourceViolation(v *View, source string) string {
	c := &v.Store.Cluster
	if src := c.member(source); src == nil || !src.Damaged() {
		return ""
	}
	for i := range c.Members {
		m := &c.Members[i]
		leads := m.Name == c.Leader.Name && m.ConnURL != ""
		if !m.Damaged() && (leads || v.followsLeader(m)) {
			return "refusing to overwrite data: the source has damaged pages, and " + m.Name + " has none"
		}
	}
	return ""
}

// SoundCopyViolation independently checks that a sound copy remains if a clone deletes the old or the preserved data,
// and returns "" if so. Only the leader counts: two standbys could each rely on the other and both delete their data.
func SoundCopyViolation(r Space) string {
	switch {
	case r.DamagedLeader != "":
		return "refusing to delete data: the leader has damaged pages"
	case !r.LeaderChecked:
		return "refusing to delete data: the leader's pages have not been checked"
	}
	return ""
}
