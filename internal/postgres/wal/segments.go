package wal

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// FileName returns the name of the segment file that contains an LSN.
func FileName(tl pgstate.Timeline, at, segSize uint64) string {
	seg, perID := at/segSize, (uint64(1)<<32)/segSize
	return fmt.Sprintf("%08X%08X%08X", uint32(tl), seg/perID, seg%perID)
}

// ParseFileName returns the timeline and the segment number of a WAL file name. size is the segment size in bytes.
func ParseFileName(name string, size pgstate.LSN) (pgstate.Timeline, pgstate.LSN, bool) {
	if len(name) != 24 {
		return 0, 0, false
	}
	tl, err1 := strconv.ParseUint(name[:8], 16, 32)
	number, err2 := strconv.ParseUint(name[8:], 16, 64) // high half: 4 GB units; low half: segments within the unit
	if err1 != nil || err2 != nil {
		return 0, 0, false
	}
	return pgstate.Timeline(tl), pgstate.LSN(number>>32)*(1<<32/size) + pgstate.LSN(uint32(number)), true
}

// Segments lists the segment files in pg_wal by timeline, so that timelines can be compared.
type Segments struct {
	dir     string
	control ControlData
	Files   map[pgstate.Timeline][]uint64 // segment numbers, sorted
}

// ListSegments lists the segment files in dir, which is a pg_wal directory.
func ListSegments(dir string, c ControlData) (*Segments, error) {
	m := &Segments{dir: dir, control: c, Files: map[pgstate.Timeline][]uint64{}}
	if m.control.WALSegmentSize == 0 {
		return nil, errors.New("pg_control has no WAL segment size")
	}
	entries, err := os.ReadDir(m.dir)
	if err != nil {
		return nil, err
	}
	for _, e := range entries { // sorted by name
		if tl, n, ok := ParseFileName(e.Name(), pgstate.LSN(m.control.WALSegmentSize)); ok {
			m.Files[tl] = append(m.Files[tl], uint64(n))
		}
	}
	return m, nil
}

// Names returns the file names of the segments of a timeline, oldest first.
func (m *Segments) Names(tl pgstate.Timeline) []string {
	size := uint64(m.control.WALSegmentSize)
	var out []string
	for _, n := range m.Files[tl] {
		out = append(out, FileName(tl, n*size, size))
	}
	return out
}

// Torn returns an ancestor of tl that has all the segments of tl and more WAL in them, or zero if there is none.
// reached reports whether the WAL of that ancestor extends to the switch point.
func (m *Segments) Torn(
	tl pgstate.Timeline, h pgstate.History,
) (ancestor pgstate.Timeline, reached bool, err error) {
	first := m.Files[tl][0]
	for _, e := range slices.Backward(Effective(h)) {
		covered := !slices.ContainsFunc(m.Files[tl],
			func(n uint64) bool { return !slices.Contains(m.Files[e.Timeline], n) })
		if !covered {
			continue
		}
		ancestorEnd, err := m.end(e.Timeline, first, e.Switch)
		if err != nil {
			return 0, false, err
		}
		childEnd, err := m.end(tl, first, min(ancestorEnd, e.Switch))
		if err != nil {
			return 0, false, err
		}
		if childEnd < min(ancestorEnd, e.Switch) {
			return e.Timeline, ancestorEnd >= e.Switch, nil
		}
		if childEnd >= e.Switch {
			break // the earlier ancestors end before this point, and a segment can have dozens of them
		}
	}
	return 0, false, nil
}

// end returns the end of the WAL in the files of one timeline. It starts at the given segment and stops at limit.
func (m *Segments) end(tl pgstate.Timeline, segment uint64, limit pgstate.LSN) (pgstate.LSN, error) {
	r, err := NewReader(m.dir, m.control, tl, nil) // no history: read only this timeline's files
	if err != nil {
		return 0, err
	}
	end := pgstate.LSN(segment * r.segSize)
	for at := uint64(end); slices.Contains(m.Files[tl], at/r.segSize) && pgstate.LSN(at) < limit; at += r.block {
		p, header, err := r.page(at)
		if errors.Is(err, ErrNoRecord) {
			break
		}
		if err != nil {
			return 0, err
		}
		end = max(end, r.lastRecordEnd(at, p, header))
	}
	return end, nil
}

