package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// Errors of CanFollowArchive.
var (
	// ErrArchiveDiverged means that only a new base backup lets the standby advance.
	ErrArchiveDiverged = errors.New("the archive does not continue this standby's WAL")
	// ErrArchiveUnreadable is also returned if the source has not archived anything yet.
	ErrArchiveUnreadable = errors.New(
		"restore_command returns neither new WAL nor the segments that were replayed last",
	)
	// ErrArchiveNotReplayed is normal while replay is busy or delayed.
	ErrArchiveNotReplayed = errors.New("the archive has the next segment, but PostgreSQL does not replay it")
)

// CanFollowArchive explains why a standby that has replayed timeline tl up to replayed gets no further with the command
// restore. It returns nil if the source seems to be idle. PostgreSQL treats all of
// these cases alike, and retries forever.
func (ar *Archive) CanFollowArchive(
	ctx context.Context, restore string, tl pgstate.Timeline, replayed pgstate.LSN,
) error {
	control, err := ar.Data.Control()
	if err != nil {
		return err
	}
	target := max(tl, ar.ArchivedTimeline(ctx, restore, tl))
	history, err := ar.wal.TimelineHistory(tl)
	if target != tl {
		ar.restoreTemporarily(ctx, restore, filepath.Base(ar.historyPath(target)), func(path string) {
			text, _ := os.ReadFile(path) // an empty history continues nothing
			history, err = wal.ParseHistory(target, string(text))
		})
	}
	if err != nil {
		return err
	}
	if target != tl && !continues(wal.Effective(history), tl, replayed) {
		return cmp.Or(ctx.Err(), fmt.Errorf("%w: its timeline %d does not contain timeline %d up to %s",
			ErrArchiveDiverged, target, tl, replayed))
	}
	size, spans := pgstate.LSN(control.WALSegmentSize), wal.Spans(target, history)
	last := (replayed - 1) / size // the number of the segment that was replayed last
	name := func(segment pgstate.LSN) string {
		owner := tl
		for _, span := range spans {
			if span.Begin < (segment+1)*size {
				owner = span.Timeline
			}
		}
		return wal.FileName(owner, uint64(segment*size), uint64(size))
	}
	archived := func(offset int) bool { return ar.canRestore(ctx, restore, name(last+pgstate.LSN(offset))) }
	switch {
	case archived(1):
		err = ErrArchiveNotReplayed
	// restore_command cannot list files. A gap shows once the WAL after it reaches one of these distances.
	case slices.ContainsFunc([]int{2, 3, 5, 9, 17, 65, 257, 1025}, archived) && !archived(1):
		err = fmt.Errorf("%w: it has later segments, but not %s", ErrArchiveDiverged, name(last+1))
	case !archived(0) && !archived(-1):
		err = ErrArchiveUnreadable
	}
	return cmp.Or(ctx.Err(), err)
}

// ArchivedTimeline returns the last of the consecutive timelines after tl for which restore fetches a history file, or
// zero if there is none. A promotion does not search the archive, so these numbers must be known beforehand.
func (ar *Archive) ArchivedTimeline(
	ctx context.Context, restore string, tl pgstate.Timeline,
) (found pgstate.Timeline) {
	for next := tl + 1; next <= tl+maxTimelineProbes &&
		ar.canRestore(ctx, restore, filepath.Base(ar.historyPath(next))); next++ {
		found = next
	}
	return found
}
