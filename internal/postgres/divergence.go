package postgres

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// Verdict is the outcome of comparing own history with a source's.
type Verdict uint8

// The verdicts. Only VerdictStreamable allows to follow without more, only VerdictNeedsRewind to rewind.
const (
	VerdictUnknown         Verdict = iota // could not be told: do nothing to the data
	VerdictStreamable                     // own WAL is a prefix of the source's
	VerdictNeedsRewind                    // own WAL left the source's history; pg_rewind can mend it
	VerdictNeedsClone                     // own WAL left it in a way that pg_rewind does not see
	VerdictDifferentSystem                // another system identifier: never to be mixed
)

func (v Verdict) String() string {
	return [...]string{"unknown", "streamable", "needs rewind", "needs clone", "different system"}[v]
}

// Divergence compares the local history with a source's.
type Divergence struct {
	Verdict Verdict
	Why     string // one sentence

	// The positions that were compared.
	LocalTimeline, SourceTimeline election.Timeline
	LocalLSN, SourceLSN           election.LSN
	SourceHistory                 election.History
	SourceInRecovery              election.Tristate

	// ForkLSN is where own history and the source's part, on ForkTimeline, their last common one.
	ForkTimeline election.Timeline
	ForkLSN      election.LSN
	// LostBytes of own WAL lie beyond the fork and would be given up by a rewind or clone.
	LostBytes int64
	// LostTransactions counts the commits among them; -1: not counted. LostAtLeast is set when
	// counting stopped early.
	LostTransactions int
	LostAtLeast      bool
	// Proven is Yes if the end of own WAL was compared with the source's, byte by byte, and is
	// the same; No if it differs; Unknown if the source no longer has it or could not be asked.
	Proven election.Tristate
}

// Unique says whether the local WAL has something that the source's history does not have. No is a proof: the
// source is a primary, and everything here is before the point up to which the two are the same.
func (d Divergence) Unique() election.Tristate {
	switch {
	case d.Verdict == VerdictUnknown || d.Verdict == VerdictDifferentSystem || d.LocalLSN == 0:
		return election.Unknown
	case d.LostBytes > 0:
		return election.Yes
	case d.SourceInRecovery != election.No || d.Proven == election.No || d.LocalLSN > max(d.SourceLSN, d.ForkLSN):
		return election.Unknown
	}
	return election.No
}

// Position is how far the local server's own WAL goes.
type Position struct {
	SystemID uint64
	Timeline election.Timeline
	LSN      election.LSN
	History  election.History
	// Clean says that the position is the end of a primary's shutdown checkpoint.
	Clean bool
}

// lostScanLimit bounds the counting of lost transactions.
const lostScanLimit = 1 << 30

// remoteTime bounds the questions to a source. How long the end of the own log takes to find depends on how much there is.
const remoteTime = 30 * time.Second

