package postgres

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// A standby that follows a new primary receives its current segment again from the beginning, into a file of the new
// timeline. If that primary fails before the standby has caught up with its earlier position, the new file is shorter
// than the old one. PostgreSQL reads only the file of the newest timeline, so it finds the end of the WAL too early and
// cannot fall back to the old file. It then fails to start, fails to promote or, worst of all, reports less WAL than it
// has acknowledged (docs/concepts/safety.md, hazard 9).
//
// The older file contains everything in such a torn file, because the two are identical up to the switch point.

// RepairWAL moves away the segments of a timeline that end before those of its ancestor, which contain the same data.
// If the local WAL does not reach the switch point, it also moves the timeline's history file, so that the server does
// not target that timeline. The same applies to a history file without any WAL, which may prevent the start or a
// promotion. An upstream on that timeline sends both again.
//
// Call RepairWAL before a start as a standby, while the server is stopped: a running server has the files open and has
// already chosen its target. The files are kept in torn_wal in the state directory for a week (rule preserved.torn).
func (t *Timelines) RepairWAL() error {
	c, err := t.Data.Control()
	if err != nil {
		return fmt.Errorf("could not repair partially received WAL: %w", err)
	}
	if err := t.placeRestored(c); err != nil {
		return fmt.Errorf("could not repair partially received WAL: %w", err)
	}
	m, err := wal.ListSegments(t.Data.Path("pg_wal"), c)
	if err != nil {
		return fmt.Errorf("could not repair partially received WAL: %w", err)
	}
	for _, tl := range slices.Sorted(maps.Keys(m.Files)) {
		history, err := t.wal.TimelineHistory(tl)
		if err != nil {
			continue // cannot be checked without its history
		}
		by, reached, err := m.Torn(tl, history)
		if err != nil {
			return fmt.Errorf("could not repair partially received WAL of timeline %d: %w", tl, err)
		}
		if by == 0 {
			continue
		}
		names := m.Names(tl)
		if !reached {
			names = append([]string{filepath.Base(t.historyPath(tl))}, names...)
		}
		if err := t.moveTorn(names); err != nil {
			return fmt.Errorf("could not repair partially received WAL of timeline %d: %w", tl, err)
		}
		delete(m.Files, tl)
		t.log.Warn("moved partially received WAL segments out of pg_wal; the previous timeline has the same data",
			zap.Uint32("timeline", uint32(tl)), zap.Uint32("ancestor", uint32(by)), zap.Strings("files", names))
	}
	if err := t.repairHistories(m, c); err != nil {
		return err
	}
	return t.wal.ForgetReservations() // removing a history file may have left a placeholder as the newest
}

// placeRestored completes a restore during which the standby was killed. To install an archived segment, PostgreSQL
// removes the existing file, syncs the new one and renames it. In between, the segment is missing, and restore_command
// may no longer be configured at the next start.
func (t *Timelines) placeRestored(c wal.ControlData) error {
	restored := t.Data.Path("pg_wal", "RECOVERYXLOG")
	content, err := os.ReadFile(restored)
	if err != nil || len(content) != int(c.WALSegmentSize) ||
		binary.LittleEndian.Uint64(content[wal.ShortHeaderSize:]) != c.SystemID {
		return nil //nolint:nilerr // the file is normally absent, or it is incomplete
	}
	// The first segment of a timeline begins with its parent's pages, so the last page identifies the timeline. If a
	// newer timeline is known, it may have begun within that page.
	var tl pgstate.Timeline
	at := binary.LittleEndian.Uint64(content[8:])
	for page := 0; page < len(content) &&
		binary.LittleEndian.Uint64(content[page+8:]) == at+uint64(page); page += int(c.WALBlockSize) {
		tl = pgstate.Timeline(binary.LittleEndian.Uint32(content[page+4:]))
	}
	histories, err := fs.Glob(os.DirFS(t.Data.Path("pg_wal")), "*.history")
	name := wal.FileName(tl, at, uint64(c.WALSegmentSize))
	_, missing := os.Lstat(t.Data.Path("pg_wal", name))
	if err != nil || missing == nil || tl < c.Timeline ||
		len(histories) > 0 && slices.Max(histories) > filepath.Base(t.historyPath(tl)) {
		return err
	}
	t.log.Warn("completed the restore of a WAL segment that was interrupted when PostgreSQL stopped",
		zap.String("file", name))
	return fsutil.Sequence(
		func() error {
			return t.Data.WriteFile(t.Data.Path("pg_wal", "archive_status", name+doneSuffix), nil, t.Data.FileMode())
		},
		func() error { return fsutil.Sync(restored) }, // rename instead of copying, since the volume may be full
		func() error { return os.Rename(restored, t.Data.Path("pg_wal", name)) },
		func() error { return fsutil.Sync(t.Data.Path("pg_wal")) },
	)
}

func (t *Timelines) moveTorn(names []string) error {
	dir := filepath.Join(t.opt.StateDir, "torn_wal")
	if err := errors.Join(t.Data.EnsureDir(t.opt.StateDir), t.Data.EnsureDir(dir)); err != nil {
		return err
	}
	// Move the newest segment first and the history file last, so that an interruption leaves no gap.
	for _, name := range slices.Backward(names) {
		from := t.Data.Path("pg_wal", name)
		err := os.Rename(from, filepath.Join(dir, name))
		if errors.Is(err, syscall.EXDEV) { // pg_wal is a link to another volume
			err = os.Rename(from, from+".torn")
		}
		if err != nil {
			return err
		}
	}
	return errors.Join(fsutil.Sync(dir), fsutil.Sync(t.Data.Path("pg_wal")))
}

// TornFiles lists the files that RepairWAL has moved. Use datadir.Dir.RemovePreserved to delete them.
func (t *Timelines) TornFiles() (out []datadir.Preserved) {
	moved, _ := filepath.Glob(t.Data.StatePath("torn_wal/*")) // the patterns are valid
	beside, _ := filepath.Glob(t.Data.Path("pg_wal", "*.torn"))
	for _, path := range append(moved, beside...) {
		if st, err := os.Lstat(path); err == nil && st.Mode().IsRegular() {
			// a rename updates ctime
			out = append(out, datadir.Preserved{Path: path, Moved: time.Unix(st.Sys().(*syscall.Stat_t).Ctim.Unix())})
		}
	}
	return out
}
