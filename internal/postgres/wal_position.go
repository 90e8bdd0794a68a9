package postgres

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// WALFiles reads the WAL and the timeline history files in pg_wal. It needs no running server.
type WALFiles struct {
	*instance

	walEnd walEnd
	// stopped is the last result of stoppedEnd.
	stopped atomic.Pointer[stoppedWAL]
}

// WALEnd returns the end of the WAL on disk for a server that is stopped or replaying. pg_control records only the last
// checkpoint, which gigabytes of WAL may follow. If known is nonzero, it is an LSN that the WAL has reached, and the
// scan starts there.
func (w *WALFiles) WALEnd(ctx context.Context, known pgstate.LSN) (pgstate.LSN, error) {
	c, err := w.Data.Control()
	var r *wal.Reader
	if err == nil {
		r, err = w.readWALTo(max(c.Checkpoint, c.MinRecoveryEnd, known))
	}
	if err != nil {
		return 0, fmt.Errorf("could not find the end of the WAL: %w", err)
	}
	r.Interrupt = ctx.Err
	from := r.RecordBefore(known, c.Checkpoint)
	found, err := r.Scan(from, from, ^uint64(0))
	if err != nil {
		return 0, fmt.Errorf("could not find the end of the WAL: %w", err)
	}
	if tl, err := w.WALTimeline(found.End); err != nil || tl != r.Timeline() {
		return found.End, errors.Join(err,
			errors.New("could not find the end of the WAL: it continues on a newer timeline"))
	}
	return found.End, nil
}

// readWALTo returns a reader for the newest local timeline at an LSN.
func (w *WALFiles) readWALTo(lsn pgstate.LSN) (*wal.Reader, error) {
	tl, err := w.WALTimeline(lsn)
	if err != nil {
		return nil, err
	}
	history, err := w.TimelineHistory(tl)
	if err != nil {
		return nil, err
	}
	return w.readWAL(tl, history)
}

// A server can be serving its clients while rejecting pgha, for example because of pg_hba.conf, a dropped role or
// database, or max_connections. Its role and WAL position can then still be read from its files.

// Refusal returns the error with which a server rejected a connection or query. It returns false if the server did not
// respond, is starting or stopping, or timed out.
func Refusal(err error) (string, bool) {
	var pg *pgconn.PgError
	if !errors.As(err, &pg) || strings.HasPrefix(pg.Code, "57") || errors.Is(err, ErrOtherServer) {
		return "", false
	}
	return fmt.Sprintf("%s: %s (SQLSTATE %s)", pg.Severity, pg.Message, pg.Code), true
}

// walEnd caches the end of the last valid record from the previous scan.
type walEnd struct {
	mu       sync.Mutex
	system   uint64
	timeline pgstate.Timeline
	at       pgstate.LSN
}

// ObserveFiles derives the role, system identifier, timeline and end of WAL of a running server from its files. A
// standby may not have replayed up to that position yet. reached is an LSN that the server is known to have reached.
func (w *WALFiles) ObserveFiles(ctx context.Context, reached pgstate.LSN) (Observation, error) {
	c, err := w.Data.Control()
	if err != nil {
		return Observation{}, err
	}
	o := Observation{SystemID: c.SystemID, Version: w.major() * 10000}
	switch c.State {
	case wal.InProduction:
		o.Role = pgstate.RolePrimary
	case wal.InArchiveRecovery:
		o.Role = pgstate.RoleStandby
	default:
		return o, fmt.Errorf("unexpected cluster state in pg_control: %s", c.State)
	}
	if o.Timeline, err = w.WALTimeline(max(reached, c.MinRecoveryEnd, c.Checkpoint)); err != nil {
		return o, err
	}
	p := Position{Timeline: o.Timeline}
	if p.History, err = w.TimelineHistory(o.Timeline); err != nil {
		return o, err
	}
	last := &w.walEnd
	last.mu.Lock()
	defer last.mu.Unlock()
	if last.system == c.SystemID && last.timeline == o.Timeline {
		c.MinRecoveryEnd = max(c.MinRecoveryEnd, last.at) // avoid rescanning from the last checkpoint every time
	}
	end, err := w.endOfWAL(ctx, c, p, reached)
	if err != nil {
		return o, err
	}
	last.system = c.SystemID
	last.timeline = o.Timeline
	last.at = end
	end = max(end, reached)
	if o.Role == pgstate.RolePrimary {
		o.WriteLSN, o.FlushLSN = end, end
	} else {
		o.ReceiveLSN, o.ReplayLSN = end, end
	}
	return o, nil
}

// WALTimeline returns the highest timeline for which pg_wal has a segment at lsn. On a standby, it can be newer than
// the timeline in pg_control, unless the standby has diverged from the newer one.
func (w *WALFiles) WALTimeline(lsn pgstate.LSN) (pgstate.Timeline, error) {
	c, err := w.Data.Control()
	if err != nil {
		return 0, err
	}
	if c.WALSegmentSize == 0 {
		return 0, fmt.Errorf("could not determine the WAL timeline: pg_control has no WAL segment size")
	}
	size := pgstate.LSN(c.WALSegmentSize)
	segment := lsn / size
	entries, err := os.ReadDir(w.Data.Path("pg_wal"))
	if err != nil {
		return 0, fmt.Errorf("could not determine the WAL timeline: %w", err)
	}
	recorded := max(c.Timeline, c.MinRecoveryEndTimeline)
	tl := recorded
	for _, e := range entries {
		own, number, ok := wal.ParseFileName(e.Name(), size)
		// An LSN on a segment boundary is also the end of the previous segment.
		if ok && (number == segment || lsn%size == 0 && number+1 == segment) {
			tl = max(tl, own)
		}
	}
	if tl > recorded && w.overshot(c, recorded, tl, lsn) {
		return recorded, nil
	}
	return tl, nil
}

