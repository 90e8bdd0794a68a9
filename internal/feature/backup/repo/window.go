package repo

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/wal"
)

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
func (c Catalog) backupsOn(p lineage) []backupapi.Backup {
	backups := slices.DeleteFunc(slices.Clone(c.Backups), func(b backupapi.Backup) bool {
		return CheckMatch(b, c.SystemID, c.Major) != nil || p.timelineAt(b.StopLSN-1) != b.Timeline
	})
	slices.SortStableFunc(backups, func(a, b backupapi.Backup) int { return cmp.Compare(a.StartLSN, b.StartLSN) })
	return backups
}

// Window returns the recovery window of a timeline. Zero means OwnerTimeline. Backups that lack the WAL for a
// consistent state, or that belong to another branch of the history, are not part of it.
func (c Catalog) Window(tl pgstate.Timeline) backupapi.Window {
	w := backupapi.Window{
		Timeline: cmp.Or(tl, c.OwnerTimeline()), Intervals: []backupapi.Interval{}, Gaps: []backupapi.Gap{},
	}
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
			from := b.Stop.Add(clockResolution)
			w.Intervals = append(w.Intervals, backupapi.Interval{
				From: from, To: later(from, segments[last].Archived),
				FromLSN: b.StopLSN, ToLSN: segments[last].Start + size, Backups: []string{b.Name},
			})
		}
	}
	for i, interval := range w.Intervals {
		next, _ := find(interval.ToLSN)
		if next == len(segments) {
			break
		}
		gap := backupapi.Gap{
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

// ErrNotArchived means that a target lies after the end of the archived WAL. It may become reachable when the primary
// archives its current segment.
var ErrNotArchived = errors.New("the target is not archived yet")

// clockResolution is the precision of the times in a listing, which are rounded down.
const clockResolution = time.Second

// TargetError explains why a target cannot be restored.
type TargetError struct {
	Reason, Remedy string
	cause          error
}

func (e *TargetError) Error() string { return e.Reason + ": " + e.Remedy }

// Unwrap returns ErrNotArchived, a *ForkError or nil.
func (e *TargetError) Unwrap() error { return e.cause }

func targetErrorf(remedy, format string, args ...any) *TargetError {
	return &TargetError{Reason: fmt.Sprintf(format, args...), Remedy: remedy}
}

func formatTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05Z07:00") }

const listRemedy = "choose a target within the recovery window that pghactl backup list shows"

// Select chooses the backup and the timeline for a target. Its error is a *TargetError.
//
// A time selects the history that was current then, even if a later restore discarded it. The listing does not reveal
// where a transaction ID or a restore point is, so these get the oldest backup after the last gap. A backup with page
// errors, and a foreign timeline, are chosen only by name; the former also if no other backup reaches the target. So is
// a timeline that checkFork rejects.
func (c Catalog) Select(t Target, now time.Time) (Selection, error) {
	if t.Time.After(now) {
		return Selection{}, targetErrorf("choose an earlier time, and check its time zone", "%s is in the future",
			formatTime(t.Time))
	}
	tl, err := c.timelineFor(t)
	if err == nil && t.Timeline == 0 {
		err = c.checkFork(tl)
	}
	if err != nil {
		return Selection{}, err
	}
	w := c.Window(tl)
	interval, err := c.intervalFor(t, w)
	if err != nil {
		return Selection{}, err
	}
	var usable []backupapi.Backup
	for _, b := range c.Backups {
		// With the rounding of Stop, a backup that ended in the target's second may have ended after it.
		early := (t.Time.IsZero() || !t.Time.Before(b.Stop.Add(clockResolution))) && (t.LSN == 0 || b.StopLSN <= t.LSN)
		if early && slices.Contains(interval.Backups, b.Name) && (t.Backup == "" || t.Backup == b.Name) {
			usable = append(usable, b)
		}
	}
	if len(usable) == 0 {
		if t.Backup != "" {
			return Selection{}, targetErrorf("choose an earlier backup, or omit it", "backup %s ended after the target",
				t.Backup)
		}
		return Selection{}, targetErrorf(listRemedy,
			"the target is before the end of backup %s (%s, LSN %s), and no earlier backup reaches it",
			interval.Backups[0], formatTime(interval.From), interval.FromLSN)
	}
	sound := slices.DeleteFunc(slices.Clone(usable), func(b backupapi.Backup) bool { return b.PageErrors })
	if len(sound) > 0 {
		usable = sound
	}
	s := Selection{Backup: usable[len(usable)-1], Timeline: tl, EndLSN: interval.ToLSN, Foreign: c.ForeignTimelines()}
	if confirmed := c.lastConfirmed(tl); t.Timeline == 0 && confirmed != tl && c.afterRecord(tl) {
		s.LastConfirmed = confirmed
	}
	// Interval i is followed by gap i.
	selected := slices.IndexFunc(w.Intervals, func(v backupapi.Interval) bool { return v.ToLSN == s.EndLSN })
	s.Truncated = selected < len(w.Gaps)
	if t.XID != "" || t.Name != "" {
		s.Backup = usable[0]
	}
	end := cmp.Or(t.LSN, s.EndLSN)
	// The time of a segment cannot limit the WAL, because an archiver that lagged stored it long after its commits.
	for _, b := range c.backupsOn(c.lineage(tl)) {
		if !t.Time.IsZero() && b.Start.After(t.Time) {
			end = min(end, b.StopLSN)
		}
	}
	s.WALBytes = int64(max(end, s.Backup.StopLSN) - s.Backup.StartLSN)
	return s, nil
}

func (c Catalog) timelineFor(t Target) (pgstate.Timeline, error) {
	i := slices.IndexFunc(c.Backups, func(b backupapi.Backup) bool { return b.Name == t.Backup })
	if t.Backup != "" && i < 0 {
		return 0, targetErrorf("see pghactl backup list for the names", "%s has no backup %q", c.Repo, t.Backup)
	}
	if i >= 0 {
		if err := CheckMatch(c.Backups[i], c.SystemID, c.Major); err != nil {
			return 0, err
		}
	}
	if t.Timeline != 0 {
		if _, known := c.Histories[t.Timeline]; !known && t.Timeline != 1 {
			return 0, targetErrorf("see pghactl backup list -o json for the timelines", "%s has no timeline %d",
				c.Repo, t.Timeline)
		}
		return t.Timeline, nil
	}
	branches := c.branches()
	for _, b := range branches {
		if !t.Time.IsZero() && t.Time.Before(b.replaced) && !t.Time.After(b.lastArchived.Add(clockResolution)) &&
			!c.begunAfter(b.timeline, t.Time) {
			return b.timeline, nil
		}
	}
	if i >= 0 && t.Time.IsZero() { // the named backup may belong to a discarded history
		for _, b := range slices.Backward(branches) {
			if c.lineage(b.timeline).timelineAt(c.Backups[i].StopLSN-1) == c.Backups[i].Timeline {
				return b.timeline, nil
			}
		}
	}
	return c.OwnerTimeline(), nil
}

// begunAfter reports whether a timeline took the place of WAL that was written after a time, as a later restore does.
func (c Catalog) begunAfter(tl pgstate.Timeline, at time.Time) bool {
	current := pgstate.Timeline(1)
	for _, other := range c.ownTimelines() {
		if !c.Histories[other].Archived.After(at) {
			current = other
		}
	}
	i, _ := slices.BinarySearchFunc(c.Segments, Segment{Timeline: current + 1}, compareSegments)
	return current < tl && i > 0 && c.Segments[i-1].Archived.After(at) && !c.reads(c.lineage(tl), c.Segments[i-1])
}

// ownTimelines returns the timelines that are not foreign, in ascending order.
func (c Catalog) ownTimelines() []pgstate.Timeline {
	return slices.DeleteFunc(c.timelines(), c.Foreign)
}

// branch is the last timeline of a history.
type branch struct {
	timeline     pgstate.Timeline
	lastArchived time.Time
	// replaced is when the next timeline began. It is zero for the newest one.
	replaced time.Time
}

// branches returns the owner's timelines with WAL that no later branch includes, followed by OwnerTimeline.
func (c Catalog) branches() []branch {
	found := []branch{{timeline: c.OwnerTimeline()}}
	paths := []lineage{c.lineage(found[0].timeline)}
	timelines := c.ownTimelines()
	for _, s := range slices.Backward(c.Segments) {
		if slices.ContainsFunc(paths, func(p lineage) bool { return c.reads(p, s) }) ||
			s.Timeline == found[0].timeline || !slices.Contains(timelines, s.Timeline) {
			continue
		}
		b := branch{timeline: s.Timeline, lastArchived: s.Archived}
		if next, _ := slices.BinarySearch(timelines, s.Timeline+1); next < len(timelines) {
			b.replaced = c.Histories[timelines[next]].Archived.Add(clockResolution)
		}
		found, paths = slices.Insert(found, 0, b), append(paths, c.lineage(s.Timeline))
	}
	return found
}

// intervalFor returns the interval of w that contains the target. The caller checks that it has a backup that ended
// before the target.
func (c Catalog) intervalFor(t Target, w backupapi.Window) (backupapi.Interval, error) {
	if len(w.Intervals) == 0 {
		return backupapi.Interval{}, targetErrorf("take one with pghactl backup now",
			"%s has no usable backup for timeline %d", c.Repo, w.Timeline)
	}
	i := len(w.Intervals) - 1
	if t.Backup != "" {
		i = slices.IndexFunc(w.Intervals,
			func(v backupapi.Interval) bool { return slices.Contains(v.Backups, t.Backup) })
		if i < 0 {
			return backupapi.Interval{}, targetErrorf("choose another backup",
				"backup %s is not in the history of timeline %d, or its WAL is missing", t.Backup, w.Timeline)
		}
	}
	before := func(v backupapi.Interval) bool {
		return !t.Time.IsZero() && t.Time.Before(v.From) || t.LSN != 0 && t.LSN < v.FromLSN
	}
	for t.Backup == "" && i > 0 && before(w.Intervals[i]) {
		i--
	}
	v := w.Intervals[i]
	beyond := t.Time.After(v.To.Add(clockResolution)) || t.LSN >= v.ToLSN
	latest := t.Time.IsZero() && t.LSN == 0 && t.XID == "" && t.Name == ""
	switch {
	case i < len(w.Gaps) && (beyond || latest):
		return v, targetErrorf(listRemedy, "WAL segment %s is missing, so recovery from backup %s ends at %s (LSN %s)",
			w.Gaps[i].FirstMissing, cmp.Or(t.Backup, v.Backups[len(v.Backups)-1]), formatTime(v.To), v.ToLSN)
	case beyond:
		err := targetErrorf("choose an earlier target, or retry when the current segment has been archived",
			"the target is after the end of the archived WAL (%s, LSN %s)", formatTime(v.To), v.ToLSN)
		err.cause = ErrNotArchived
		return v, err
	}
	return v, nil
}