// lastRecordEnd returns the end of the last complete record that begins in a page, or the start of the page if there is
// none.
func (r *Reader) lastRecordEnd(at uint64, page []byte, header uint64) pgstate.LSN {
	end := pgstate.LSN(at)
	for pos := at + firstRecordOffset(page, header); pos < at+r.block; {
		rec, err := r.Record(pgstate.LSN(pos))
		if err != nil {
			break
		}
		end, pos = rec.End, uint64(rec.End)
	}
	return end
}

// Span is a timeline and the LSN at which it begins.
type Span struct {
	Timeline pgstate.Timeline
	Begin    pgstate.LSN
}

// Effective returns the ancestors that contribute WAL to a timeline, so that the switch points do not decrease.
//
// A point-in-time recovery records its target timeline as the parent, even if it stopped before that timeline began.
// Such an entry cancels the timelines that begin after it, and shortens the one on which the recovery really stopped.
func Effective(h pgstate.History) pgstate.History {
	var out pgstate.History
	for _, e := range h {
		for len(out) > 0 && out[len(out)-1].Switch > e.Switch {
			e.Timeline, out = out[len(out)-1].Timeline, out[:len(out)-1]
		}
		out = append(out, e)
	}
	return out
}

// Spans returns the effective ancestors of tl followed by tl itself, oldest first.
func Spans(tl pgstate.Timeline, h pgstate.History) []Span { return RecordedSpans(tl, Effective(h)) }

// RecordedSpans is like Spans, but takes every entry literally, as pg_rewind and WAL senders do.
func RecordedSpans(tl pgstate.Timeline, h pgstate.History) []Span {
	var out []Span
	begin := pgstate.LSN(0)
	for _, e := range h {
		out = append(out, Span{e.Timeline, begin})
		begin = e.Switch
	}
	return append(out, Span{tl, begin})
}

var historyEntry = regexp.MustCompile(`^\+?(\d+)\s+(?:0[xX])?([[:xdigit:]]+)/\s*(?:0[xX])?([[:xdigit:]]+)(.*)`)

// ParseHistory parses a timeline history file, which has one line "parent<TAB>switch point<TAB>reason" per ancestor.
// It accepts what PostgreSQL accepts: timelines must be in ascending order and lower than tl, but switch points may be
// in any order, any white space separates the fields, and the reason is optional.
func ParseHistory(tl pgstate.Timeline, text string) (pgstate.History, error) {
	var h pgstate.History
	for n, line := range strings.Split(text, "\n") {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		e, err := parseHistoryEntry(historyEntry.FindStringSubmatch(line))
		switch {
		case err != nil:
		case e.Timeline >= tl:
			err = fmt.Errorf("timeline %d cannot be an ancestor", e.Timeline)
		case len(h) > 0 && e.Timeline <= h[len(h)-1].Timeline:
			err = errors.New("timelines are not in ascending order")
		}
		if err != nil {
			return nil, fmt.Errorf("could not parse history file of timeline %d: line %d: %w", tl, n+1, err)
		}
		if e.Timeline != 0 { // no WAL can be on timeline 0
			h = append(h, e)
		}
	}
	return h, nil
}

func parseHistoryEntry(fields []string) (pgstate.HistoryEntry, error) {
	if fields == nil {
		return pgstate.HistoryEntry{}, errors.New("expected a timeline and an LSN")
	}
	tl, err1 := strconv.ParseUint(fields[1], 10, 32)
	at, err2 := pgstate.ParseLSN(fields[2] + "/" + fields[3])
	// The name of a restore point is in the encoding of its database, and the history key is JSON.
	reason := strings.ToValidUTF8(strings.TrimSpace(fields[4]), "?")
	return pgstate.HistoryEntry{Timeline: pgstate.Timeline(tl), Switch: at, Reason: reason}, errors.Join(err1, err2)
}