// overshot reports whether the local WAL of timeline old ends at lsn, although timeline next forked from it earlier.
// PostgreSQL does not stop at the fork if it starts with next as its target, and pg_wal has only the old segment. It
// then restores the new segment, of which it can replay nothing.
func (w *WALFiles) overshot(c wal.ControlData, old, next pgstate.Timeline, lsn pgstate.LSN) bool {
	history, _ := w.TimelineHistory(next) // without it there is no known fork
	i := slices.IndexFunc(history, func(e pgstate.HistoryEntry) bool { return e.Timeline == old && e.Switch < lsn })
	if i < 0 {
		return false
	}
	r, err := wal.NewReader(w.Data.Path("pg_wal"), c, old, history[:i])
	if err != nil {
		return false
	}
	from := r.RecordBefore(lsn, history[i].Switch)
	scan, err := r.Scan(from, from, uint64(lsn-from))
	return err == nil && scan.End == lsn
}

// CrashedAsPrimary reports whether the stopped server will replay all of pg_wal before it reads the archive.
func (w *WALFiles) CrashedAsPrimary() bool {
	c, err := w.Data.Control()
	return err == nil && (c.State == wal.InProduction || c.State == wal.ShuttingDown || c.State == wal.InCrashRecovery)
}

// readWAL returns a reader for the local WAL.
func (w *WALFiles) readWAL(tl pgstate.Timeline, h pgstate.History) (*wal.Reader, error) {
	c, err := w.Data.Control()
	if err != nil {
		return nil, err
	}
	return wal.NewReader(w.Data.Path("pg_wal"), c, tl, h)
}

// ShutdownCheckpointEnd returns where the WAL of a cleanly stopped primary ends. See wal.ShutdownCheckpointEnd.
func (w *WALFiles) ShutdownCheckpointEnd(c wal.ControlData) (pgstate.LSN, error) {
	return wal.ShutdownCheckpointEnd(w.Data.Path("pg_wal"), c)
}

// NeedsBackupRecovery reports whether the data directory is a base backup that has not been started. It may need the
// archive to start at all.
func (w *WALFiles) NeedsBackupRecovery() bool {
	_, err := os.Lstat(w.Data.Path("backup_label"))
	return err == nil
}

// endOfWAL finds the end of the valid WAL in any state except the clean shutdown of a primary. WAL that a standby
// received but did not replay is included, because it would be replayed at the next start. known is an LSN that the WAL
// is known to have reached.
func (w *WALFiles) endOfWAL(
	ctx context.Context, c wal.ControlData, p Position, known pgstate.LSN,
) (pgstate.LSN, error) {
	r, err := wal.NewReader(w.Data.Path("pg_wal"), c, p.Timeline, p.History)
	if err != nil {
		return 0, err
	}
	r.Interrupt = ctx.Err
	from := r.RecordBefore(known, max(c.MinRecoveryEnd, c.Checkpoint))
	if from == c.MinRecoveryEnd && r.Misplaced(from) {
		return from, nil // a scan cannot check the link of its first record
	}
	scan, err := r.Scan(from, 0, ^uint64(0))
	switch {
	case err == nil:
		return scan.End, nil
	case from == c.MinRecoveryEnd && (errors.Is(err, wal.ErrNoRecord) || errors.Is(err, wal.ErrNoSegment)):
		if w.major() > newestVerifiedMajor { // WAL in an unknown format must not be mistaken for no WAL
			if _, err := r.Record(c.Checkpoint); err != nil {
				return 0, fmt.Errorf("could not find the end of the WAL: could not read the last checkpoint: %w", err)
			}
		}
		return from, nil // no WAL follows the replayed part
	default:
		return 0, fmt.Errorf("could not find the end of the WAL after %s: %w", from, err)
	}
}

// stoppedWAL is the end of the WAL of a stopped server, with the state in which it was found.
type stoppedWAL struct {
	control wal.ControlData
	end     pgstate.LSN
}

// stoppedEnd is endOfWAL for a stopped server. Each step before a rewind needs it, and gigabytes can follow the last
// checkpoint. While pg_control is unchanged, the scan therefore resumes at the previous result.
func (w *WALFiles) stoppedEnd(ctx context.Context, c wal.ControlData, p Position) (pgstate.LSN, error) {
	var known pgstate.LSN
	if last := w.stopped.Load(); last != nil && last.control == c {
		known = last.end
	}
	end, err := w.endOfWAL(ctx, c, p, known)
	w.stopped.Store(&stoppedWAL{c, end})
	return end, err
}

// positionOf returns the end of the WAL of an observed server. For a standby it also checks pg_wal, because pg_control
// may show an older timeline and there may be no WAL receiver to report the current one.
func (w *WALFiles) positionOf(o Observation) (Position, error) {
	p := Position{SystemID: o.SystemID, Timeline: o.Timeline, LSN: max(o.FlushLSN, o.ReceiveLSN, o.ReplayLSN)}
	if o.Timeline == 0 || p.LSN == 0 {
		return p, errors.New("PostgreSQL has not reported its timeline or WAL position yet")
	}
	if o.Role == pgstate.RoleStandby {
		tl, err := w.WALTimeline(p.LSN)
		if err != nil {
			return p, err
		}
		p.Timeline = max(p.Timeline, tl)
	}
	var err error
	p.History, err = w.TimelineHistory(p.Timeline)
	if errors.Is(err, ErrNoHistory) {
		err = nil // PostgreSQL assumes no ancestors too, and fetches the file from its next upstream
	}
	return p, err
}
