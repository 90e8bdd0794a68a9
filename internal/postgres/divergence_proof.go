package postgres

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// Equal histories do not prove equal data. Two standbys with the same WAL that were both promoted switch at the same
// LSN to the same timeline number, and only the WAL itself distinguishes them. Before returning VerdictStreamable, two
// samples are therefore compared: the start of the last common timeline, where such a pair must differ, and the end of
// the local WAL.

const proofWindow = 64 << 10

// walWindow is a range of WAL to compare.
type walWindow struct {
	Timeline   pgstate.Timeline
	Start, End pgstate.LSN
}

// proofWindows selects the ranges to compare. local lists the local timelines, oldest first, of which the first
// common+1 are shared with the source. All ranges precede end.
func proofWindows(localSpans []wal.Span, common int, end pgstate.LSN, segSize uint64) []walWindow {
	// A timeline with no WAL before end has nothing to compare, so use its parent.
	for common > 0 && localSpans[common].Begin >= end {
		common--
	}
	tl := localSpans[common]
	var out []walWindow
	if tl.Begin > 0 {
		out = append(out, walWindow{tl.Timeline, tl.Begin, min(end, tl.Begin+proofWindow)})
	}
	// Stay within the last segment, which the source must have anyway for streaming to work.
	segStart := pgstate.LSN((uint64(end) - 1) / segSize * segSize)
	tail := walWindow{tl.Timeline, max(segStart, end-min(end, proofWindow)), end}
	if len(out) == 0 || tail.Start > out[0].Start {
		out = append(out, tail)
	}
	return out
}

// verifyWAL compares the local WAL with the source's and corrects the verdict. It returns an error only if the
// comparison is incomplete because the source was unreachable.
func (rw *Rewinder) verifyWAL(ctx context.Context, src *sourceConn, local Position, d *Divergence) (lost error) {
	localSpans, sourceSide := alignSpans(wal.Spans(local.Timeline, local.History),
		wal.Spans(d.SourceTimeline, d.SourceHistory))
	common := commonSpans(localSpans, sourceSide)
	r, err := rw.wal.readWAL(local.Timeline, local.History)
	if err != nil || common < 0 || local.LSN == 0 || d.SourceLSN == 0 {
		return nil //nolint:nilerr // the verdict stands without a proof
	}
	gone := false
	for _, w := range proofWindows(localSpans, common, min(local.LSN, d.SourceLSN), r.SegmentSize()) {
		mine, err := r.Bytes(w.Start, w.End)
		if err != nil {
			gone = true // possibly; the source is queried below
			continue
		}
		theirs, err := src.fetch(ctx, w)
		if err != nil {
			gone = gone || walRemoved(err)
			if Unreachable(err) {
				lost = err
			}
			continue // the other window may still be available
		}
		i := slices.IndexFunc(localSpans, func(sp wal.Span) bool { return sp.Timeline == w.Timeline })
		if !bytes.Equal(mine, theirs) && (d.LostBytes == 0 || w.Start == localSpans[i].Begin) {
			d.Proven = pgstate.No
			d.Verdict = VerdictNeedsClone
			if at, damaged := rw.wal.damageExplains(ctx, w.Start, mine, theirs); damaged {
				d.Why = fmt.Sprintf("local WAL is damaged at %s", at)
				return nil
			}
			d.ForkTimeline = w.Timeline
			d.ForkLSN = localSpans[i].Begin
			d.LostBytes = int64(local.LSN - d.ForkLSN)
			d.Why = fmt.Sprintf("the WAL of timeline %d differs from the source between %s and %s, although the "+
				"timeline histories match", w.Timeline, w.Start, w.End)
			return nil
		}
		if w.End == local.LSN {
			d.Proven = pgstate.Yes
		}
	}
	if d.Proven == pgstate.Yes && d.Verdict == VerdictNeedsClone && !d.misleading {
		d.Verdict, d.LostBytes = VerdictStreamable, 0
		d.Why = "the end of the local WAL is identical to the source's"
	}
	if gone && d.Verdict == VerdictStreamable && rw.nextWALUnavailable(ctx, src, local.LSN, d) {
		d.Verdict, d.Why = VerdictNeedsClone, fmt.Sprintf(
			"the source has already removed the WAL after %s, which this server needs",
			local.LSN,
		)
	}
	return lost
}

// damageExplains returns where two unequal copies of the WAL at start begin to differ, and whether the local records
// end before both the first and the last difference. A standby's position can come from pg_control, and lie beyond.
func (w *WALFiles) damageExplains(ctx context.Context, start pgstate.LSN, mine, theirs []byte) (pgstate.LSN, bool) {
	var differs []pgstate.LSN
	for i := range mine {
		if mine[i] != theirs[i] {
			differs = append(differs, start+pgstate.LSN(i))
		}
	}
	invalid := func(at pgstate.LSN) bool {
		end, err := w.WALEnd(ctx, at)
		return err == nil && end <= at
	}
	return differs[0], invalid(differs[0]) && invalid(differs[len(differs)-1])
}

// nextWALUnavailable reports whether the WAL after lsn has been removed from the source and cannot be restored from an
// archive either.
func (rw *Rewinder) nextWALUnavailable(ctx context.Context, src *sourceConn, lsn pgstate.LSN, d *Divergence) bool {
	archive, err := rw.config.restoreCommand()
	c, err2 := rw.Data.Control()
	if err != nil || err2 != nil || lsn >= d.SourceLSN {
		return false
	}
	here, err := wal.NewReader(rw.Data.Path("pg_wal"), c, d.SourceTimeline, d.SourceHistory)
	if err != nil {
		return false
	}
	if here.Continues(lsn) {
		return false // already received, but not yet replayed
	}
	sourceSide := wal.Spans(d.SourceTimeline, d.SourceHistory)
	next := sourceSide[0]
	for _, sp := range sourceSide {
		if sp.Begin <= lsn {
			next = sp
		}
	}
	_, err = src.fetch(ctx, walWindow{next.Timeline, lsn, lsn + 1})
	return walRemoved(err) && (archive == "" || rw.archive.archiveLacks(ctx, archive, here.Files(uint64(lsn))))
}

// walRemoved reports whether a server refused to stream because it has removed the segment.
func walRemoved(err error) bool { return sqlState(err) == codeUndefinedFile }

// commonSpans returns the index of the last timeline that two servers share, or -1.
func commonSpans(localSpans, sourceSide []wal.Span) int {
	common := -1
	for common+1 < min(len(localSpans), len(sourceSide)) && localSpans[common+1] == sourceSide[common+1] {
		common++
	}
	return common
}
