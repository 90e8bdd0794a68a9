package postgres

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// Verdict is the result of comparing the local WAL history with that of a source.
type Verdict uint8

// Verdicts. Only VerdictStreamable permits following the source directly, and only VerdictNeedsRewind permits a rewind.
const (
	VerdictUnknown         Verdict = iota // undetermined: do not touch the data
	VerdictStreamable                     // the local WAL is a prefix of the source's
	VerdictNeedsRewind                    // the local WAL has diverged, and pg_rewind can repair it
	VerdictNeedsClone                     // neither streaming nor pg_rewind can bring the server in line
	VerdictDifferentSystem                // the system identifiers differ: never mix the two
)

func (v Verdict) String() string {
	return [...]string{"unknown", "streamable", "needs rewind", "needs clone", "different system"}[v]
}

// Divergence describes how the local WAL history relates to that of a source.
type Divergence struct {
	Verdict Verdict
	Why     string // explanation of the verdict

	// The positions that were compared.
	LocalTimeline, SourceTimeline pgstate.Timeline
	LocalLSN, SourceLSN           pgstate.LSN
	SourceHistory                 pgstate.History
	SourceInRecovery              pgstate.Tristate

	// ForkLSN is where the histories diverge, on ForkTimeline, their last common timeline.
	ForkTimeline pgstate.Timeline
	ForkLSN      pgstate.LSN
	// LostBytes is the amount of local WAL after the fork, which a rewind or clone would discard.
	LostBytes int64
	// LostTransactions is the number of commits in that WAL, or -1 if they were not counted. LostAtLeast is true if
	// counting stopped early.
	LostTransactions int
	LostAtLeast      bool
	// Proven is Yes if the end of the local WAL matches the source byte for byte, No if it differs, and Unknown if the
	// source no longer has that WAL or could not be queried.
	Proven pgstate.Tristate
	// IncompleteAt is the position of a record that the server must discard before it streams, or zero. It is set only
	// with VerdictStreamable; see DiscardIncompleteRecord.
	IncompleteAt pgstate.LSN
	// MayEndInRecord is true if the source is a standby, and its promotion could leave an incomplete record here.
	MayEndInRecord bool

	misleading bool // equal WAL does not make the source safe to follow; see checkRecordedFork
	// interrupted is set if the connection failed while the WAL was compared.
	interrupted bool
}

// Unique reports whether the local WAL contains records that the source's history lacks. No is definitive: the source
// is a primary, and all local WAL precedes the end of the common history.
func (d Divergence) Unique() pgstate.Tristate {
	switch {
	case d.Verdict == VerdictUnknown || d.Verdict == VerdictDifferentSystem || d.LocalLSN == 0:
		return pgstate.Unknown
	case d.LostBytes > 0:
		return pgstate.Yes
	case d.SourceInRecovery != pgstate.No || d.Proven == pgstate.No || d.LocalLSN > max(d.SourceLSN, d.ForkLSN),
		d.interrupted:
		return pgstate.Unknown
	}
	return pgstate.No
}

// Position is the end of the local WAL and its timeline history.
type Position struct {
	SystemID uint64
	Timeline pgstate.Timeline
	LSN      pgstate.LSN
	History  pgstate.History
	// Clean is true if the position is the end of a primary's shutdown checkpoint.
	Clean bool
	// Replayed is the replay position of a running standby that has received more WAL than it has replayed, or zero.
	Replayed pgstate.LSN
}

// lostScanLimit is the maximum number of WAL bytes scanned to count lost transactions.
const lostScanLimit = 1 << 30

// remoteTimeout limits queries to a source. It does not apply to scanning the local WAL, whose duration depends on its
// size.
const remoteTimeout = 30 * time.Second

