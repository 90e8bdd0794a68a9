package election

import (
	"slices"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// WAL stays on every member until the archive has it. The leader publishes two positions: the archive has the WAL from
// Status.Inherited to Status.Unarchived, and the leader's archiver has the rest queued.
//
// A standby has no archiver, so it retains WAL with its archive slot, the physical slot that has its own name. The slot
// follows Status.Unarchived. If it is behind Status.Inherited, the standby may have WAL that the leader never had, and
// the slot stays until the agent has saved that WAL to archive it itself. A primary needs no slot, because PostgreSQL
// keeps the files that wait for its archiver.

// archiveSlotHeadrooms is how many times the free space a standby may spend on WAL that the leader retains too.
const archiveSlotHeadrooms = 4

// ArchiveSlotName returns the name of this member's archive slot. Patroni and other versions of pgha drop a slot of
// that name, so it is never left behind.
func (v *View) ArchiveSlotName() string { return pgstate.SlotName(v.Self.Name) }

// UsesArchiveSlot reports whether this member needs an archive slot while it is a standby.
func (v *View) UsesArchiveSlot() bool {
	ignored := v.ignored(&pgstate.Slot{Name: v.ArchiveSlotName(), Physical: true})
	return v.Policy.UseSlots && v.Store.Cluster.Status.Unarchived != 0 && !ignored
}

// ArchiveSlotPosition returns the position from which the archive slot retains WAL, or zero.
func (v *View) ArchiveSlotPosition() pgstate.LSN {
	name := v.ArchiveSlotName()
	i := slices.IndexFunc(v.Local.Slots, func(s pgstate.Slot) bool { return s.Name == name })
	if i < 0 || !v.Local.Slots[i].Physical || v.Local.Slots[i].Active || v.Local.Slots[i].Lost() {
		return 0
	}
	return v.Local.Slots[i].RestartLSN
}

// wantedArchiveSlot is wantedSlot for the archive slot. A new leader keeps it until the agent has queued its WAL.
func (v *View) wantedArchiveSlot() (w pgstate.WantedSlot, wanted bool) {
	w.Name = v.ArchiveSlotName()
	status, at := &v.Store.Cluster.Status, v.ArchiveSlotPosition()
	if v.LeaderLease.Held() {
		return w, v.UsesArchiveSlot() && at != 0
	}
	if status.Covers(at) {
		w.Reached = status.Unarchived
	}
	return w, v.UsesArchiveSlot()
}

// leaderHasUnarchived reports whether the archive or the current leader has all the WAL in this standby's archive slot.
// A paused primary keeps running without its agent. Nobody then publishes a position, so the slot cannot advance.
func (v *View) leaderHasUnarchived() bool {
	c := &v.Store.Cluster
	receivesWAL := v.standby() && (v.Local.Streaming || v.Self.Tags.NoStream)
	follows := v.runningFollower() || v.Policy.Pause && receivesWAL && !v.LeaderLease.Held()
	return follows && c.StatusIsCurrent() && c.Status.Covers(v.ArchiveSlotPosition())
}

// StatusIsCurrent reports whether the status was published by the current leader.
func (c *Cluster) StatusIsCurrent() bool { return c.Status.ModRevision > c.LeaderEpoch.ModRevision }

// Covers reports whether the archive or the leader has all the WAL from a position on.
func (s *Status) Covers(from pgstate.LSN) bool { return from >= s.Inherited }

// TakeOverFrom returns the position from which the next leader queues WAL for its archiver, or zero if it is unknown.
// slot is the position of its archive slot, or zero.
func (s *Status) TakeOverFrom(slot pgstate.LSN) pgstate.LSN {
	if slot != 0 && (s.Unarchived == 0 || !s.Covers(slot)) {
		return slot
	}
	return s.Unarchived
}

// InheritedBy returns the value of Inherited for the next leader, which has queued its WAL from the given position on.
func (s *Status) InheritedBy(queued pgstate.LSN) pgstate.LSN {
	if s.Unarchived == 0 || queued > s.Unarchived {
		return queued
	}
	return min(max(s.Inherited, 1), queued) // an agent that does not continue the range reads zero as unknown
}

// unarchivedViolation checks that slot changes remove no WAL that the archive may lack, except to protect the volume
// of a standby whose leader has that WAL.
func unarchivedViolation(v *View, c pgstate.SlotChanges) string {
	cluster := &v.Store.Cluster
	name, at := v.ArchiveSlotName(), v.ArchiveSlotPosition()
	status := &cluster.Status
	if at == 0 || status.Unarchived == 0 || !v.Policy.UseSlots {
		return ""
	}
	unique := v.LeaderLease.Held() || at < status.Inherited
	tooFar := func(w pgstate.WantedSlot) bool { return w.Name == name && (unique || w.Reached > status.Unarchived) }
	released := slices.ContainsFunc(c.Release, func(s pgstate.Slot) bool { return s.Name == name })
	recreated := slices.ContainsFunc(c.Create, func(w pgstate.WantedSlot) bool { return w.Name == name })
	switch {
	case slices.ContainsFunc(c.Advance, tooFar):
		return "refusing to advance a replication slot past WAL that the archive may lack"
	case slices.Contains(c.Drop, name) && (unique || !recreated):
		return "refusing to drop the replication slot that retains unarchived WAL"
	case released && (unique || status.ModRevision <= cluster.LeaderEpoch.ModRevision):
		return "refusing to release unarchived WAL that the leader may lack"
	}
	return ""
}

const (
	ruleGiveUpWAL    RuleID = "archive.give_up"
	ruleGiveUpWALDoc        = "An operator has confirmed `pghactl backup drop-wal`. The unarchived files that its plan " +
		"listed are dropped, unless the archiver is working on them."
)

// WALToGiveUp selects the waiting files that an operator's request drops. through is the last one that was confirmed.
// Paths holds names.
func WALToGiveUp(b pgstate.ArchiveBacklog, through string) Removal {
	removal := Removal{Rule: ruleGiveUpWAL, Reason: "an operator gave the WAL up"}
	for _, s := range b.Waiting {
		if b.Stalled && s.Name <= through {
			removal.Paths = append(removal.Paths, s.Name)
		}
	}
	return removal
}

// GiveUpViolation independently checks a requested removal of unarchived WAL, and returns "" if it is safe.
func GiveUpViolation(b pgstate.ArchiveBacklog, through string, names []string) string {
	switch {
	case len(names) == 0:
		return ""
	case !b.Stalled:
		return "archiving works"
	case slices.Max(names) > through:
		return slices.Max(names) + " was not confirmed"
	}
	return ""
}
