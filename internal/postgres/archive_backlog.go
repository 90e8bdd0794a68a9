package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// retainedQuery returns the oldest WAL position that a checkpoint would keep even if all WAL were archived.
const retainedQuery = `SELECT greatest(0, least(
 (SELECT min(restart_lsn) FROM pg_catalog.pg_replication_slots) - '0/0',
 CASE WHEN pg_catalog.pg_is_in_recovery() THEN (pg_catalog.pg_control_checkpoint()).redo_lsn ELSE pg_catalog.pg_current_wal_lsn() END
  - '0/0' - pg_catalog.pg_size_bytes(current_setting('wal_keep_size'))))::bigint`

// Backlog inspects and discards the WAL that a running server has not archived.
type Backlog struct{ Server *Server }

// Volume returns the size and the free space of the file system of pg_wal, in bytes.
func (b Backlog) Volume() (size, free int64, err error) {
	return datadir.VolumeSpace(b.Server.Data.Path("pg_wal"))
}

// Pending returns the number of files that wait for the archiver. It does not query the server.
func (b Backlog) Pending() (int, error) {
	names, err := b.Server.Archive.readyToArchive()
	return len(names), err
}

// Oldest returns the first file that waits for the archiver, and for how long it has, or "" if there is none.
func (b Backlog) Oldest() (name string, waiting time.Duration) {
	names, _ := b.Server.Archive.readyToArchive() // an unreadable directory shows no progress
	if len(names) == 0 {
		return "", 0
	}
	return names[0], b.Server.Archive.readyFor(names[0])
}

// Observe returns the state of the archiver. The fields that describe the volume and the cluster are left zero.
func (b Backlog) Observe(ctx context.Context) (pgstate.ArchiveBacklog, error) {
	var a archiverStatus
	if err := b.Server.Status.queryArchiver(ctx, &a); err != nil {
		return pgstate.ArchiveBacklog{}, fmt.Errorf("could not check the WAL archiver: %w", err)
	}
	if !a.On {
		return pgstate.ArchiveBacklog{}, nil
	}
	var retained int64
	if err := b.Server.Status.queryRow(ctx, retainedQuery, &retained); err != nil {
		return pgstate.ArchiveBacklog{}, fmt.Errorf("could not query the WAL that checkpoints retain: %w", err)
	}
	names, err := b.Server.Archive.readyToArchive()
	if err != nil {
		return pgstate.ArchiveBacklog{}, fmt.Errorf("could not list the WAL that waits for the archiver: %w", err)
	}
	out := pgstate.ArchiveBacklog{SegmentSize: a.Segment, RetainedFrom: pgstate.LSN(retained)}
	size := pgstate.LSN(a.Segment)
	for _, name := range names { // history files are small and essential, so only segments count
		if _, n, ok := wal.ParseFileName(name, size); ok {
			out.Waiting = append(out.Waiting, pgstate.WaitingSegment{Name: name, End: (n + 1) * size})
		}
	}
	out.Stalled = !a.Command || len(names) > 0 && (a.Failing || b.Server.Archive.readyFor(names[0]) > archiveStalled)
	return out, nil
}

// Drop marks segments as archived, so that the next checkpoint removes them. It returns those that were still waiting.
func (b Backlog) Drop(names []string) (dropped []string, err error) {
	for _, name := range names {
		status := b.Server.statusPath(name)
		err := os.Rename(status+readySuffix, status+doneSuffix)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return dropped, fmt.Errorf("could not drop unarchived WAL: %w", err)
		}
		dropped = append(dropped, name)
	}
	return dropped, proc.KillAsync(b.Server.Data.Path()) // PostgreSQL would overwrite the files that it is reading
}

// Checkpoint requests an immediate checkpoint, which removes the dropped segments.
func (b Backlog) Checkpoint(ctx context.Context) error { return b.Server.Checkpoint(ctx) }

// BackupAfter reports whether a base backup of this primary began after the WAL position and its backup history file
// has been archived. Clones of other members do not count.
func (b Backlog) BackupAfter(position pgstate.LSN) bool {
	return b.Server.Archive.backupAfter(position)
}

func (ar *Archive) backupAfter(position pgstate.LSN) bool {
	entries, _ := os.ReadDir(ar.statusPath("")) // an unreadable directory proves no backup
	for _, e := range entries {
		name, archived := strings.CutSuffix(e.Name(), doneSuffix)
		if !archived || !strings.HasSuffix(name, ".backup") {
			continue
		}
		text, _ := fsutil.ReadSmall(ar.Data.Path("pg_wal", name), fsutil.SmallFileMax)
		var hi, lo uint64
		if _, err := fmt.Sscanf(string(text), "START WAL LOCATION: %X/%X", &hi, &lo); err != nil {
			continue
		}
		if pgstate.LSN(hi<<32|lo) >= position && !cloneLabel.Match(text) {
			return true
		}
	}
	return false
}
