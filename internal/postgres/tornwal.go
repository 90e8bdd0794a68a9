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

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/fsutil"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// A standby that follows a new primary receives the segment in which it stands once more, from its
// beginning, into a file of the new timeline. If that primary dies before the standby has got as far
// as it was, the new file holds less than the old one. The server reads the file of the newest
// timeline and no other: it finds the end of the log too early, or cannot go back to the old file for
// the rest. It then does not start, fails at its promotion, or, worst of all, says less than it has
// acknowledged (docs/safety.md, hole 9).
//
// What such a file holds the older one holds, too: both are the same up to where the timelines part.

// MendWAL moves the segments of a timeline aside that end before those of its ancestor, in which all
// they hold is found, and the timeline's history with them if the log here does not reach to where it
// begins: the server must not set out for it. A history that came before any of its log goes in the same case: it
// would stand in the way of a promotion here (ReserveTimeline). Who has the timeline sends both again. It comes before a
// start as a standby, when no server runs: one that runs has them open and its goal in mind. The files go
// to torn_wal in the state directory, for a week (rule preserved.torn).
func (s *Server) MendWAL() error {
	c, err := s.Data.Control()
	if err != nil {
		return fmt.Errorf("mend wal: %w", err)
	}
	if err := s.placeRestored(c); err != nil {
		return fmt.Errorf("mend wal: %w", err)
	}
	m, err := wal.ListSegments(s.Data.Path("pg_wal"), c)
	if err != nil {
		return fmt.Errorf("mend wal: %w", err)
	}
	for _, tl := range slices.Sorted(maps.Keys(m.Files)) {
		history, err := s.TimelineHistory(tl)
		if err != nil {
			continue // without its ancestors nothing can be said of it
		}
		by, reached, err := m.Torn(tl, history)
		if err != nil {
			return fmt.Errorf("mend wal: timeline %d: %w", tl, err)
		}
		if by == 0 {
			continue
		}
		names := m.Names(tl)
		if !reached {
			names = append([]string{filepath.Base(s.historyPath(tl))}, names...)
		}
		if err := s.retireTorn(names); err != nil {
			return fmt.Errorf("mend wal: timeline %d: %w", tl, err)
		}
		delete(m.Files, tl)
		s.log.Warn("segments that end before those of an older timeline were moved aside",
			zap.Uint32("timeline", uint32(tl)), zap.Uint32("ancestor", uint32(by)), zap.Strings("files", names))
	}
	if err := s.mendHistories(m, c.Timeline); err != nil {
		return err
	}
	return s.ForgetReservations() // one that stood before a history that went is the newest now
}

// placeRestored ends what a standby was killed in. To keep a segment from the archive PostgreSQL removes the one of that name, syncs the new
// one, and renames it. In between the segment is gone, and restore_command, which would bring it again, may be gone by the next start.
func (s *Server) placeRestored(c wal.ControlData) error {
	restored := s.Data.Path("pg_wal", "RECOVERYXLOG")
	content, err := os.ReadFile(restored)
	if err != nil || len(content) != int(c.WALSegmentSize) || binary.LittleEndian.Uint64(content[wal.ShortHeaderSize:]) != c.SystemID {
		return nil //nolint:nilerr // there is none, which is usual, or it is not all there
	}
	// The first segment of a timeline begins with pages of its parent: the last page says whose it is. If a newer timeline is known, that may
	// have begun within this page.
	var tl election.Timeline
	at := binary.LittleEndian.Uint64(content[8:])
	for page := 0; page < len(content) && binary.LittleEndian.Uint64(content[page+8:]) == at+uint64(page); page += int(c.WALBlockSize) {
		tl = election.Timeline(binary.LittleEndian.Uint32(content[page+4:]))
	}
	histories, err := fs.Glob(os.DirFS(s.Data.Path("pg_wal")), "*.history")
	name := wal.FileName(tl, at, uint64(c.WALSegmentSize))
	_, missing := os.Lstat(s.Data.Path("pg_wal", name))
	if err != nil || missing == nil || tl < c.Timeline || len(histories) > 0 && slices.Max(histories) > filepath.Base(s.historyPath(tl)) {
		return err
	}
	s.log.Warn("a segment from the archive is put in its place: the server was stopped before it had done that", zap.String("file", name))
	return fsutil.Sequence(
		func() error {
			return s.Data.WriteFile(s.Data.Path("pg_wal", "archive_status", name+doneSuffix), nil, s.Data.FileMode())
		},
		func() error { return fsutil.Sync(restored) }, // it is renamed: the volume may have no room for a copy
		func() error { return os.Rename(restored, s.Data.Path("pg_wal", name)) },
		func() error { return fsutil.Sync(s.Data.Path("pg_wal")) },
	)
}

// mendHistories moves those aside that say where a timeline begins which this server has not reached, and of which it
// has no log.
func (s *Server) mendHistories(m *wal.Segments, current election.Timeline) error {
	for tl := current + 1; ; tl++ {
		history, err := s.TimelineHistory(tl)
		if errors.Is(err, ErrNoHistory) {
			return nil
		}
		if err != nil || len(m.Files[tl]) > 0 {
			continue
		}
		ahead, err := m.EndsBefore(history)
		if err != nil {
			return fmt.Errorf("mend wal: history of timeline %d: %w", tl, err)
		}
		if !ahead {
			continue
		}
		if err := s.retireTorn([]string{filepath.Base(s.historyPath(tl))}); err != nil {
			return fmt.Errorf("mend wal: history of timeline %d: %w", tl, err)
		}
		s.log.Warn("moved aside the history file of a timeline that begins after the end of the WAL here", zap.Uint32("timeline", uint32(tl)))
	}
}

func (s *Server) retireTorn(names []string) error {
	dir := filepath.Join(s.opt.StateDir, "torn_wal")
	if err := errors.Join(s.Data.EnsureDir(s.opt.StateDir), s.Data.EnsureDir(dir)); err != nil {
		return err
	}
	// The newest segment first and the history last: whenever this ends, what is left is of one piece.
	for _, name := range slices.Backward(names) {
		from := s.Data.Path("pg_wal", name)
		err := os.Rename(from, filepath.Join(dir, name))
		if errors.Is(err, syscall.EXDEV) { // pg_wal is a link to another volume
			err = os.Rename(from, from+".torn")
		}
		if err != nil {
			return err
		}
	}
	return errors.Join(fsutil.Sync(dir), fsutil.Sync(s.Data.Path("pg_wal")))
}

// Torn lists the files that were retired that way. RemoveRetired removes them.
func (s *Server) Torn() (out []datadir.Preserved) {
	lie, _ := filepath.Glob(s.Data.StatePath("torn_wal/*")) // the patterns are ours
	beside, _ := filepath.Glob(s.Data.Path("pg_wal", "*.torn"))
	for _, path := range append(lie, beside...) {
		if st, err := os.Lstat(path); err == nil && st.Mode().IsRegular() {
			out = append(out, datadir.Preserved{Path: path, Moved: time.Unix(st.Sys().(*syscall.Stat_t).Ctim.Unix())}) // a rename sets that time
		}
	}
	return out
}
