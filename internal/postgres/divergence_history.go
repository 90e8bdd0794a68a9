package postgres

import (
	"fmt"
	"slices"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// CompareHistories returns the verdict for two positions. It compares whole histories, including switch points: two
// servers that each created a timeline 2 share only the WAL before it.
func CompareHistories(local Position, source SourceInfo) Divergence {
	d := Divergence{
		LocalTimeline: local.Timeline, SourceTimeline: source.Timeline,
		LocalLSN: local.LSN, SourceLSN: source.LSN,
		SourceHistory: source.History, SourceInRecovery: source.InRecovery, LostTransactions: -1,
	}
	if local.SystemID != source.SystemID {
		d.Verdict = VerdictDifferentSystem
		d.Why = fmt.Sprintf("the system identifiers differ: local %d, source %d", local.SystemID, source.SystemID)
		return d
	}
	localSpans, sourceSide := alignSpans(wal.Spans(local.Timeline, local.History),
		wal.Spans(source.Timeline, source.History))
	common := commonSpans(localSpans, sourceSide)
	if common < 0 {
		d.Verdict, d.Why = VerdictNeedsClone, "the histories have no timeline in common"
		d.LostBytes = int64(local.LSN)
		return d
	}
	localLast, sourceLast := common == len(localSpans)-1, common == len(sourceSide)-1
	d.ForkTimeline = localSpans[common].Timeline
	switch {
	case localLast && sourceLast:
		sameTimeline(&d)
	case localLast:
		d.ForkLSN = sourceSide[common+1].Begin
		ancestorTimeline(&d, local)
	case sourceLast && source.InRecovery != pgstate.No:
		// The source may still replay up to the local timeline.
		d.Why = fmt.Sprintf("the source is a standby on timeline %d and has not reached the local timeline %d",
			d.SourceTimeline, d.LocalTimeline)
	case sourceLast:
		d.ForkLSN = localSpans[common+1].Begin
		diverged(&d)
		if d.ForkLSN > source.LSN {
			d.ForkLSN, d.Verdict = source.LSN, VerdictNeedsClone
			d.LostBytes = int64(local.LSN - d.ForkLSN)
			d.Why = fmt.Sprintf("this server switched from timeline %d at an LSN that the source has not reached",
				d.ForkTimeline)
		}
	default:
		d.ForkLSN = min(localSpans[common+1].Begin, sourceSide[common+1].Begin)
		diverged(&d)
	}
	checkRecordedFork(&d, local, source)
	return d
}

// checkRecordedFork requires a clone if the history files record a later fork than the real one (see wal.Effective).
// pg_rewind would then keep the changes between the two, and a WAL sender would send the abandoned WAL.
func checkRecordedFork(d *Divergence, local Position, source SourceInfo) {
	a, b := alignSpans(wal.RecordedSpans(local.Timeline, local.History),
		wal.RecordedSpans(source.Timeline, source.History))
	next := commonSpans(a, b) + 1
	if d.Verdict != VerdictNeedsRewind && (d.Verdict != VerdictStreamable || next == len(b)) {
		return
	}
	recorded := ^pgstate.LSN(0)
	for _, side := range [][]wal.Span{a, b} {
		if next < len(side) {
			recorded = min(recorded, side[next].Begin)
		}
	}
	if recorded > d.ForkLSN {
		d.Verdict, d.misleading = VerdictNeedsClone, true
		d.Why = fmt.Sprintf("an archive recovery left timeline %d at %s, but the history file records %s, which "+
			"would mislead streaming replication and pg_rewind", d.ForkTimeline, d.ForkLSN, recorded)
	}
}

// alignSpans drops the oldest timelines of one side if the other side's history begins later. PostgreSQL writes such a
// history if the parent's history file is missing at a promotion.
func alignSpans(a, b []wal.Span) (alignedA, alignedB []wal.Span) {
	from := func(spans []wal.Span, tl pgstate.Timeline) []wal.Span {
		if i := slices.IndexFunc(spans, func(sp wal.Span) bool { return sp.Timeline == tl }); i > 0 {
			return slices.Clone(spans[i:])
		}
		return slices.Clone(spans)
	}
	a, b = from(a, b[0].Timeline), from(b, a[0].Timeline)
	a[0].Begin = max(a[0].Begin, b[0].Begin)
	b[0].Begin = a[0].Begin
	return a, b
}

func sameTimeline(d *Divergence) {
	d.ForkLSN = d.LocalLSN
	if d.LocalLSN <= d.SourceLSN || d.SourceInRecovery != pgstate.No {
		d.Verdict, d.Why = VerdictStreamable, "both servers have the same timeline history"
		return
	}
	// A primary has all the WAL that it ever sent, so this one must have lost data.
	d.Verdict, d.ForkLSN = VerdictNeedsClone, d.SourceLSN
	d.LostBytes = int64(d.LocalLSN - d.SourceLSN)
	d.Why = fmt.Sprintf(
		"this server is %d bytes ahead of the primary on the same timeline, which pg_rewind cannot detect",
		d.LostBytes,
	)
}

// ancestorTimeline handles a local timeline that is an ancestor of the source's.
func ancestorTimeline(d *Divergence, local Position) {
	switch {
	case d.LocalLSN == d.ForkLSN:
		d.Verdict, d.Why = VerdictStreamable,
			fmt.Sprintf("local WAL ends exactly where the source switched from timeline %d",
				d.ForkTimeline)
	case d.LocalLSN > d.ForkLSN:
		diverged(d)
	case local.Clean:
		// Only this server wrote on its timeline, yet the source has more WAL on it. That WAL cannot have come from
		// this data directory.
		d.Verdict = VerdictNeedsClone
		d.Why = fmt.Sprintf("local WAL ends with a clean shutdown at %s, but the source has timeline %d up to %s: "+
			"the data directory is outdated", d.LocalLSN, d.ForkTimeline, d.ForkLSN)
	default:
		d.Verdict, d.Why = VerdictStreamable, fmt.Sprintf("local WAL ends before the source switched from timeline %d",
			d.ForkTimeline)
	}
}

func diverged(d *Divergence) {
	d.LostBytes = max(0, int64(d.LocalLSN)-int64(d.ForkLSN))
	d.Verdict = VerdictNeedsRewind
	d.Why = fmt.Sprintf("local WAL extends %d bytes past %s, where the histories diverged on timeline %d", d.LostBytes,
		d.ForkLSN, d.ForkTimeline)
	if d.LocalTimeline == d.SourceTimeline {
		d.Verdict = VerdictNeedsClone
		d.Why += fmt.Sprintf("; both servers use timeline number %d, so pg_rewind cannot detect the divergence",
			d.LocalTimeline)
	}
}
