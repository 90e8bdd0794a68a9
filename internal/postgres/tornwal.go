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
	c, err := s.Control()
	if err != nil {
		return fmt.Errorf("mend wal: %w", err)
	}
	if err := s.placeRestored(c); err != nil {
		return fmt.Errorf("mend wal: %w", err)
	}
	m := walMender{dir: s.inData("pg_wal"), control: c, files: map[election.Timeline][]uint64{}}
	if err := m.list(); err != nil {
		return fmt.Errorf("mend wal: %w", err)
	}
	for _, tl := range slices.Sorted(maps.Keys(m.files)) {
		history, err := s.TimelineHistory(tl)
		if err != nil {
			continue // without its ancestors nothing can be said of it
		}
		by, reached, err := m.torn(tl, history)
		if err != nil {
			return fmt.Errorf("mend wal: timeline %d: %w", tl, err)
		}
		if by == 0 {
			continue
		}
		names := m.names(tl)
		if !reached {
			names = append([]string{filepath.Base(s.historyPath(tl))}, names...)
		}
		if err := s.retireTorn(names); err != nil {
			return fmt.Errorf("mend wal: timeline %d: %w", tl, err)
		}
		delete(m.files, tl)
		s.log.Warn("segments that end before those of an older timeline were moved aside",
			zap.Uint32("timeline", uint32(tl)), zap.Uint32("ancestor", uint32(by)), zap.Strings("files", names))
	}
	if err := s.mendHistories(&m); err != nil {
		return err
	}
	return s.ForgetReservations() // one that stood before a history that went is the newest now
}

// placeRestored ends what a standby was killed in. To keep a segment from the archive PostgreSQL removes the one of that name, syncs the new
// one, and renames it. In between the segment is gone, and restore_command, which would bring it again, may be gone by the next start.
func (s *Server) placeRestored(c ControlData) error {
	restored := s.inData("pg_wal", "RECOVERYXLOG")
	content, err := os.ReadFile(restored)
	if err != nil || len(content) != int(c.WALSegmentSize) || binary.LittleEndian.Uint64(content[walShortHeader:]) != c.SystemID {
		return nil //nolint:nilerr // there is none, which is usual, or it is not all there
	}
	// The first segment of a timeline begins with pages of its parent: the last page says whose it is. If a newer timeline is known, that may
	// have begun within this page.
	var tl election.Timeline
	at := binary.LittleEndian.Uint64(content[8:])
	for page := 0; page < len(content) && binary.LittleEndian.Uint64(content[page+8:]) == at+uint64(page); page += int(c.WALBlockSize) {
		tl = election.Timeline(binary.LittleEndian.Uint32(content[page+4:]))
	}
	histories, err := fs.Glob(os.DirFS(s.inData("pg_wal")), "*.history")
	name := walFileName(tl, at, uint64(c.WALSegmentSize))
	_, missing := os.Lstat(s.inData("pg_wal", name))
	if err != nil || missing == nil || tl < c.Timeline || len(histories) > 0 && slices.Max(histories) > filepath.Base(s.historyPath(tl)) {
		return err
	}
	s.log.Warn("a segment from the archive is put in its place: the server was stopped before it had done that", zap.String("file", name))
	return inTurn(
		func() error {
			return s.writeDurably(s.inData("pg_wal", "archive_status", name+doneSuffix), nil, s.fileMode())
		},
		func() error { return fsync(restored) }, // it is renamed: the volume may have no room for a copy
		func() error { return os.Rename(restored, s.inData("pg_wal", name)) },
		func() error { return fsync(s.inData("pg_wal")) },
	)
}

