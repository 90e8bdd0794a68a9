package election

import (
	"fmt"

	"github.com/pgha/pgha/internal/base/pgstate"
)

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
