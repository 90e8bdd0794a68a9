package postgres

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/wal"
)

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
