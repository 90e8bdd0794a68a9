package postgres

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// A standby requests WAL from the segment that it is trying to read. If an incomplete record leads it beyond the
// segment in which the next timeline begins, it skips the beginning of that timeline, and still confirms it to the
// primary (docs/concepts/safety.md, hazard 27). A restart alone does not help, because it reads the same record again.

// comparablePosition is like positionOf, but excludes an incomplete record, which is no divergence.
func (w *WALFiles) comparablePosition(ctx context.Context, o Observation) (Position, error) {
	p, err := w.positionOf(o)
	if err != nil || o.Role != pgstate.RoleStandby || o.ReceiveLSN <= o.ReplayLSN {
		return p, err
	}
	r, err := w.readWAL(p.Timeline, p.History)
	if err != nil {
		return p, err
	}
	r.Interrupt = ctx.Err
	p.LSN, p.Replayed = r.CompleteEnd(o.ReceiveLSN, o.ReplayLSN), o.ReplayLSN
	return p, ctx.Err()
}

// checkIncompleteRecord sets IncompleteAt and MayEndInRecord for a source that can be streamed from.
func (w *WALFiles) checkIncompleteRecord(local Position, d *Divergence) error {
	r, err := w.readWAL(local.Timeline, local.History)
	if err != nil {
		return err
	}
	h := wal.Effective(d.SourceHistory)
	next := slices.IndexFunc(h, func(e pgstate.HistoryEntry) bool { return e.Switch >= local.LSN })
	if next >= 0 && r.IncompleteAcrossSegments(h[next].Switch) {
		d.IncompleteAt = h[next].Switch
		d.Why = "the source switched timelines at an incomplete WAL record, which this server must discard in a restart"
	}
	mayReceive := d.SourceLSN > local.LSN && r.MayEndInRecord(d.SourceLSN)
	d.MayEndInRecord = d.SourceInRecovery == pgstate.Yes && (mayReceive || r.IncompleteAcrossSegments(local.LSN))
	return nil
}

// DiscardIncompleteRecord ends the WAL of a stopped server at Divergence.IncompleteAt, if the record there is still
// incomplete. The changed segment is not archived: the first segment of the next timeline has all its records.
func (t *Timelines) DiscardIncompleteRecord(at pgstate.LSN) error {
	r, err := t.wal.readWALTo(at)
	if errors.Is(err, ErrNoHistory) { // as in positionOf
		tl, _ := t.wal.WALTimeline(at) // it has just succeeded
		r, err = t.wal.readWAL(tl, nil)
	}
	if err == nil {
		err = r.DiscardIncomplete(at, func(name string) error {
			t.log.Info("discarding an incomplete record at the end of the WAL", zap.Stringer("lsn", at),
				zap.String("file", name))
			return t.archive.markDone(name)
		})
	}
	if err != nil {
		return fmt.Errorf("could not discard the incomplete WAL record at %s: %w", at, err)
	}
	return nil
}
