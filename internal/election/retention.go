package election

import (
	"fmt"
	"slices"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This section bounds the WAL that replication slots retain. PostgreSQL's max_slot_wal_keep_size cannot serve as the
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
// cloned again, or it is this standby's copy of an undeclared slot, of a permanent slot that the leader has, or of the
// leader's unarchived WAL.
func (v *View) Expendable(s *pgstate.Slot) bool {
	if v.leftToPostgres(s) || v.ignored(s) {
		return false
	}
	if s.Name == v.ArchiveSlotName() && v.UsesArchiveSlot() {
		return v.leaderHasUnarchived()
	}
	if m, _ := v.Store.SlotUser(s.Name); m != nil {
		return s.Physical
	}
	c := &v.Store.Cluster
	follower := v.runningFollower() && c.Leader.Name != v.Self.Name
	idleCopy := !s.Active && v.Local.OwnsSlot(s.Name)
	onLeader := c.Status.position(s.Name) != 0 && c.Status.ModRevision > c.LeaderEpoch.ModRevision
	return follower && idleCopy && (onLeader || v.undeclaredCopy(s) && slices.Contains(v.Local.SlotsCopied, s.Name))
}

// slotsToRelease returns the expendable slots that exceed their limit. A slot is spared if one that stays retains
// the same WAL, because releasing it would free nothing.
func slotsToRelease(v *View) (release []pgstate.Slot) {
	l := &v.Local
	idle := l.Server == ServerRunning && v.Job.Kind == JobNone && !v.Stopping
	if l.WALSpace.FullAt == 0 || !idle || l.SystemID != v.Store.Cluster.Initialize.SystemID {
		return nil
	}
	pinned := int64(0)
	for i := range l.Slots {
		s := &l.Slots[i]
		keepsUnarchived := s.Name == v.ArchiveSlotName() && !l.RetainsMoreThan(s, archiveSlotHeadrooms*l.Headroom())
		if !v.Expendable(s) || keepsUnarchived {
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

// PostgreSQL keeps every WAL segment until archive_command has accepted it, so an archive that is unavailable for long
// enough fills the volume and stops the server. Dropping the oldest segments keeps the database available. It loses no
// commit, but leaves a gap in the archive that point-in-time recovery cannot cross.

const (
	ruleDropWAL    RuleID = "archive.drop_oldest"
	ruleDropWALDoc        = "Archiving is stalled, the free space is below `pgha.backup.drop_wal_below`, and the " +
		"unarchived WAL is larger than the free space. The oldest segments are dropped until twice the reserve is free. " +
		"Segments that a replication slot or `wal_keep_size` retains are not dropped, and nothing is dropped during a pause."
)

// WALToDrop selects the segments that the server should discard without archiving them. Paths holds their names.
func WALToDrop(b pgstate.ArchiveBacklog) Removal {
	// The comparison with the backlog keeps a short outage from causing a gap on a volume that tables have filled.
	lowOnSpace := b.Free < b.Reserve && int64(len(b.Waiting))*b.SegmentSize > b.Free
	if !b.Stalled || b.Paused || !lowOnSpace {
		return Removal{}
	}
	removal := Removal{Rule: ruleDropWAL, Reason: "the WAL volume is nearly full"}
	free := b.Free
	for _, s := range b.Waiting {
		if free >= 2*b.Reserve || s.End > b.RetainedFrom {
			break
		}
		removal.Paths = append(removal.Paths, s.Name)
		free += b.SegmentSize
	}
	return removal
}

// DropViolation independently checks a removal of unarchived WAL, and returns "" if it is safe.
func DropViolation(b pgstate.ArchiveBacklog, names []string) string {
	switch {
	case len(names) == 0:
		return ""
	case b.Reserve <= 0:
		return "drop_wal_below is never"
	case b.Paused:
		return "the cluster is paused"
	case !b.Stalled:
		return "archiving works"
	case b.Free >= b.Reserve:
		return "the volume has enough free space"
	}
	for i, name := range names {
		if i >= len(b.Waiting) || b.Waiting[i].Name != name {
			return name + " is not the oldest unarchived segment"
		}
		if b.Waiting[i].End > b.RetainedFrom {
			return fmt.Sprintf("dropping %s frees no space: the server retains WAL from %s", name, b.RetainedFrom)
		}
	}
	return ""
}

// StoredDump is a logical dump at its destination.
type StoredDump struct {
	// Name begins with the start time, so names sort by age.
	Name string
	// Own is true if this cluster wrote the dump.
	Own bool
	// Finished is true if the dump has a manifest, and Intact if its files also match that manifest.
	Finished, Intact bool
}

const (
	ruleExpireDumps    RuleID = "dump.expire"
	ruleExpireDumpsDoc        = "A new logical dump is complete. It is kept with the newest intact dumps, up to " +
		"`pgha.backup.logical.keep` in all. Older dumps and earlier interrupted ones are removed. The dumps of other " +
		"clusters are never removed."
)

// DumpsToExpire selects the dumps to remove after the dump named fresh was written. all is sorted by name, and Paths
// holds names.
//
// Nothing expires unless fresh is intact. fresh is retained even if a wrong clock made it the oldest. The dumps of
// other clusters never expire: after a disaster, a new and empty cluster must not displace the dumps of the lost one.
func DumpsToExpire(all []StoredDump, fresh string, keep int) Removal {
	if !slices.ContainsFunc(all, func(d StoredDump) bool { return d.Name == fresh && d.Intact }) {
		return Removal{}
	}
	removal := Removal{Rule: ruleExpireDumps, Reason: "newer dumps are complete"}
	kept := 1
	for _, d := range slices.Backward(all) {
		switch {
		case d.Name == fresh || !d.Own:
		case !d.Finished:
			if d.Name < fresh { // a later one may be running on a new leader
				removal.Paths = append(removal.Paths, d.Name)
			}
		case kept >= keep:
			removal.Paths = append(removal.Paths, d.Name)
		case d.Intact:
			kept++
		}
	}
	return removal
}

// ExpiryViolation independently checks a removal of dumps, and returns "" if it is safe.
func ExpiryViolation(all []StoredDump, fresh string, keep int, names []string) string {
	intact, remaining := 0, 0
	for _, d := range all {
		removed := slices.Contains(names, d.Name)
		mayBeRunning := !d.Finished && d.Name > fresh
		switch {
		case removed && !d.Own:
			return d.Name + " belongs to another cluster"
		case removed && (d.Name == fresh || mayBeRunning):
			return d.Name + " is the new dump or may still be running"
		case d.Own && d.Intact:
			intact++
			if !removed {
				remaining++
			}
		}
	}
	if remaining < min(intact, max(keep, 1)) {
		return "too few intact dumps would remain"
	}
	return ""
}
