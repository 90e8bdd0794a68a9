package postgres

import (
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
// another member reserved, and perhaps used before it failed, must not be reused (docs/concepts/safety.md, hazard 10),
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
				err = t.archive.archive(ctx, command, name)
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
