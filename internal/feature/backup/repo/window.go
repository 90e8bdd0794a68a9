package repo

import (
	"cmp"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// Window describes the points in the history of one timeline that can be restored.
type Window struct {
	Timeline  pgstate.Timeline `json:"timeline"`
	Intervals []Interval       `json:"intervals"` // oldest first
	Gaps      []Gap            `json:"gaps"`      // oldest first
}

// Interval is a period that is covered by backups and gapless WAL.
type Interval struct {
	// From is the end of the first backup. To is Segment.Archived of the last segment.
	From    time.Time   `json:"from"`
	To      time.Time   `json:"to"`
	FromLSN pgstate.LSN `json:"from_lsn"`
	ToLSN   pgstate.LSN `json:"to_lsn"`
	Backups []string    `json:"backups"` // oldest first
}

// Gap is a period after an interval that cannot be restored, because WAL is missing or has expired.
type Gap struct {
	From         time.Time `json:"from"`
	To           time.Time `json:"to,omitzero"` // zero for an open gap
	FirstMissing string    `json:"first_missing"`
	Missing      int       `json:"missing_segments"` // consecutive ones, from FirstMissing on
	// Open means that no backup follows the gap, so the WAL that is being archived is useless.
	Open bool `json:"open"`
}

// NeedsBackup reports whether the newest archived WAL of the timeline cannot be reached from any backup.
func (w Window) NeedsBackup() bool {
	return len(w.Intervals) == 0 || len(w.Gaps) > 0 && w.Gaps[len(w.Gaps)-1].Open
}

// Includes reports whether recovery can start from the named backup.
func (w Window) Includes(backup string) bool {
	return slices.ContainsFunc(w.Intervals, func(v Interval) bool { return slices.Contains(v.Backups, backup) })
}

// lineage is a timeline with its ancestors, oldest first.
type lineage []wal.Span

func (c Catalog) lineage(tl pgstate.Timeline) lineage {
	return wal.Spans(tl, c.Histories[tl].Ancestors)
}

// timelineAt returns the timeline that wrote the byte at a position. The search starts with the newest timeline,
// because after a point-in-time recovery a timeline can begin before its parent.
func (p lineage) timelineAt(at pgstate.LSN) pgstate.Timeline {
	for _, span := range slices.Backward(p) {
		if span.Begin <= at {
			return span.Timeline
		}
	}
	return 0
}

// reads reports whether recovery along p reads s. A segment with a timeline switch is read from the new timeline.
func (c Catalog) reads(p lineage, s Segment) bool {
	return p.timelineAt(s.Start+c.segmentSize()-1) == s.Timeline
}

// segmentsOn returns the segments that recovery along p reads, in ascending order.
func (c Catalog) segmentsOn(p lineage) []Segment {
	segments := slices.DeleteFunc(slices.Clone(c.Segments), func(s Segment) bool { return !c.reads(p, s) })
	slices.SortFunc(segments, func(a, b Segment) int { return cmp.Compare(a.Start, b.Start) })
	return segments
}

// backupsOn returns the backups from which recovery can follow p, by position.
func (c Catalog) backupsOn(p lineage) []Backup {
	backups := slices.DeleteFunc(slices.Clone(c.Backups), func(b Backup) bool {
		return b.Matches(c.SystemID, c.Major) != nil || p.timelineAt(b.StopLSN-1) != b.Timeline
	})
	slices.SortStableFunc(backups, func(a, b Backup) int { return cmp.Compare(a.StartLSN, b.StartLSN) })
	return backups
}

// Window returns the recovery window of a timeline. Zero means the newest one. Backups that lack the WAL for a
// consistent state, or that belong to another branch of the history, are not part of it.
func (c Catalog) Window(tl pgstate.Timeline) Window {
	w := Window{Timeline: cmp.Or(tl, c.Newest()), Intervals: []Interval{}, Gaps: []Gap{}}
	p, size := c.lineage(w.Timeline), c.segmentSize()
	segments := c.segmentsOn(p)
	find := func(at pgstate.LSN) (int, bool) {
		return slices.BinarySearchFunc(segments, at-at%size, func(s Segment, start pgstate.LSN) int {
			return cmp.Compare(s.Start, start)
		})
	}
	for _, b := range c.backupsOn(p) {
		if n := len(w.Intervals); n > 0 && b.StopLSN <= w.Intervals[n-1].ToLSN {
			w.Intervals[n-1].Backups = append(w.Intervals[n-1].Backups, b.Name)
			continue
		}
		last, found := find(b.StartLSN)
		for found && last+1 < len(segments) && segments[last+1].Start == segments[last].Start+size {
			last++
		}
		if found && segments[last].Start+size >= b.StopLSN {
			w.Intervals = append(w.Intervals, Interval{
				From: b.Stop, To: later(b.Stop, segments[last].Archived),
				FromLSN: b.StopLSN, ToLSN: segments[last].Start + size, Backups: []string{b.Name},
			})
		}
	}
	for i, interval := range w.Intervals {
		next, _ := find(interval.ToLSN)
		if next == len(segments) {
			break
		}
		gap := Gap{
			From: interval.To, FirstMissing: c.fileName(p.timelineAt(interval.ToLSN+size-1), interval.ToLSN),
			Missing: int((segments[next].Start - interval.ToLSN) / size), Open: i+1 == len(w.Intervals),
		}
		if gap.Open && slices.Contains(c.inFlight, gap.FirstMissing) {
			break
		}
		if !gap.Open {
			gap.To = w.Intervals[i+1].From
		}
		w.Gaps = append(w.Gaps, gap)
	}
	return w
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