// Divergence compares the end of the local WAL with the source's history (rows H-081, H-082). It reads the local
// position first, so a source that is ahead cannot appear to be behind. The server may be running or stopped. With
// VerdictUnknown, Why gives the reason, and the error is set if a read failed.
func (rw *Rewinder) Divergence(ctx context.Context, src Source) (Divergence, error) {
	local, err := rw.localPosition(ctx)
	if err != nil {
		return Divergence{
			Why: "the end of the local WAL is unknown", LostTransactions: -1,
		}, fmt.Errorf("could not determine the local WAL position: %w", err)
	}
	received, unrecorded := rw.unrecordedPosition(ctx)
	ctx, cancel := context.WithTimeout(ctx, remoteTimeout)
	defer cancel()
	needsProof := func(d Divergence) bool {
		return d.Verdict == VerdictStreamable || d.Verdict == VerdictNeedsClone && d.LostBytes == 0
	}
	d, err := rw.compareWith(ctx, src, local, needsProof)
	if err == nil && unrecorded && d.Verdict == VerdictStreamable {
		// If the source has another timeline of that number, streaming overwrites the replayed WAL and hides the
		// divergence. Any other divergence is detected after the replay, without which pg_rewind would not see it.
		var later Divergence
		later, err = rw.compareWith(ctx, src, received, needsProof)
		if err != nil || later.Verdict == VerdictNeedsClone {
			d, local = later, received
		}
	}
	if err != nil {
		return d, fmt.Errorf("could not compare WAL with the source: %w", err)
	}
	if d.Verdict == VerdictStreamable && local.Replayed != 0 {
		rw.checkReplayed(ctx, src, local, &d)
	}
	if d.LostBytes > 0 {
		rw.countLost(&d, local)
	}
	return d, nil
}

// CanFollow checks whether this running standby may stream from src. The verdict is VerdictStreamable if the local WAL
// is a prefix of the source's, according to the full timeline history and, if the source still has it, the WAL itself.
// Two independently promoted members may both be on timeline 2, and a standby of one must not stream from the other.
// The check takes a few round trips and runs no SQL on the source.
func (rw *Rewinder) CanFollow(ctx context.Context, src Source) (Divergence, error) {
	o, err := rw.status.ObserveOrRead(ctx)
	if err == nil && o.Role != pgstate.RoleStandby {
		err = fmt.Errorf("%w: the server is a %s", datadir.ErrWrongState, o.Role)
	}
	var local Position
	if err == nil {
		local, err = rw.wal.comparablePosition(ctx, o)
	}
	var d Divergence
	if err == nil {
		d, err = rw.compareWith(ctx, src, local, func(d Divergence) bool { return d.Verdict == VerdictStreamable })
	}
	if err != nil {
		return d, fmt.Errorf("could not check whether this standby can follow the source: %w", err)
	}
	if d.LostBytes > 0 {
		rw.countLost(&d, local)
	}
	return d, nil
}

// compareWith queries the source and compares the histories. If needsProof returns true for the result, it also
// compares the WAL itself. If the source can be followed, it reserves the slot there immediately.
func (rw *Rewinder) compareWith(
	ctx context.Context, src Source, local Position, needsProof func(Divergence) bool,
) (Divergence, error) {
	sourceSide := &sourceConn{sources: rw.sources, src: src}
	defer sourceSide.close(ctx)
	source, err := sourceSide.identify(ctx)
	if err != nil {
		return Divergence{Why: "the source could not be queried", LostTransactions: -1}, err
	}
	d := CompareHistories(local, source)
	// A server that is ahead may be on a duplicate timeline, in which case it loses all of that timeline.
	if needsProof(d) || d.Verdict == VerdictNeedsClone && d.LostBytes > 0 && d.ForkLSN == d.SourceLSN {
		err := rw.verifyWAL(ctx, sourceSide, local, &d)
		d.interrupted = err != nil
		if d.interrupted && d.Verdict != VerdictStreamable {
			// The missing WAL might have shown that the data can be kept.
			return Divergence{Why: "the source's WAL could not be read", LostTransactions: -1}, err
		}
	}
	rw.checkBeyondDamage(local, &d)
	if d.Verdict != VerdictStreamable {
		return d, nil
	}
	if src.Slot != "" {
		sourceSide.reserveSlot(ctx)
	}
	err = rw.wal.checkIncompleteRecord(local, &d)
	return d, err
}

// checkBeyondDamage requires a clone if a damaged record hides local WAL after the fork. Streaming would repair that
// record, and recovery would then replay the diverged WAL. pg_rewind cannot read past the damage.
func (rw *Rewinder) checkBeyondDamage(local Position, d *Divergence) {
	if d.Verdict != VerdictStreamable || local.Timeline != d.ForkTimeline || local.LSN >= d.ForkLSN {
		return
	}
	r, err := rw.wal.readWAL(local.Timeline, local.History)
	if err != nil || !r.Continues(d.ForkLSN) || r.Continues(local.LSN) {
		return
	}
	d.Verdict, d.Proven = VerdictNeedsClone, pgstate.No
	d.Why = fmt.Sprintf("local WAL is damaged at %s, and continues past %s, where the source switched from timeline %d",
		local.LSN, d.ForkLSN, d.ForkTimeline)
}

