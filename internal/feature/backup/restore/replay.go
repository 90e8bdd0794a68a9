package restore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/feature/backup/replay"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// The restored server runs as a standby. It therefore retries a failing restore_command forever, instead of taking the
// failure for the end of the WAL. Only the plan, which comes from the repository's listing, says where the WAL ends.

const (
	replayPollInterval = 50 * time.Millisecond
	replayQueryTimeout = 3 * time.Second
	// maxInvalidCopies is the number of copies of a segment with the same invalid record after which a restore fails.
	maxInvalidCopies = 3
)

// AwaitTarget waits until the started server has paused at the target, or must be restarted in order to get there.
// clean is false if the shutdown must not flush what has been replayed.
func (l *Local) AwaitTarget(ctx context.Context) (restart, clean bool, err error) {
	plan := l.record.Load().Plan
	l.Progress("replaying WAL", 0, plan.WALBytes)
	var pausedAt pgstate.LSN
	var invalid invalidCopies
	for {
		octx, cancel := context.WithTimeout(ctx, replayQueryTimeout)
		o, err := l.pg.Status.Observe(octx)
		cancel()
		switch {
		case err != nil && !l.pg.Data.Running():
			return false, false, errors.New("PostgreSQL exited during WAL replay; see its log")
		case err != nil: // it accepts connections only once it is consistent
		case o.Role != pgstate.RoleStandby:
			return false, false, errors.New("PostgreSQL has left recovery before the restore was accepted")
		case o.ReplayPaused == "paused" && o.ReplayLSN != pausedAt: // the position may be from just before the pause
			pausedAt = o.ReplayLSN
		case o.ReplayPaused == "paused":
			return l.paused(ctx, o)
		case l.exhausted(o):
			return true, true, l.endOfWAL(o)
		case invalid.observe(o.ReplayLSN, l.invalidFile(o.ReplayLSN)) >= maxInvalidCopies:
			return false, false, l.damagedWAL(o.ReplayLSN, invalid.last.Name())
		default:
			done := int64(pgstate.Behind(o.ReplayLSN, plan.Backup.StartLSN))
			l.Progress("replaying WAL", done, max(done, plan.WALBytes))
		}
		if !wait.Sleep(ctx, replayPollInterval) {
			return false, false, ctx.Err()
		}
	}
}

// paused handles a server whose replay has paused.
func (l *Local) paused(ctx context.Context, o postgres.Observation) (restart, clean bool, err error) {
	if small, err := l.pg.Status.InsufficientSettings(ctx); err != nil || small != "" {
		return true, true, err // the next start raises them
	}
	if err := l.checkEnd(o.ReplayLSN); err != nil {
		return false, false, err
	}
	rec := l.record.Load()
	stop, filled := rec.StopBefore, rec.Filled
	if t := rec.Plan.Target; stop == 0 && rec.StopAfter == 0 && (t.ToTime != "" || t.ToXID != "" && t.Exclusive) {
		over := l.overshoot(o.ReplayLSN)
		stop, filled = over.First, filled && !over.Files
	}
	restart = stop != 0 && o.ReplayLSN > stop
	if restart {
		l.log.Info("replaying again to stop before the uncommitted changes of a later transaction",
			zap.Stringer("lsn", stop))
	}
	return restart, false, l.update(func(r *record) {
		r.StopBefore = stop
		r.Reached = !restart
		r.Filled = filled
		r.noteCommit(o)
	})
}

func (r *record) noteCommit(o postgres.Observation) {
	if !o.ReplayTime.IsZero() { // it is unknown if no commit follows the last restartpoint
		r.LastCommit = o.ReplayTime.UTC().Format(time.RFC3339Nano)
	}
}

// overshoot returns the effects of the uncommitted records before next. Stopping before them gives the same commits.
func (l *Local) overshoot(next pgstate.LSN) wal.Overshoot {
	c, err := l.pg.Data.Control()
	if err != nil {
		return wal.Overshoot{}
	}
	r, err := l.reader(c)
	if err != nil {
		return wal.Overshoot{}
	}
	return r.Overshoot(next, l.record.Load().Plan.Backup.StopLSN)
}

func (l *Local) reader(c wal.ControlData) (*wal.Reader, error) {
	timeline := l.record.Load().Plan.Timeline
	history, err := l.pg.WAL.TimelineHistory(timeline)
	if err != nil {
		return nil, err
	}
	return wal.NewReader(l.pg.Data.Path("pg_wal"), c, timeline, history)
}

