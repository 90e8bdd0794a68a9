package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// With archive_mode = on, a standby marks the WAL that it receives as archived. What the primary had not archived when
// it was lost would never reach the archive. A standby therefore marks those files as ready before its promotion, and
// its own archiver inherits them. Some of them may be in the archive already, which must not block the archiver.

// blindInheritance is the number of segments that a standby inherits if the primary published no archive position.
const blindInheritance = 64

func (ar *Archive) isReady(name string) bool {
	_, err := os.Lstat(ar.statusPath(name) + readySuffix)
	return err == nil
}

func (ar *Archive) markDone(name string) error {
	err := os.Rename(ar.statusPath(name)+readySuffix, ar.statusPath(name)+doneSuffix)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // the archiver was faster
	}
	return err
}

// archivesAsPrimaryOnly reports whether the running server has archive_mode = on.
func (ar *Archive) archivesAsPrimaryOnly(ctx context.Context) (on bool, err error) {
	err = ar.status.queryRow(ctx, "SELECT pg_catalog.current_setting('archive_mode') = 'on'", &on)
	return on, err
}

// superseded returns a test for segments that end after their timeline does, which no recovery of tl reads. A standby
// can keep one that it has preallocated and never written, and PostgreSQL queues it after a promotion.
func (ar *Archive) superseded(tl pgstate.Timeline, size pgstate.LSN) func(name string) bool {
	h, _ := ar.wal.TimelineHistory(tl) // without a history, every file is needed
	return func(name string) bool {
		owner, n, ok := wal.ParseFileName(name, size)
		i := slices.IndexFunc(h, func(e pgstate.HistoryEntry) bool { return e.Timeline == owner })
		return ok && i >= 0 && h[i].Switch < (n+1)*size
	}
}

// OldestUnarchived returns the start of the oldest segment that a primary on timeline tl has not archived. end is a
// flushed WAL position that was observed before the call. The result is zero unless archive_mode is on.
func (ar *Archive) OldestUnarchived(ctx context.Context, tl pgstate.Timeline, end pgstate.LSN) (pgstate.LSN, error) {
	if on, err := ar.archivesAsPrimaryOnly(ctx); err != nil || !on {
		return 0, err
	}
	c, err1 := ar.Data.Control()
	names, err2 := ar.readyToArchive()
	if err := errors.Join(err1, err2); err != nil {
		return 0, fmt.Errorf("could not list unarchived WAL: %w", err)
	}
	size := pgstate.LSN(c.WALSegmentSize)
	oldest := end / size
	for _, name := range slices.DeleteFunc(names, ar.superseded(tl, size)) {
		if _, n, ok := wal.ParseFileName(name, size); ok {
			oldest = min(oldest, n)
		}
	}
	return oldest * size, nil
}

// position returns the role of the running server and the end of its WAL.
func (ar *Archive) position(ctx context.Context) (pgstate.Role, Position, error) {
	o, err1 := ar.status.Observe(ctx)
	p, err2 := ar.wal.positionOf(o)
	return o.Role, p, cmp.Or(err1, err2)
}

// Inherited is the range of WAL whose archiving a server has taken over. From is later than requested if pg_wal no
// longer has the older segments. Both positions are zero if the server does not archive.
type Inherited struct{ From, To pgstate.LSN }

// InheritArchiving marks the complete segments of a running server from the given position on as ready, together with
// the history files of the timelines that begin in them. from is zero if it is unknown. On a server that has just been
// promoted, it stops at the new timeline.
func (ar *Archive) InheritArchiving(ctx context.Context, from pgstate.LSN) (Inherited, error) {
	if on, err := ar.archivesAsPrimaryOnly(ctx); err != nil || !on {
		return Inherited{}, err
	}
	role, p, err := ar.position(ctx)
	if err != nil {
		return Inherited{}, err
	}
	if h := wal.Effective(p.History); role == pgstate.RolePrimary && len(h) > 0 {
		last := len(h) - 1
		p = Position{Timeline: h[last].Timeline, LSN: h[last].Switch, History: h[:last]}
	}
	r, err := ar.wal.readWAL(p.Timeline, p.History)
	if err != nil {
		return Inherited{}, err
	}
	size := pgstate.LSN(r.SegmentSize())
	end := p.LSN / size * size
	if from == 0 {
		from = end - min(end, blindInheritance*size)
	}
	got := Inherited{From: end, To: end}
	var names []string
	for ; got.From > from; got.From -= size {
		name := r.Files(uint64(got.From - size))[0] // an older timeline has only a part of the segment, or other WAL
		if _, err := os.Lstat(ar.Data.Path("pg_wal", name)); err != nil {
			break
		}
		names = append(names, name)
	}
	if role == pgstate.RoleStandby || from < end {
		names = append(names, ar.inheritHistories(wal.RecordedSpans(p.Timeline, p.History), from)...)
	}
	if len(names) == 0 {
		return got, nil
	}
	ar.log.Info("archiving WAL that the former primary may not have archived", zap.Int("files", len(names)))
	ar.marking.Lock()
	defer ar.marking.Unlock()
	return got, ar.markReady(names)
}

