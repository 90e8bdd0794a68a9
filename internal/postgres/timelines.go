package postgres

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// ErrNoHistory means that the history file of a timeline is missing, which differs from an empty history.
var ErrNoHistory = errors.New("timeline history file is missing")

// TimelineHistory reads the ancestors of a timeline from its history file in pg_wal. Timeline 1
// has none and needs no file.
func (w *WALFiles) TimelineHistory(tl pgstate.Timeline) (pgstate.History, error) {
	if tl == 0 {
		return nil, errors.New("could not read timeline history: the timeline is unknown")
	}
	if tl == 1 {
		return nil, nil
	}
	b, err := os.ReadFile(w.historyPath(tl))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("timeline %d: %w", tl, ErrNoHistory)
	}
	if err != nil {
		return nil, fmt.Errorf("could not read the history of timeline %d: %w", tl, err)
	}
	return wal.ParseHistory(tl, string(b))
}

// TimelineBegan returns when this server created a timeline or received its history file, or the zero time if that is
// unknown.
func (w *WALFiles) TimelineBegan(tl pgstate.Timeline) (at time.Time) {
	if st, err := os.Stat(w.historyPath(tl)); err == nil {
		at = st.ModTime()
	}
	return at
}

// A promotion chooses the first higher timeline number for which the server finds no history file. A number that
// another member reserved, and perhaps used before it failed, must not be reused (docs/development/proofs.md, hazard 10),
// and no parameter selects the number. The agent therefore writes a placeholder history file for each number to skip.
// It lists no ancestors, so no standby ever treats it as its future timeline.
//
// A standby fails to start if such a file is the newest. Placeholders are therefore written just before a promotion and
// removed before any later start.

const reservedText = "# pgha: this timeline number was reserved by an earlier leader and must not be used\n"

// ErrTimelineTaken means that a promotion on this server cannot use the requested timeline number.
var ErrTimelineTaken = errors.New("could not reserve the timeline number")

// Timelines reserves the timeline of a promotion, and repairs the WAL and history files that would stop a recovery.
type Timelines struct {
	*instance
	archive *Archive
	config  *ConfigFiles
	status  *Status
	wal     *WALFiles
}

// ReserveTimeline makes the next promotion of this standby, which is on timeline current, use the number next. Call it
// just before the promotion, after the last WriteConfig. It returns ErrTimelineTaken if next is already in use here, or
// if the server's recovery target is a timeline that begins beyond its WAL and does not come from the archive.
func (t *Timelines) ReserveTimeline(ctx context.Context, current, next pgstate.Timeline) error {
	if current == 0 || next <= current {
		return fmt.Errorf("%w: %d cannot follow %d", ErrTimelineTaken, next, current)
	}
	if err := t.freeTimeline(current, next); err != nil {
		return fmt.Errorf("%w: %w", ErrTimelineTaken, err)
	}
	if _, err := os.Stat(t.historyPath(next)); !errors.Is(err, fs.ErrNotExist) {
		return errors.Join(fmt.Errorf("%w: timeline %d already has a history file", ErrTimelineTaken, next), err)
	}
	var missing []pgstate.Timeline
	for tl := current + 1; tl < next; tl++ {
		h, err := t.wal.TimelineHistory(tl)
		switch {
		case errors.Is(err, ErrNoHistory):
			missing = append(missing, tl)
		case err != nil:
			return fmt.Errorf("%w: %w", ErrTimelineTaken, err)
		default:
			if err := t.checkSkippedTimeline(ctx, current, tl, h); err != nil {
				return err
			}
		}
	}
	for _, tl := range slices.Backward(missing) { // highest first, so that an upward search finds all or none
		if err := t.Data.WriteFile(t.historyPath(tl), []byte(reservedText), t.Data.FileMode()); err != nil {
			return fmt.Errorf("could not reserve timeline %d: %w", next, err)
		}
		t.log.Info("skipping a timeline number reserved by an earlier leader", zap.Uint32("timeline", uint32(tl)),
			zap.Uint32("next", uint32(next)))
	}
	return nil
}

// maxTimelineProbes limits one search of the archive for history files.
const maxTimelineProbes = 64