// Divergence compares the end of the local WAL with the source's history (rows H-081, H-082).
// The local position is read first, so a source that is ahead cannot look as if it were behind.
// The server may run or be down. Unknown comes with its reason in Why, and an error where
// something could not be read.
func (s *Server) Divergence(ctx context.Context, src Source) (Divergence, error) {
	local, err := s.localPosition(ctx)
	if err != nil {
		return Divergence{Why: "the end of the local WAL is not known", LostTransactions: -1}, fmt.Errorf("divergence: local: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, remoteTime)
	defer cancel()
	d, err := s.compareWith(ctx, src, local, func(d Divergence) bool {
		return d.Verdict == VerdictStreamable || d.Verdict == VerdictNeedsClone && d.LostBytes == 0
	})
	if err != nil {
		return d, fmt.Errorf("divergence: %w", err)
	}
	if d.LostBytes > 0 {
		s.countLost(&d, local)
	}
	return d, nil
}

// CanFollow says whether this running standby may be pointed at a source: VerdictStreamable if its
// log is a prefix of the source's, by the whole list of timelines and, where the source still has
// it, by the log itself: two members that were promoted apart may both call their timeline 2, and a
// standby of the one must not stream from the other. It takes a few round trips and no SQL at the source.
func (s *Server) CanFollow(ctx context.Context, src Source) (Divergence, error) {
	o, err := s.ObserveOrRead(ctx)
	if err == nil && o.Role != election.RoleStandby {
		err = fmt.Errorf("%w: the server is a %s", datadir.ErrWrongState, o.Role)
	}
	var local Position
	if err == nil {
		local, err = s.positionOf(o)
	}
	var d Divergence
	if err == nil {
		d, err = s.compareWith(ctx, src, local, func(d Divergence) bool { return d.Verdict == VerdictStreamable })
	}
	if err != nil {
		return d, fmt.Errorf("can follow: %w", err)
	}
	return d, nil
}

// compareWith asks the source, and compares the log itself where the histories leave it open. A source that can be followed is asked
// for a slot at once.
func (s *Server) compareWith(ctx context.Context, src Source, local Position, open func(Divergence) bool) (Divergence, error) {
	its := &sourceLog{s: s, src: src}
	defer its.close(ctx)
	source, err := its.identify(ctx)
	if err != nil {
		return Divergence{Why: "the source could not be asked", LostTransactions: -1}, err
	}
	d := CompareHistories(local, source)
	if open(d) {
		s.prove(ctx, its, local, &d)
	}
	if d.Verdict == VerdictStreamable && src.Slot != "" {
		its.reserveSlot(ctx)
	}
	return d, nil
}

// CompareHistories decides from two positions. A history is the whole list of timelines and
// switch points: two servers that both made "timeline 2" apart share only what lies before.
func CompareHistories(local Position, source SourceInfo) Divergence {
	d := Divergence{
		LocalTimeline: local.Timeline, SourceTimeline: source.Timeline,
		LocalLSN: local.LSN, SourceLSN: source.LSN,
		SourceHistory: source.History, SourceInRecovery: source.InRecovery, LostTransactions: -1,
	}
	if local.SystemID != source.SystemID {
		d.Verdict = VerdictDifferentSystem
		d.Why = fmt.Sprintf("the system identifiers differ: here %d, there %d", local.SystemID, source.SystemID)
		return d
	}
	own, its := wal.Spans(local.Timeline, local.History), wal.Spans(source.Timeline, source.History)
	common := commonSpans(own, its)
	if common < 0 {
		d.Verdict, d.Why = VerdictNeedsClone, "the histories have no timeline in common"
		d.LostBytes = int64(local.LSN)
		return d
	}
	ownLast, itsLast := common == len(own)-1, common == len(its)-1
	d.ForkTimeline = own[common].Timeline
	switch {
	case ownLast && itsLast:
		sameTimeline(&d)
	case ownLast:
		d.ForkLSN = its[common+1].Begin
		ancestorTimeline(&d, local)
	case itsLast && source.InRecovery != election.No:
		// It may replay up to our timeline yet.
		d.Why = fmt.Sprintf("a standby on timeline %d says nothing of %d, on which this server is", d.SourceTimeline, d.LocalTimeline)
	case itsLast:
		d.ForkLSN = own[common+1].Begin
		diverged(&d)
		if d.ForkLSN > source.LSN {
			d.ForkLSN, d.Verdict = source.LSN, VerdictNeedsClone
			d.LostBytes = int64(local.LSN - d.ForkLSN)
			d.Why = fmt.Sprintf("this server left timeline %d after a point that the source has not reached", d.ForkTimeline)
		}
	default:
		d.ForkLSN = min(own[common+1].Begin, its[common+1].Begin)
		diverged(&d)
	}
	return d
}

func sameTimeline(d *Divergence) {
	d.ForkLSN = d.LocalLSN
	if d.LocalLSN <= d.SourceLSN || d.SourceInRecovery != election.No {
		d.Verdict, d.Why = VerdictStreamable, "both are on the same history"
		return
	}
	// A primary has everything that it ever sent. One that has less is not what it was.
	d.Verdict, d.ForkLSN = VerdictNeedsClone, d.SourceLSN
	d.LostBytes = int64(d.LocalLSN - d.SourceLSN)
	d.Why = fmt.Sprintf("this server is %d bytes ahead of a primary on the same timeline, which pg_rewind would not see", d.LostBytes)
}

// ancestorTimeline: own timeline is one that the source left at the fork.
func ancestorTimeline(d *Divergence, local Position) {
	switch {
	case d.LocalLSN == d.ForkLSN:
		d.Verdict, d.Why = VerdictStreamable, fmt.Sprintf("own WAL ends exactly where the source left timeline %d", d.ForkTimeline)
	case d.LocalLSN > d.ForkLSN:
		diverged(d)
	case local.Clean:
		// Nobody but this server wrote on its timeline, and it ends before the point up to which
		// the source has it: what the source has there is not from this data directory.
		d.Verdict = VerdictNeedsClone
		d.Why = fmt.Sprintf("a clean shutdown at %s ends before the source left timeline %d at %s: this is an older copy of the data", d.LocalLSN, d.ForkTimeline, d.ForkLSN)
	default:
		d.Verdict, d.Why = VerdictStreamable, fmt.Sprintf("own WAL ends before the source left timeline %d", d.ForkTimeline)
	}
}

func diverged(d *Divergence) {
	d.LostBytes = max(0, int64(d.LocalLSN)-int64(d.ForkLSN))
	d.Verdict = VerdictNeedsRewind
	d.Why = fmt.Sprintf("own WAL goes %d bytes beyond %s, where the histories part on timeline %d", d.LostBytes, d.ForkLSN, d.ForkTimeline)
	if d.LocalTimeline == d.SourceTimeline {
		d.Verdict = VerdictNeedsClone
		d.Why += fmt.Sprintf("; both call their timeline %d, which pg_rewind takes for the same", d.LocalTimeline)
	}
}

// localPosition finds the end of the local WAL, from the running server or from the files.
func (s *Server) localPosition(ctx context.Context) (Position, error) {
	if err := s.Data.RequireStopped(); err != nil {
		o, err := s.ObserveOrRead(ctx)
		if err != nil {
			return Position{}, err
		}
		return s.positionOf(o)
	}
	c, err := s.Data.Control()
	if err != nil {
		return Position{}, err
	}
	// After a crash soon after a promotion the last checkpoint is still on the old timeline.
	p := Position{SystemID: c.SystemID, Timeline: max(c.Timeline, c.MinRecoveryEndTimeline)}
	if p.History, err = s.TimelineHistory(p.Timeline); err != nil {
		return Position{}, err
	}
	if c.State == wal.ShutDown {
		p.Clean = true
		p.LSN, err = s.ShutdownCheckpointEnd(c)
		return p, err
	}
	p.LSN, err = s.endOfWAL(ctx, c, p, 0)
	return p, err
}

// endOfWAL finds where valid WAL ends after anything but a clean shutdown of a primary. What a
// standby received but did not replay counts too: it would be replayed at the next start. known is a position that the log is known to have reached.
func (s *Server) endOfWAL(ctx context.Context, c wal.ControlData, p Position, known election.LSN) (election.LSN, error) {
	r, err := wal.NewReader(s.Data.Path("pg_wal"), c, p.Timeline, p.History)
	if err != nil {
		return 0, err
	}
	r.Interrupt = ctx.Err
	from := max(c.MinRecoveryEnd, c.Checkpoint)
	if at, ok := r.RecordBefore(known, from); ok {
		from = at
	}
	scan, err := r.Scan(from, 0, ^uint64(0))
	switch {
	case err == nil:
		return scan.End, nil
	case from == c.MinRecoveryEnd && (errors.Is(err, wal.ErrNoRecord) || errors.Is(err, wal.ErrNoSegment)):
		return from, nil // nothing follows what was replayed
	default:
		return 0, fmt.Errorf("end of WAL after %s: %w", from, err)
	}
}

// positionOf is the end of the log of a server that was observed. A standby's pg_control may name an
// older timeline than the log that it holds, and without a walreceiver nothing else names it.
func (s *Server) positionOf(o Observation) (Position, error) {
	p := Position{SystemID: o.SystemID, Timeline: o.Timeline, LSN: max(o.FlushLSN, o.ReceiveLSN, o.ReplayLSN)}
	if o.Timeline == 0 || p.LSN == 0 {
		return p, errors.New("the running server does not know its timeline or position yet")
	}
	if o.Role == election.RoleStandby {
		tl, err := s.WALTimeline(p.LSN)
		if err != nil {
			return p, err
		}
		p.Timeline = max(p.Timeline, tl)
	}
	var err error
	p.History, err = s.TimelineHistory(p.Timeline)
	return p, err
}

// countLost counts commits beyond the fork, as far as the local WAL can be read.
func (s *Server) countLost(d *Divergence, local Position) {
	r, err := s.readWAL(local.Timeline, local.History)
	if err != nil {
		return
	}
	if scan, err := r.Scan(d.ForkLSN, d.ForkLSN, lostScanLimit); err == nil {
		d.LostTransactions, d.LostAtLeast = scan.Commits, scan.Stopped
	}
}

// Equal histories are no proof of equal data: two standbys that had the same WAL and were both
// promoted left their timeline at the same byte, with the same next number. Then only the WAL
// itself tells them apart, so a little of it is compared before a verdict says "streamable":
// the beginning of the last common timeline, where such a pair must part, and the end of ours.

const proofWindow = 64 << 10

// walWindow is a piece of WAL to compare.
type walWindow struct {
	Timeline   election.Timeline
	Start, End election.LSN
}

// proofWindows picks what to compare, for own timelines (oldest first) of which the first
// common+1 are the source's too. Everything lies before the local end.
func proofWindows(own []wal.Span, common int, end election.LSN, segSize uint64) []walWindow {
	// At the very start of a timeline all that is there came from the one before.
	for common > 0 && own[common].Begin >= end {
		common--
	}
	tl := own[common]
	var out []walWindow
	if tl.Begin > 0 {
		out = append(out, walWindow{tl.Timeline, tl.Begin, min(end, tl.Begin+proofWindow)})
	}
	// The source must have the segment of our end anyway, if we are to stream from it.
	segStart := election.LSN((uint64(end) - 1) / segSize * segSize)
	tail := walWindow{tl.Timeline, max(segStart, end-min(end, proofWindow)), end}
	if len(out) == 0 || tail.Start > out[0].Start {
		out = append(out, tail)
	}
	return out
}

// prove compares own WAL with the source's and corrects the verdict.
func (s *Server) prove(ctx context.Context, src *sourceLog, local Position, d *Divergence) {
	own, its := wal.Spans(local.Timeline, local.History), wal.Spans(d.SourceTimeline, d.SourceHistory)
	common := commonSpans(own, its)
	r, err := s.readWAL(local.Timeline, local.History)
	if err != nil || common < 0 || local.LSN == 0 || d.SourceLSN == 0 {
		return
	}
	gone := false
	for _, w := range proofWindows(own, common, min(local.LSN, d.SourceLSN), r.SegmentSize()) {
		mine, err := r.Bytes(w.Start, w.End)
		if err != nil {
			continue
		}
		theirs, err := src.fetch(ctx, w)
		if err != nil {
			gone = gone || walRemoved(err)
			continue // the other window may still do
		}
		if !bytes.Equal(mine, theirs) {
			d.Proven = election.No
			d.Verdict, d.ForkTimeline, d.ForkLSN = VerdictNeedsClone, w.Timeline, own[slices.IndexFunc(own, func(sp wal.Span) bool { return sp.Timeline == w.Timeline })].Begin
			d.LostBytes = int64(local.LSN - d.ForkLSN)
			d.Why = fmt.Sprintf("the WAL of timeline %d differs between %s and %s, though the histories look equal", w.Timeline, w.Start, w.End)
			return
		}
		if w.End == local.LSN {
			d.Proven = election.Yes
		}
	}
	if d.Proven == election.Yes && d.Verdict == VerdictNeedsClone {
		d.Verdict, d.LostBytes = VerdictStreamable, 0
		d.Why = "own WAL ends with the same bytes as the source's"
	}
	if gone && d.Verdict == VerdictStreamable && s.outrun(ctx, src, local.LSN, d) {
		d.Verdict, d.Why = VerdictNeedsClone, fmt.Sprintf("the source has removed the WAL after %s, which this server needs next", local.LSN)
	}
}

// outrun says that a server whose WAL ends at lsn could not stream from the source, which has removed what
// comes next, nor get it from an archive.
func (s *Server) outrun(ctx context.Context, src *sourceLog, lsn election.LSN, d *Divergence) bool {
	archive, _, err := s.fileSetting("restore_command")
	c, err2 := s.Data.Control()
	if err != nil || err2 != nil || lsn >= d.SourceLSN {
		return false
	}
	here, err := wal.NewReader(s.Data.Path("pg_wal"), c, d.SourceTimeline, d.SourceHistory)
	if err != nil {
		return false
	}
	if _, err := here.Record(lsn); err == nil {
		return false // it was received before, and is yet to be replayed
	}
	its := wal.Spans(d.SourceTimeline, d.SourceHistory)
	next := its[0]
	for _, sp := range its {
		if sp.Begin <= lsn {
			next = sp
		}
	}
	_, err = src.fetch(ctx, walWindow{next.Timeline, lsn, lsn + 1})
	return walRemoved(err) && (archive == "" || s.archiveLacks(ctx, archive, here.Files(uint64(lsn))))
}

// walRemoved says that a server refused to stream because it does not have the segment any more.
func walRemoved(err error) bool { return sqlState(err) == codeUndefinedFile }

// commonSpans is the index of the last timeline that two servers share; -1 if none.
func commonSpans(own, its []wal.Span) int {
	common := -1
	for common+1 < min(len(own), len(its)) && own[common+1] == its[common+1] {
		common++
	}
	return common
}
