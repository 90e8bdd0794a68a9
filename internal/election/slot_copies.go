package election

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This section maintains a standby's copies of the leader's logical slots. A copy may be behind the leader's slot, which
// repeats changes after a promotion, but never ahead of its consumer, which would skip them.

// CopyState is the state of a standby's copy of a logical slot.
type CopyState int

// The states of a copy.
const (
	CopyMissing  CopyState = iota // absent, or not yet persisted by PostgreSQL's synchronization
	CopyInvalid                   // invalidated by PostgreSQL
	CopyPending                   // refers to WAL that the standby does not have yet
	CopyOther                     // has another type, database or plugin
	CopyAhead                     // may be that of an earlier slot with the same name, and would then skip changes
	CopyOutdated                  // usable, but its options or its mechanism must change
	CopyReady
)

// StateOfCopy returns the state of the copy of w among slots, on a standby whose WAL ends at end.
func StateOfCopy(w *pgstate.WantedSlot, slots []pgstate.Slot, end pgstate.LSN) CopyState {
	i := slices.IndexFunc(slots, func(s pgstate.Slot) bool { return s.Name == w.Name })
	if i < 0 || slots[i].Temporary {
		return CopyMissing
	}
	s, source := &slots[i], &w.Source
	described := source.Name != "" // Patroni publishes only the position
	switch {
	case s.Physical || s.Plugin != w.Plugin || described && s.DatabaseID != source.DatabaseID:
		return CopyOther
	case s.Lost():
		return CopyInvalid
	case end != 0 && s.ConfirmedLSN > end:
		return CopyPending
	// Beyond Since, the slot's own consumer has confirmed the position to an earlier leader.
	case w.Reached != 0 && s.ConfirmedLSN > w.Reached && s.ConfirmedLSN <= source.Since:
		return CopyAhead
	case described && !source.Describes(s), s.Synced != (w.Synced && s.Failover):
		return CopyOutdated
	}
	return CopyReady
}

// Declares reports whether the configuration lists the slot.
func (p *SlotPolicy) Declares(name string) bool {
	return slices.ContainsFunc(p.Permanent, func(w pgstate.WantedSlot) bool { return w.Name == name })
}

// Ignores reports whether the slot matches ignore_slots.
func (p *SlotPolicy) Ignores(s *pgstate.Slot) bool {
	return slices.ContainsFunc(p.Ignore, func(pattern SlotPattern) bool { return pattern.Matches(s) })
}

// LogicalSlots returns the slots that a standby needs for its promotion, with what the leader has published about them.
func (p *SlotPolicy) LogicalSlots(st *Status) (want []pgstate.WantedSlot) {
	for _, w := range p.Permanent {
		if w.Logical() {
			w.Source, w.Reached = st.LogicalSlot(w.Name), st.position(w.Name)
			want = append(want, w)
		}
	}
	for _, d := range st.LogicalSlots {
		if !p.Declares(d.Name) && (p.KeepAll || p.Synced && d.Failover) {
			want = append(want, pgstate.WantedSlot{
				Name: d.Name, Plugin: d.Plugin, Synced: p.Synced, Source: d, Reached: st.position(d.Name),
			})
		}
	}
	return want
}

// LogicalSlot returns the leader's description of the named slot, or the zero value.
func (s *Status) LogicalSlot(name string) pgstate.LogicalSlot {
	if i := slices.IndexFunc(s.LogicalSlots, func(d pgstate.LogicalSlot) bool { return d.Name == name }); i >= 0 {
		return s.LogicalSlots[i]
	}
	return pgstate.LogicalSlot{}
}

// inheritedStatus reports whether the status key still holds what an earlier leader published.
func (v *View) inheritedStatus() bool {
	c := &v.Store.Cluster
	return c.LeaderEpoch.ModRevision != 0 && c.Status.ModRevision <= c.LeaderEpoch.ModRevision
}

// copyTarget limits the position to which a copy is advanced. An earlier leader's consumer may have confirmed WAL that
// the failover discarded, and on the new timeline that position is beyond changes which it has not received. The same
// holds for WAL that this standby lacks, if it is promoted before the slot has been advanced.
func (v *View) copyTarget(reached pgstate.LSN) pgstate.LSN {
	if v.inheritedStatus() {
		return 0
	}
	return min(reached, v.Local.LSN-min(v.Local.LSN, pgstate.LSN(v.Local.ReplayLag)))
}

// OwnsSlot reports whether the local slot exists because of the configuration or because the leader had it.
func (l *Local) OwnsSlot(name string) bool {
	return slices.Contains(l.SlotsCreated, name) || slices.Contains(l.SlotsCopied, name)
}

// wantedCopy returns the leader's logical slot of the given name, if this standby needs a copy.
func (v *View) wantedCopy(name string) (pgstate.WantedSlot, bool) {
	all := v.Policy.Slots.LogicalSlots(&v.Store.Cluster.Status)
	i := slices.IndexFunc(all, func(w pgstate.WantedSlot) bool { return w.Name == name })
	if i < 0 || v.Self.Tags.NoFailover {
		return pgstate.WantedSlot{}, false
	}
	return all[i], true
}