// exhausted reports whether the server has replayed all WAL of the plan without meeting its target. The last record may
// continue in a segment that is not archived. The restored segments show this, and wait events do not: with a slow
// restore_command, the server is never idle.
func (l *Local) exhausted(o postgres.Observation) bool {
	rec := l.record.Load()
	if rec.StopAfter != 0 && o.ReplayLSN > rec.StopAfter || rec.Reached {
		return false // it is about to pause
	}
	c, err := l.pg.Data.Control()
	if err != nil {
		return false
	}
	r, err := l.reader(c)
	return err == nil && r.Exhausted(o.ReplayLSN, rec.Plan.End)
}

// invalidCopies counts the copies of a segment in which the next record was invalid. The server fetches a segment again
// after an invalid record. A single file proves nothing, because it may be a recycled one that awaits a slow fetch.
type invalidCopies struct {
	at    pgstate.LSN
	last  fs.FileInfo
	count int
}

// observe records the file, or nil, in which the record at an LSN is invalid. It returns the count for that LSN.
func (c *invalidCopies) observe(at pgstate.LSN, file fs.FileInfo) int {
	if at != c.at {
		*c = invalidCopies{at: at}
	}
	if file != nil && (c.last == nil || !os.SameFile(c.last, file) || !c.last.ModTime().Equal(file.ModTime())) {
		c.last = file
		c.count++
	}
	return c.count
}

// invalidFile returns the segment file in which the record at an LSN is invalid, or nil.
func (l *Local) invalidFile(at pgstate.LSN) fs.FileInfo {
	c, err := l.pg.Data.Control()
	if err != nil {
		return nil
	}
	r, err := l.reader(c)
	if err != nil {
		return nil
	}
	return r.InvalidFile(at)
}

// damagedWAL returns the refusal for an invalid record at an LSN. The last reachable target is the start of the record
// before it, because PostgreSQL must read a record in order to stop at it.
func (l *Local) damagedWAL(at pgstate.LSN, segment string) error {
	remedy := "choose an earlier target"
	if c, err := l.pg.Data.Control(); err == nil {
		if last, err := l.lastRecord(c, at); err == nil {
			remedy = "restore to the last reachable target with --to-lsn " + last.String()
		}
	}
	return refusal{fmt.Errorf("could not replay the WAL record at %s: archived segment %s is damaged; replace it in "+
		"the repository, or %s", at, segment, remedy)}
}

// checkEnd returns a refusal unless the server, which has replayed the WAL up to an LSN, has fulfilled the plan.
func (l *Local) checkEnd(replayed pgstate.LSN) error {
	c, err := l.pg.Data.Control()
	if err != nil {
		return err
	}
	r, err := l.reader(c)
	if err != nil {
		return err
	}
	rec := l.record.Load()
	if err := replay.CheckEnd(r, SelectionOf(rec.Plan), repo.TargetOf(rec.target()), replayed); err != nil {
		return refusal{err}
	}
	return nil
}

// endOfWAL handles a server that has replayed all WAL of the plan without a pause.
func (l *Local) endOfWAL(o postgres.Observation) error {
	if err := l.checkEnd(o.ReplayLSN); err != nil {
		return err
	}
	return l.update(func(r *record) {
		r.Exhausted = o.ReplayLSN
		r.noteCommit(o)
	})
}

// stopAtLastRecord makes the last replayed record the target, because PostgreSQL refuses a promotion before its target.
// Replay may have continued until the shutdown, which pg_control shows.
func (l *Local) stopAtLastRecord(c wal.ControlData) error {
	last, err := l.lastRecord(c, max(l.record.Load().Exhausted, c.MinRecoveryEnd))
	if err != nil {
		return fmt.Errorf("could not find the last WAL record: %w", err)
	}
	return l.update(func(r *record) { r.Exhausted, r.StopAfter = 0, last })
}

// lastRecord returns the start of the replayed record that ends at end.
func (l *Local) lastRecord(c wal.ControlData, end pgstate.LSN) (pgstate.LSN, error) {
	r, err := l.reader(c)
	if err != nil {
		return 0, err
	}
	last, err := r.Previous(end)
	return last.Start, err
}
