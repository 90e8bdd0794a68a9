package election

import "fmt"

// PostgreSQL keeps every WAL segment until archive_command has accepted it, so an archive that is unavailable for long
// enough fills the volume and stops the server. Dropping the oldest segments keeps the database available. It loses no
// commit, but leaves a gap in the archive that point-in-time recovery cannot cross.

// WaitingSegment is a complete WAL segment that has not been archived.
type WaitingSegment struct {
	Name string
	End  LSN
}

// ArchiveBacklog describes the unarchived WAL of a running server and its volume. Sizes are in bytes.
type ArchiveBacklog struct {
	// Waiting is sorted oldest first.
	Waiting     []WaitingSegment
	SegmentSize int64
	// Stalled is true if the archiver fails, has no command, or has left a segment waiting for a while.
	Stalled bool
	Paused  bool
	// Free is the free space of the volume. Reserve is the free space below which WAL is dropped; zero means never.
	Free, Reserve int64
	// RetainedFrom is the oldest position that the server keeps even if it is archived, for example for a slot.
	RetainedFrom LSN
}

const (
	ruleDropWAL    RuleID = "archive.drop_oldest"
	ruleDropWALDoc        = "Archiving is stalled, the free space is below `pgha.backup.drop_wal_below`, and the " +
		"unarchived WAL is larger than the free space. The oldest segments are dropped until twice the reserve is free. " +
		"Segments that a replication slot or `wal_keep_size` retains are not dropped, and nothing is dropped during a pause."
)

// WALToDrop selects the segments that the server should discard without archiving them. Paths holds their names.
func WALToDrop(b ArchiveBacklog) Removal {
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
func DropViolation(b ArchiveBacklog, names []string) string {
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