// inheritHistories returns the history files of the timelines that begin at or after from. It also makes
// ArchiveReserved check the numbers that those timelines skipped.
func (ar *Archive) inheritHistories(spans []wal.Span, from pgstate.LSN) (names []string) {
	for _, span := range spans[1:] {
		if _, err := os.Lstat(ar.historyPath(span.Timeline)); err != nil || span.Begin < from {
			continue
		}
		names = append(names, filepath.Base(ar.historyPath(span.Timeline)))
		for tl := span.Timeline - 1; ar.wal.isPlaceholder(tl); tl-- {
			_ = os.Remove(ar.statusPath(filepath.Base(ar.historyPath(tl))) + doneSuffix) // it may not exist
		}
	}
	return names
}

// QueueHistories marks the history files of a timeline and its ancestors as ready to archive.
func (ar *Archive) QueueHistories(tl pgstate.Timeline) error {
	history, err := ar.wal.TimelineHistory(tl)
	if err != nil {
		return err
	}
	ar.marking.Lock()
	defer ar.marking.Unlock()
	return ar.markReady(ar.inheritHistories(wal.RecordedSpans(tl, history), 0))
}

// QueueHistory marks the history file of a timeline as ready to archive. PostgreSQL does that only at the promotion, so
// an archive that begins later lacks the file. It fails if pg_wal does not have the file.
func (ar *Archive) QueueHistory(tl pgstate.Timeline) error {
	if _, err := os.Lstat(ar.historyPath(tl)); err != nil {
		return fmt.Errorf("could not archive the history of timeline %d: %w", tl, err)
	}
	return ar.markReady([]string{filepath.Base(ar.historyPath(tl))})
}

func (ar *Archive) markReady(names []string) error {
	for _, name := range names {
		status := ar.statusPath(name)
		// readyFor measures the wait from this time. If it cannot be set, the rename fails too or the wait seems
		// longer.
		_ = os.Chtimes(status+doneSuffix, time.Time{}, time.Now())
		err := os.Rename(status+doneSuffix, status+readySuffix)
		if errors.Is(err, fs.ErrNotExist) && !ar.isReady(name) {
			err = ar.Data.WriteFile(status+readySuffix, nil, ar.Data.FileMode())
		}
		if err != nil && !ar.isReady(name) {
			return fmt.Errorf("could not mark %s as ready to archive: %w", name, err)
		}
	}
	return fsutil.Sync(ar.statusPath(""))
}

// Unblocked is the result of UnblockArchiver.
type Unblocked struct {
	// Progress reports that the archiver can continue. It sleeps for up to a minute unless the server is reloaded.
	Progress bool
	// Refused lists the skipped files that are not known to be identical in the archive. Copies are kept in Kept.
	Refused []string
	Kept    string
}

// UnblockArchiver skips the files of timelines before current that the archive refuses because it already has them.
// Many commands refuse any existing file, and a standby's copy of a segment can differ in its unused bytes.
//
// A file is skipped if restore, which may be empty, can fetch it. Otherwise it is skipped only if archive_command keeps
// failing for it while it succeeds for other files, or if it is not part of the history of current.
func (ar *Archive) UnblockArchiver(ctx context.Context, current pgstate.Timeline, restore string) (Unblocked, error) {
	out := Unblocked{Kept: ar.Data.StatePath("torn_wal")}
	own := fmt.Sprintf("%08X", uint32(current))
	var a archiverStatus
	if err := ar.status.queryArchiver(ctx, &a); err != nil || !a.Failing || a.File >= own || !ar.isReady(a.File) {
		return out, err
	}
	inherited, err := ar.readyToArchive()
	inherited = slices.DeleteFunc(inherited, func(name string) bool { return name >= own })
	if err != nil {
		return out, err
	}
	if i := slices.IndexFunc(inherited, ar.superseded(current, pgstate.LSN(a.Segment))); i >= 0 {
		ar.log.Info("skipped a WAL file that a later timeline has superseded", zap.String("file", inherited[i]))
		return Unblocked{Progress: true}, ar.markDone(inherited[i])
	}
	for _, name := range slices.Concat([]string{a.File}, inherited) { // the archiver takes history files first
		if restore == "" || !ar.isReady(name) {
			continue
		}
		found, identical := ar.compareArchived(ctx, restore, ar.Data.Path("pg_wal", name))
		if !found {
			break
		}
		if err := ar.skipArchiving(name, identical, &out); err != nil {
			return out, err
		}
	}
	if out.Progress {
		return out, nil
	}
	return out, ar.skipRefused(ctx, inherited, restore, &out)
}