// mendHistories moves those aside that say where a timeline begins which this server has not reached, and of which it
// has no log.
func (s *Server) mendHistories(m *walMender) error {
	for tl := m.control.Timeline + 1; ; tl++ {
		history, err := s.TimelineHistory(tl)
		if errors.Is(err, ErrNoHistory) {
			return nil
		}
		if err != nil || len(m.files[tl]) > 0 {
			continue
		}
		ahead, err := m.ahead(history)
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

// ahead says that the log here ends before the point at which its newest timeline in a history was left.
func (m *walMender) ahead(h election.History) (bool, error) {
	for _, e := range slices.Backward(h) {
		files := m.files[e.Timeline]
		if len(files) == 0 {
			continue
		}
		known := max(m.control.Checkpoint, m.control.MinRecoveryEnd)
		from := max(files[0], uint64(known)/uint64(m.control.WALSegmentSize))
		end, err := m.end(e.Timeline, from, e.Switch)
		return max(end, known) < e.Switch, err
	}
	return false, nil
}

func (s *Server) retireTorn(names []string) error {
	dir := filepath.Join(s.opt.StateDir, "torn_wal")
	if err := errors.Join(s.ensureDir(s.opt.StateDir), s.ensureDir(dir)); err != nil {
		return err
	}
	// The newest segment first and the history last: whenever this ends, what is left is of one piece.
	for _, name := range slices.Backward(names) {
		from := s.inData("pg_wal", name)
		err := os.Rename(from, filepath.Join(dir, name))
		if errors.Is(err, syscall.EXDEV) { // pg_wal is a link to another volume
			err = os.Rename(from, from+".torn")
		}
		if err != nil {
			return err
		}
	}
	return errors.Join(fsync(dir), fsync(s.inData("pg_wal")))
}

// Torn lists the files that were retired that way. RemoveRetired removes them.
func (s *Server) Torn() (out []RetiredData) {
	lie, _ := filepath.Glob(s.inState("torn_wal/*")) // the patterns are ours
	beside, _ := filepath.Glob(s.inData("pg_wal", "*.torn"))
	for _, path := range append(lie, beside...) {
		if st, err := os.Lstat(path); err == nil && st.Mode().IsRegular() {
			out = append(out, RetiredData{Path: path, Moved: time.Unix(st.Sys().(*syscall.Stat_t).Ctim.Unix())}) // a rename sets that time
		}
	}
	return out
}

// walMender looks at the segments that several timelines have.
type walMender struct {
	dir     string
	control ControlData
	files   map[election.Timeline][]uint64 // segment numbers, sorted
}

func (m *walMender) list() error {
	if m.control.WALSegmentSize == 0 {
		return errors.New("pg_control names no segment size")
	}
	entries, err := os.ReadDir(m.dir)
	if err != nil {
		return err
	}
	for _, e := range entries { // sorted by name
		if tl, n, ok := parseSegmentName(e.Name(), election.LSN(m.control.WALSegmentSize)); ok {
			m.files[tl] = append(m.files[tl], uint64(n))
		}
	}
	return nil
}

func (m *walMender) names(tl election.Timeline) []string {
	size := uint64(m.control.WALSegmentSize)
	var out []string
	for _, n := range m.files[tl] {
		out = append(out, walFileName(tl, n*size, size))
	}
	return out
}

// torn finds the ancestor that has all segments of the timeline, and more of the log; zero: none. It says
// too whether the ancestor's log reaches to where the timelines part.
func (m *walMender) torn(tl election.Timeline, h election.History) (by election.Timeline, reached bool, err error) {
	first := m.files[tl][0]
	for _, e := range slices.Backward(h) {
		covered := !slices.ContainsFunc(m.files[tl], func(n uint64) bool { return !slices.Contains(m.files[e.Timeline], n) })
		if !covered {
			continue
		}
		its, err := m.end(e.Timeline, first, e.Switch)
		if err != nil {
			return 0, false, err
		}
		own, err := m.end(tl, first, min(its, e.Switch))
		if err != nil {
			return 0, false, err
		}
		if own < min(its, e.Switch) {
			return e.Timeline, its >= e.Switch, nil
		}
	}
	return 0, false, nil
}

// end is where the log in the files of one timeline ends, from a segment on; it looks no further than
// to enough.
func (m *walMender) end(tl election.Timeline, segment uint64, enough election.LSN) (election.LSN, error) {
	r, err := newWALReader(m.dir, m.control, tl, nil) // these files and no others
	if err != nil {
		return 0, err
	}
	end := election.LSN(segment * r.segSize)
	for at := uint64(end); slices.Contains(m.files[tl], at/r.segSize) && election.LSN(at) < enough; at += r.block {
		p, header, err := r.page(at)
		if errors.Is(err, errNoRecord) {
			break
		}
		if err != nil {
			return 0, err
		}
		end = max(end, r.lastIn(at, p, header))
	}
	return end, nil
}

// lastIn is the end of the last whole record that begins in a page; its beginning if none does.
func (r *walReader) lastIn(at uint64, page []byte, header uint64) election.LSN {
	end := election.LSN(at)
	for pos := at + firstIn(page, header); pos < at+r.block; {
		rec, err := r.record(election.LSN(pos))
		if err != nil {
			break
		}
		end, pos = rec.End, uint64(rec.End)
	}
	return end
}