// LocalTimeline is like ArchivedTimeline for the history files in pg_wal.
func (w *WALFiles) LocalTimeline(tl pgstate.Timeline) (found pgstate.Timeline) {
	for ; ; tl++ {
		if _, err := os.Lstat(w.historyPath(tl + 1)); err != nil {
			return found
		}
		found = tl + 1
	}
}

// checkSkippedTimeline rejects a timeline that forked from the current one beyond the local WAL. It is the startup
// process's recovery target and would become the parent of the new timeline regardless. A timeline that forked exactly
// at the local end becomes an empty parent, and one that forked earlier is not a target.
//
// A restart removes such a target, unless the archive supplies its history file again. That timeline is accepted, or
// the server could never be promoted. The new history is then like that of a recovery to before a switch; see
// wal.Effective.
func (t *Timelines) checkSkippedTimeline(ctx context.Context, current, tl pgstate.Timeline, h pgstate.History) error {
	i := slices.IndexFunc(h, func(e pgstate.HistoryEntry) bool { return e.Timeline == current })
	if i < 0 {
		return nil
	}
	octx, cancel := context.WithTimeout(ctx, observeTimeout)
	defer cancel()
	o, err := t.status.Observe(octx)
	switch at := max(o.ReceiveLSN, o.ReplayLSN); {
	case err == nil && h[i].Switch <= at:
		return nil
	case err == nil && t.historyArchived(ctx, tl):
		t.log.Warn("promoting before the start of an archived timeline; commits that were not archived are missing",
			zap.Uint32("timeline", uint32(tl)), zap.Stringer("begins", h[i].Switch), zap.Stringer("lsn", at))
		return nil
	}
	return errors.Join(fmt.Errorf("%w: timeline %d forked from %d at %s, which this server has not reached",
		ErrTimelineTaken, tl, current, h[i].Switch), err)
}

// historyProbeTimeout limits historyArchived.
const historyProbeTimeout = 30 * time.Second

// historyArchived reports whether the server's restore_command fetches the history file of tl.
func (t *Timelines) historyArchived(ctx context.Context, tl pgstate.Timeline) bool {
	ctx, cancel := context.WithTimeout(ctx, historyProbeTimeout)
	defer cancel()
	restore, err := t.config.restoreCommand()
	return err == nil && restore != "" && t.archive.canRestore(ctx, restore, filepath.Base(t.historyPath(tl)))
}

// ForgetReservations removes the placeholders that no promotion on this server used, which are those above the newest
// real timeline. Placeholders between two real timelines remain, because standbys search for consecutive numbers.
func (w *WALFiles) ForgetReservations() error {
	c, err := w.Data.Control()
	if err != nil {
		return fmt.Errorf("could not remove unused timeline reservations: %w", err)
	}
	newest := max(c.Timeline, c.MinRecoveryEndTimeline)
	first := newest
	for ; ; newest++ {
		if _, err := os.Stat(w.historyPath(newest + 1)); err != nil {
			break
		}
	}
	for ; newest > first; newest-- {
		b, err := os.ReadFile(w.historyPath(newest))
		if err != nil {
			return fmt.Errorf("could not remove unused timeline reservations: %w", err)
		}
		if !strings.HasPrefix(string(b), reservedText) {
			return nil
		}
		if err := fsutil.Remove(w.historyPath(newest)); err != nil {
			return fmt.Errorf("could not remove unused timeline reservations: %w", err)
		}
	}
	return nil
}