// skipRefused archives the files, and skips those that fail before and after a success for another file.
func (ar *Archive) skipRefused(ctx context.Context, names []string, restore string, out *Unblocked) error {
	command := ""
	if err := ar.status.queryRow(ctx, "SELECT pg_catalog.current_setting('archive_command')", &command); err != nil ||
		command == "" {
		return err
	}
	if restore != "" && ar.archiver(command).PgBackRest {
		return nil // it refuses only what it can restore, and its background process may be writing the same files
	}
	push := func(name string) bool {
		return !ar.isReady(name) ||
			ar.archiveOnce(ctx, command, name) == nil && ar.markDone(name) == nil
	}
	probe, err := ar.probeSegment(ctx, names)
	if err != nil || !push(probe) {
		return err // the archive is unavailable, which ArchiverProblem reports
	}
	failed := slices.DeleteFunc(slices.Clone(names), push)
	out.Progress = len(failed) < len(names)
	if len(failed) == 0 {
		return nil
	}
	if restore != "" && ar.canRestore(ctx, restore, probe) {
		return nil // restore_command works, and will show whether the archive has the files
	}
	probe, err = ar.probeSegment(ctx, names)
	if err != nil || !push(probe) {
		return err
	}
	for _, name := range slices.DeleteFunc(failed, push) {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := ar.skipArchiving(name, false, out); err != nil {
			return err
		}
	}
	return nil
}

// probeSegment returns a segment of the primary's own that waits for the archiver, and completes one if there is none.
func (ar *Archive) probeSegment(ctx context.Context, inherited []string) (name string, err error) {
	ready, err := ar.readyToArchive()
	if err != nil {
		return "", err
	}
	for _, name := range slices.Backward(ready) {
		if !strings.Contains(name, ".") && !slices.Contains(inherited, name) {
			return name, nil
		}
	}
	// A switch does nothing unless the segment has a record. A restore point needs no commit.
	err = ar.status.queryRow(ctx, `SELECT pg_catalog.pg_walfile_name(pg_catalog.pg_switch_wal())
		FROM pg_catalog.pg_create_restore_point('pgha archive check')`, &name)
	if err == nil && !ar.isReady(name) {
		err = fmt.Errorf("could not check the archive: %s is not waiting to be archived", name)
	}
	return name, err
}

// compareArchived reports whether restore can fetch a local WAL file, and whether the two have the same content.
func (ar *Archive) compareArchived(ctx context.Context, restore, local string) (found, identical bool) {
	found = ar.restoreTemporarily(ctx, restore, filepath.Base(local), func(path string) {
		theirs, err1 := os.ReadFile(path)
		ours, err2 := os.ReadFile(local)
		identical = err1 == nil && err2 == nil && wal.SameContent(ours, theirs)
	})
	return found, identical
}

// keepRefused copies a file that is skipped although the archive is not known to have the same content.
func (ar *Archive) keepRefused(path string, out *Unblocked) error {
	name := filepath.Base(path)
	err := ar.Data.EnsureDir(out.Kept)
	if kept := filepath.Join(out.Kept, name); err == nil {
		err = errors.Join(fsutil.Remove(kept), fsutil.CopyFile(path, kept, ar.Data.Chown))
	}
	if err != nil {
		return fmt.Errorf("could not keep a copy of %s: %w", name, err)
	}
	out.Refused = append(out.Refused, name)
	return nil
}

func (ar *Archive) skipArchiving(name string, identical bool, out *Unblocked) error {
	if !identical {
		if err := ar.keepRefused(ar.Data.Path("pg_wal", name), out); err != nil {
			return err
		}
	}
	ar.log.Info("skipped a WAL file that the archive refuses", zap.String("file", name),
		zap.Bool("identical", identical))
	out.Progress = true
	return ar.markDone(name)
}

// MissingUntil returns the end of the newest segment between from and to that restore cannot fetch, or from if the
// archive has them all. Both positions are segment boundaries in the history of the running server. After an error,
// the result is to.
func (ar *Archive) MissingUntil(ctx context.Context, restore string, from, to pgstate.LSN) (pgstate.LSN, error) {
	_, p, err := ar.position(ctx)
	if err != nil {
		return to, err
	}
	r, err := ar.wal.readWAL(p.Timeline, p.History)
	if err != nil {
		return to, err
	}
	size := pgstate.LSN(r.SegmentSize())
	for to > from && ar.canRestore(ctx, restore, r.Files(uint64(to - size))[0]) {
		to -= size
	}
	return to, nil
}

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
// restore. It returns nil if the source seems to be idle. PostgreSQL retries forever in all of these cases.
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
