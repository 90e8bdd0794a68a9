package election

import (
	"slices"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This file bounds the WAL that replication slots retain. PostgreSQL's max_slot_wal_keep_size cannot serve as the
// default bound: it does not depend on the free space, and it also invalidates the slots of the user.

// minRetainedSegments is the amount of WAL below which a slot is not the reason for a full volume.
const minRetainedSegments = 4

// Retained returns the bytes of WAL that the slot retains, or zero if the last checkpoint retains that WAL anyway.
func (l *Local) Retained(s *pgstate.Slot) int64 {
	from := max(s.RestartLSN, l.WALSpace.Oldest) // a consumer can move its slot back into WAL that was removed
	if s.RestartLSN == 0 || from >= l.Redo || from >= l.LSN {
		return 0
	}
	return int64(l.LSN - from)
}

// Headroom returns the bytes of WAL that still fit on the volume. It is meaningless while WALSpace is unknown.
func (l *Local) Headroom() int64 { return int64(l.WALSpace.FullAt - min(l.LSN, l.WALSpace.FullAt)) }

// RetainsMoreThan reports whether the slot retains a significant amount of WAL that exceeds limit, in bytes. It is
// false while WALSpace is unknown.
func (l *Local) RetainsMoreThan(s *pgstate.Slot, limit int64) bool {
	return l.WALSpace.FullAt != 0 && l.Retained(s) > max(limit, minRetainedSegments*l.WALSpace.Segment)
}

// RetentionLimit returns how many bytes of WAL the slot may retain: as much as still fits on the volume, which leaves
// time for the checkpoint that removes it. A connected consumer may be catching up, and gets twice as much.
func (l *Local) RetentionLimit(s *pgstate.Slot) int64 {
	if s.Active {
		return 2 * l.Headroom()
	}
	return l.Headroom()
}

// Expendable reports whether the slot may be released to protect the volume: it belongs to a member, which can be
// cloned again, or it is this standby's copy of a permanent slot that the leader has.
func (v *View) Expendable(s *pgstate.Slot) bool {
	if v.leftToPostgres(s) || v.ignored(s) {
		return false
	}
	if m, _ := v.Store.SlotUser(s.Name); m != nil {
		return s.Physical
	}
	c := &v.Store.Cluster
	follower := v.runningFollower() && c.Leader.Name != v.Self.Name
	idleCopy := !s.Active && slices.Contains(v.Local.SlotsCreated, s.Name)
	onLeader := c.Status.position(s.Name) != 0 && c.Status.ModRevision > c.LeaderEpoch.ModRevision
	return follower && idleCopy && onLeader
}

// slotsToRelease returns the expendable slots that exceed their limit. A slot is spared if one of the user's retains
// the same WAL, because releasing it would free nothing.
func slotsToRelease(v *View) (release []pgstate.Slot) {
	l := &v.Local
	idle := l.Server == ServerRunning && v.Job.Kind == JobNone && !v.Stopping
	if l.WALSpace.FullAt == 0 || !idle || l.SystemID != v.Store.Cluster.Initialize.SystemID {
		return nil
	}
	pinned := int64(0)
	for i := range l.Slots {
		if s := &l.Slots[i]; !v.Expendable(s) {
			pinned = max(pinned, l.Retained(s))
		}
	}
	for i := range l.Slots {
		if s := &l.Slots[i]; v.Expendable(s) && l.RetainsMoreThan(s, max(pinned, l.RetentionLimit(s))) {
			release = append(release, *s)
		}
	}
	return release
}