// ArchiveReserved archives the placeholders below this server's timeline, using its archive_command. Recovery to the
// latest timeline looks up each number and stops at the first gap, which would omit all later WAL.
//
// The server's history file must be archived first, and the lowest placeholder is archived last, so that no recovery is
// led to a timeline without WAL. A number that was used after all already has a history file in the archive, which
// restore reveals. If restore is empty, the placeholder may replace that file, whose timeline the cluster has
// abandoned. The files bypass PostgreSQL's archiver, because one rejected file would block all archiving.
func (t *Timelines) ArchiveReserved(ctx context.Context, restore string) error {
	c, err := t.Data.Control()
	if err != nil {
		return fmt.Errorf("could not archive reserved timelines: %w", err)
	}
	status := func(tl pgstate.Timeline) string { return t.statusPath(filepath.Base(t.historyPath(tl))) + doneSuffix }
	done := func(tl pgstate.Timeline) bool { _, err := os.Lstat(status(tl)); return err == nil }
	if !done(c.Timeline) {
		return nil
	}
	reserved := slices.DeleteFunc(t.wal.historiesAbove(1),
		func(tl pgstate.Timeline) bool { return tl >= c.Timeline || done(tl) || !t.wal.isPlaceholder(tl) })
	if len(reserved) == 0 {
		return nil
	}
	command := ""
	if err := t.status.queryRow(ctx, "SELECT pg_catalog.current_setting('archive_command')", &command); err != nil ||
		command == "" || command == "(disabled)" {
		return err
	}
	if restore != "" && !t.archive.canRestore(ctx, restore, filepath.Base(t.historyPath(c.Timeline))) {
		return nil // restore_command fails even for an archived file, so a real history file might be overwritten
	}
	var failed error
	for _, tl := range slices.Backward(reserved) {
		var err error
		if name := filepath.Base(t.historyPath(tl)); restore == "" || !t.archive.canRestore(ctx, restore, name) {
			// Barman requires an entry in each history file. No server can follow a timeline that forked at 0/1.
			text := fmt.Sprintf("%s%d\t0/1\treserved\n", reservedText, tl-1)
			if err = t.Data.WriteFile(t.historyPath(tl), []byte(text), t.Data.FileMode()); err == nil {
				err = t.archive.archiveFile(ctx, command, name)
			}
		}
		if err == nil {
			err = t.Data.WriteFile(status(tl), nil, t.Data.FileMode())
		}
		if err != nil {
			failed = fmt.Errorf("could not archive reserved timeline %d: %w", tl, err)
		}
		if err != nil && restore != "" { // otherwise the archive may have refused to replace a file
			break
		}
	}
	return failed
}

// forgetReservations removes unused placeholders before every start as a standby.
func (w *configWriter) forgetReservations() error {
	if !w.spec.Standby {
		return nil
	}
	return w.config.wal.ForgetReservations()
}

// A standby takes the newest history file in pg_wal for its target, and never fetches a history file that it already
// has. A file of a timeline that the cluster never had, left by a manual promotion or copied by mistake, therefore
// prevents it from starting or from following the next leader. Moving such a file away loses nothing, because an
// upstream sends every history file that a standby lacks.

// historiesAbove returns the timelines above tl that have a history file in pg_wal, in ascending order.
func (w *WALFiles) historiesAbove(tl pgstate.Timeline) (out []pgstate.Timeline) {
	names, _ := fs.Glob(os.DirFS(w.Data.Path("pg_wal")), "????????.history") // the pattern is valid
	for _, name := range names {
		if n, err := strconv.ParseUint(name[:8], 16, 32); err == nil && pgstate.Timeline(n) > tl {
			out = append(out, pgstate.Timeline(n))
		}
	}
	return out
}

// repairHistories moves away the history files above the newest timeline that has local WAL.
func (t *Timelines) repairHistories(m *wal.Segments, c wal.ControlData) error {
	for _, tl := range slices.Backward(t.wal.historiesAbove(max(c.Timeline, c.MinRecoveryEndTimeline))) {
		if len(m.Files[tl]) > 0 {
			return nil
		}
		if t.wal.isPlaceholder(tl) {
			continue // ForgetReservations removes it
		}
		if err := t.moveHistory(tl, nil); err != nil {
			return err
		}
	}
	return nil
}

// MoveRefusedTimeline moves away the history file and the segments of a timeline that kept the stopped server from
// starting. It does nothing if the server has ever been on that timeline.
func (t *Timelines) MoveRefusedTimeline(tl pgstate.Timeline) (moved bool, err error) {
	c, err := t.Data.Control()
	if err != nil || !slices.Contains(t.wal.historiesAbove(max(c.Timeline, c.MinRecoveryEndTimeline)), tl) {
		return false, err
	}
	m, err := wal.ListSegments(t.Data.Path("pg_wal"), c)
	if err != nil {
		return false, err
	}
	return true, t.moveHistory(tl, m.Names(tl))
}

// continues reports whether a history contains timeline tl up to at least lsn.
func continues(h pgstate.History, tl pgstate.Timeline, lsn pgstate.LSN) bool {
	return slices.ContainsFunc(h, func(e pgstate.HistoryEntry) bool { return e.Timeline == tl && e.Switch >= lsn })
}