// undeclaredCopy reports whether s is this standby's copy of a slot that the configuration does not list. Any other
// logical slot on a standby belongs to a consumer that decodes there.
func (v *View) undeclaredCopy(s *pgstate.Slot) bool {
	if s.Physical || v.LeaderLease.Held() || v.Policy.Slots.Declares(s.Name) {
		return false
	}
	if slices.Contains(v.Local.SlotsCopied, s.Name) {
		return true
	}
	// No user can create a slot with the failover property on a standby.
	_, wanted := v.wantedCopy(s.Name)
	return wanted && (s.Failover || v.Local.OwnsSlot(s.Name))
}

// ObsoleteCopy reports whether the named slot is a copy that this standby no longer needs. The copy of a slot that the
// leader has lost or invalidated is kept, because its consumer can continue here.
func (v *View) ObsoleteCopy(name string) bool {
	st := &v.Store.Cluster.Status
	copied := slices.Contains(v.Local.SlotsCopied, name) && !v.Policy.Slots.Declares(name)
	if !copied || !v.otherLeads() || v.Policy.Pause || st.ModRevision == 0 || v.inheritedStatus() {
		return false
	}
	_, wanted := v.wantedCopy(name)
	lostOnLeader := slices.Contains(st.UnmanagedSlots, name) && st.LogicalSlot(name).Name == ""
	return !wanted && !lostOnLeader
}

// reconcileCopy schedules the change that an undeclared copy needs. Rule member.copy_slots replaces a dropped copy.
func (v *View) reconcileCopy(c *pgstate.SlotChanges, s *pgstate.Slot) {
	if s.Active || s.Temporary || s.Synced {
		return
	}
	w, wanted := v.wantedCopy(s.Name)
	state := StateOfCopy(&w, v.Local.Slots, v.Local.LSN)
	useless := wanted && (state == CopyOther || state == CopyInvalid) && !v.inheritedStatus() && !v.Policy.Pause
	switch {
	case v.ObsoleteCopy(s.Name), useless && v.Local.OwnsSlot(s.Name):
		c.Drop = append(c.Drop, s.Name)
	case wanted && state >= CopyOutdated && v.copyTarget(w.Reached) > s.ConfirmedLSN:
		w.Database, w.Reached = s.Database, v.copyTarget(w.Reached)
		c.Advance = append(c.Advance, w)
	}
}

// ForeignSlot reports whether a slot that is no copy occupies the name of w on this standby.
func (v *View) ForeignSlot(w *pgstate.WantedSlot) bool {
	return !w.Permanent && slices.ContainsFunc(v.Local.Slots, func(s pgstate.Slot) bool {
		return s.Name == w.Name && !v.undeclaredCopy(&s)
	})
}

// Copies returns Member.Copies of the local member.
func Copies(v *View) string {
	if !v.standby() || v.LeaderLease.Held() {
		return ""
	}
	var ids []string
	st := &v.Store.Cluster.Status
	for i := range v.Local.Slots {
		s := &v.Local.Slots[i]
		if !s.Lasting() {
			continue
		}
		copied := (s.Synced || v.Local.OwnsSlot(s.Name)) && !v.ignored(s)
		switch w, wanted := v.wantedCopy(s.Name); {
		case wanted && !v.ForeignSlot(&w) && StateOfCopy(&w, v.Local.Slots, v.Local.LSN) == CopyReady:
			w.Source.Name = w.Name
			ids = append(ids, w.Source.ID())
		case !wanted && !slices.Contains(st.UnmanagedSlots, s.Name) && copied:
			ids = append(ids, s.Name) // it is about to be dropped
		}
	}
	return strings.Join(ids, ",")
}

// hasCopy reports whether the member has published a ready copy of the slot.
func (m *Member) hasCopy(d pgstate.LogicalSlot) bool {
	return slices.Contains(strings.Split(m.Copies, ","), d.ID())
}

// LostSlots returns the last leader's logical slots whose consumers cannot continue on this member, which has just
// taken over and has not published its own status yet.
func LostSlots(v *View) (names []string) {
	st := &v.Store.Cluster.Status
	if !v.Local.SlotsKnown || v.Policy.StandbyCluster {
		return nil
	}
	for _, d := range st.LogicalSlots {
		w := pgstate.WantedSlot{Name: d.Name, Plugin: d.Plugin, Source: d, Reached: st.position(d.Name)}
		if StateOfCopy(&w, v.Local.Slots, v.Local.LSN) < CopyOutdated {
			names = append(names, d.Name)
		}
	}
	return names
}

// DegradedSlotNotReady is the code in Member.Degraded of a standby without a valid copy of a logical slot.
const DegradedSlotNotReady = "logical_slot_not_ready"

// LacksSlot reports whether the member's promotion would break the consumer of a logical slot.
func (m *Member) LacksSlot() bool { return strings.Contains(m.Degraded, DegradedSlotNotReady) }