// checkReplayed requires a clone if the source's WAL does not continue what the standby has replayed, for example a
// segment of a discarded history from the archive. PostgreSQL would retry the next record forever.
func (rw *Rewinder) checkReplayed(ctx context.Context, src Source, local Position, d *Divergence) {
	c, err := rw.Data.Control()
	r, err2 := rw.wal.readWAL(local.Timeline, local.History)
	if err != nil || err2 != nil {
		return
	}
	r.Interrupt = ctx.Err
	misfit, found := r.Misfit(local.Replayed, c.Checkpoint)
	if !found {
		return
	}
	// A recycled file can hold such a record too, so it counts only if the source has it.
	sourceSide := &sourceConn{sources: rw.sources, src: src}
	defer sourceSide.close(ctx)
	w := walWindow{local.Timeline, misfit.Start, min(misfit.End, misfit.Start+proofWindow)}
	mine, err := r.Bytes(w.Start, w.End)
	if err != nil || w.End > d.SourceLSN {
		return
	}
	if theirs, err := sourceSide.fetch(ctx, w); err == nil && bytes.Equal(mine, theirs) {
		d.Verdict, d.Proven = VerdictNeedsClone, pgstate.No
		d.ForkLSN = min(c.Checkpoint, misfit.Start)
		d.LostBytes = int64(local.Replayed - d.ForkLSN)
		d.Why = fmt.Sprintf("replay cannot pass %s, because the WAL before it belongs to another history than the "+
			"source's; check the archive for foreign segments", local.Replayed)
	}
}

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

// localPosition finds the end of the local WAL, from the running server or from the files.
func (rw *Rewinder) localPosition(ctx context.Context) (Position, error) {
	if err := rw.Data.RequireStopped(); err != nil {
		o, err := rw.status.ObserveOrRead(ctx)
		if err != nil {
			return Position{}, err
		}
		return rw.wal.comparablePosition(ctx, o)
	}
	c, err := rw.Data.Control()
	if err != nil {
		return Position{}, err
	}
	// If the server crashed soon after a promotion, the last checkpoint is still on the old timeline.
	p := Position{SystemID: c.SystemID, Timeline: max(c.Timeline, c.MinRecoveryEndTimeline)}
	if p.History, err = rw.wal.TimelineHistory(p.Timeline); err != nil {
		return Position{}, err
	}
	if c.State == wal.ShutDown {
		p.Clean = true
		p.LSN, err = rw.wal.ShutdownCheckpointEnd(c)
		return p, err
	}
	p.LSN, err = rw.wal.stoppedEnd(ctx, c, p)
	return p, err
}

// unrecordedPosition returns the end of the WAL that a stopped standby would replay on a newer timeline than the one in
// pg_control, which records a timeline only when its changes are written to disk.
func (rw *Rewinder) unrecordedPosition(ctx context.Context) (p Position, found bool) {
	c, err := rw.Data.Control()
	standby := err == nil && (c.State == wal.InArchiveRecovery || c.State == wal.ShutDownInRecovery)
	if !standby || rw.Data.RequireStopped() != nil {
		return Position{}, false
	}
	recorded := max(c.Timeline, c.MinRecoveryEndTimeline)
	for _, tl := range slices.Backward(rw.wal.historiesAbove(recorded)) {
		h, _ := rw.wal.TimelineHistory(tl) // an invalid file continues nothing
		if !continues(h, recorded, max(c.Checkpoint, c.MinRecoveryEnd)) {
			continue
		}
		p = Position{SystemID: c.SystemID, Timeline: tl, History: h}
		p.LSN, err = rw.wal.endOfWAL(ctx, c, p, 0)
		if err == nil && p.LSN > h[len(h)-1].Switch {
			return p, true
		}
	}
	return Position{}, false
}

// countLost counts the commits after the fork, as far as the local WAL is readable.
func (rw *Rewinder) countLost(d *Divergence, local Position) {
	r, err := rw.wal.readWAL(local.Timeline, local.History)
	if err != nil {
		return
	}
	if scan, err := r.Scan(d.ForkLSN, d.ForkLSN, lostScanLimit); err == nil {
		d.LostTransactions, d.LostAtLeast = scan.Commits, scan.Stopped
	}
}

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

// A standby requests WAL from the segment that it is trying to read. If an incomplete record leads it beyond the
// segment in which the next timeline begins, it skips the beginning of that timeline, and still confirms it to the
// primary (docs/development/proofs.md, hazard 27). A restart alone does not help, because it reads the same record again.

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