func (w *WALFiles) isPlaceholder(tl pgstate.Timeline) bool {
	b, err := os.ReadFile(w.historyPath(tl))
	return err == nil && strings.HasPrefix(string(b), reservedText)
}

func (t *Timelines) moveHistory(tl pgstate.Timeline, segments []string) error {
	if err := t.moveTorn(append([]string{filepath.Base(t.historyPath(tl))}, segments...)); err != nil {
		return fmt.Errorf("could not move %s: %w", t.historyPath(tl), err)
	}
	t.log.Warn(
		"moved a stray timeline history file out of pg_wal; the WAL of this standby does not continue on that timeline",
		zap.String("file", t.historyPath(tl)), zap.String("moved_to", t.Data.StatePath("torn_wal")),
		zap.Strings("segments", segments),
	)
	return nil
}

// HasFutureHistories reports whether pg_wal has a history file of a timeline above tl.
func (w *WALFiles) HasFutureHistories(tl pgstate.Timeline) bool {
	return len(w.historiesAbove(tl)) > 0
}

// AbandonedTimeline returns a real timeline above current that has a history file in pg_wal, and that the history of
// upstream bypasses, or zero. Its leader failed before any other member had its WAL. RepairWAL removes the file.
func (w *WALFiles) AbandonedTimeline(current pgstate.Timeline, upstream SourceInfo) pgstate.Timeline {
	for _, tl := range w.historiesAbove(current) {
		if tl < upstream.Timeline && !continues(upstream.History, tl, 0) && !w.isPlaceholder(tl) {
			return tl
		}
	}
	return 0
}

// MoveStrayHistories moves away the history files that contradict the history of the primary, from a running standby
// that has replayed timeline current up to lsn. Timelines with local WAL are left to Divergence. targeted reports that
// the standby may have chosen one of the files as its target, which only a restart undoes.
func (t *Timelines) MoveStrayHistories(
	current pgstate.Timeline, lsn pgstate.LSN, primary SourceInfo,
) (targeted bool, err error) {
	c, err := t.Data.Control()
	if err != nil {
		return false, err
	}
	m, err := wal.ListSegments(t.Data.Path("pg_wal"), c)
	if err != nil {
		return false, err
	}
	spans := wal.RecordedSpans(primary.Timeline, primary.History)
	for _, tl := range slices.Backward(t.wal.historiesAbove(current)) {
		h, err := t.wal.TimelineHistory(tl)
		i := slices.IndexFunc(spans, func(sp wal.Span) bool { return sp.Timeline == tl })
		skipped := i < 0 && tl < primary.Timeline
		if len(m.Files[tl]) > 0 || err == nil && (skipped || i >= 0 && h.SameBranch(primary.History[:i])) {
			continue
		}
		if err := t.moveHistory(tl, nil); err != nil {
			return targeted, err
		}
		targeted = targeted || continues(h, current, lsn)
	}
	return targeted, nil
}

// freeTimeline moves away the history files from next upward, before a promotion from current to next, if they are
// certainly stray: they have no WAL, the standby cannot have chosen them as its target, and no archive supplied them.
func (t *Timelines) freeTimeline(current, next pgstate.Timeline) error {
	above := t.wal.historiesAbove(next - 1)
	c, err := t.Data.Control()
	if len(above) == 0 || err != nil {
		return nil // the caller rejects the files that remain
	}
	m, err := wal.ListSegments(t.Data.Path("pg_wal"), c)
	if err != nil {
		return err
	}
	restore, _, err := t.config.fileSetting("restore_command")
	if err != nil || restore != "" {
		return err
	}
	for _, tl := range slices.Backward(above) {
		h, _ := t.wal.TimelineHistory(tl) // an invalid file continues nothing
		if len(m.Files[tl]) == 0 && !continues(h, current, max(c.Checkpoint, c.MinRecoveryEnd)) {
			if err := t.moveHistory(tl, nil); err != nil {
				return err
			}
		}
	}
	return nil
}

// A standby that follows a new primary receives its current segment again from the beginning, into a file of the new
// timeline. If that primary fails before the standby has caught up with its earlier position, the new file is shorter
// than the old one. PostgreSQL reads only the file of the newest timeline, so it finds the end of the WAL too early and
// cannot fall back to the old file. It then fails to start, fails to promote or, worst of all, reports less WAL than it
// has acknowledged (docs/development/proofs.md, hazard 9).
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