// copyMismatch describes how the named member's copies differ from the slots that this leader has now, or returns "".
// A leader that hands over because it is failing does not insist on them.
func copyMismatch(v *View, name string) string {
	m := v.Store.Cluster.member(name)
	if m == nil || !v.Policy.Slots.KeepAll || !v.Store.Cluster.Failover.IsSwitchover() || unfitToLead(v) != "" {
		return ""
	}
	for _, d := range v.Local.LogicalSlots {
		if !m.hasCopy(d) {
			return fmt.Sprintf("%s has no valid copy of logical replication slot %s yet; retry when pghactl list "+
				"no longer reports that, or give up the slot with pghactl failover", name, d.Name)
		}
	}
	for id := range strings.SplitSeq(m.Copies, ",") {
		slot, _, _ := strings.Cut(id, "@")
		dropped := slot != "" && !v.hasSlot(slot) && !slices.Contains(v.Local.SlotsMissed, slot)
		if dropped && !v.Policy.Pause { // it would return, and retain WAL without a consumer
			return fmt.Sprintf("%s still has a copy of the dropped replication slot %s; retry in half a minute", name, slot)
		}
	}
	return ""
}

// awaitsCopies reports whether a switchover waits for the candidate's report about its copies.
func awaitsCopies(v *View) bool {
	due := invalidRequest(v) == "" && v.untilScheduled() <= 0
	patient := v.Store.FailoverAt != 0 && v.pendingFor() < min(2*v.Policy.LoopWait, switchoverTimeout)
	return due && patient && copyMismatch(v, v.Store.Cluster.Failover.Candidate) != ""
}

// slotRefusal returns the reason why a switchover to the named member is refused for the sake of a logical slot, or "".
// Unless all slots are kept, it refuses only if another standby could take over.
func slotRefusal(v *View, name string) string {
	if why := copyMismatch(v, name); why != "" {
		return why
	}
	c := &v.Store.Cluster
	if m := c.member(name); m == nil || !m.LacksSlot() || !c.Failover.IsSwitchover() {
		return ""
	}
	if best := c.member(successor(v)); best == nil || best.LacksSlot() {
		return ""
	}
	return name + " has no valid copy of a logical replication slot"
}

// SlotRestartObstacle returns the reason why the named standby may not restart for a logical slot now, or "".
func SlotRestartObstacle(c *Cluster, p *Policy, self string) string {
	switch {
	case p.Pause:
		return "the cluster is paused"
	case !c.Failover.IsZero() && c.Failover.ScheduledAt.IsZero():
		return "a switchover is in progress"
	case !p.Slots.KeepAll:
		return ""
	}
	replaced, connecting := false, ""
	for i := range c.Members {
		m := &c.Members[i]
		switch {
		case m.Name == self || m.Name == c.Leader.Name || m.Tags.NoStream:
		case m.State == StateRestarting:
			return m.Name + " is restarting"
		case m.State == StateRunning && m.ReplicationState == "streaming":
			replaced = replaced || !m.Tags.NoSync && (m.Upstream == "" || m.Upstream == c.Leader.Name)
		case m.State == StateRunning || m.State == StateStarting:
			connecting = m.Name
		}
	}
	switch {
	case replaced:
		return ""
	case p.Sync.Mode != SyncOff && p.Sync.Strict, p.Sync.UserSetting.Wait > 0:
		return "commits would block, because no other standby can confirm them"
	case connecting != "":
		return connecting + " is not streaming"
	}
	return ""
}

// slotTurn is how long a standby leaves to each earlier one to begin its restart for a logical slot.
const slotTurn = 10 * time.Second

// announcesCopy reports whether a restart for a logical slot must wait for this standby to leave the synchronous set.
// With KeepAll even the only voter waits, because the member key of the standby that could replace it may be stale.
func announcesCopy(v *View) bool {
	s := &v.Store.Cluster.Sync
	isVoter := v.Policy.Slots.KeepAll && s.Active() && s.canRemove(v.Self.Name, false)
	return slotsDue(v) && (isVoter || v.awaitsSyncRemoval(v.Now))
}

// slotsDue reports whether it is this standby's turn to restart for a logical slot.
func slotsDue(v *View) bool {
	since, c := v.Local.SlotsMissingSince, &v.Store.Cluster
	if since == 0 || !v.runningFollower() || !v.Local.Streaming {
		return false
	}
	turn := Instant(0)
	for i := range c.Members {
		m := &c.Members[i]
		earlier := m.Name < v.Self.Name && m.Name != c.Leader.Name && !m.Tags.NoFailover && !m.Tags.NoStream
		done := len(c.Status.LogicalSlots) > 0 &&
			!slices.ContainsFunc(c.Status.LogicalSlots, func(d pgstate.LogicalSlot) bool { return !m.hasCopy(d) })
		if earlier && !done {
			turn += slotTurn
		}
	}
	return v.Now-since >= turn && SlotRestartObstacle(c, &v.Policy, v.Self.Name) == "" && v.retryIn(JobRestart) == 0
}
