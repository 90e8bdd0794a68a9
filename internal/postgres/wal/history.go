package wal

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/pgstate"
)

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

// ParseHistory parses a timeline history file, which has one line "parent<TAB>switch point<TAB>reason" per ancestor.
// It accepts what PostgreSQL accepts: timelines must be in ascending order and lower than tl, but switch points may be
// in any order, any white space separates the fields, and the reason is optional.
func ParseHistory(tl pgstate.Timeline, text string) (pgstate.History, error) {
	entry := regexp.MustCompile(`^\+?(\d+)\s+(?:0[xX])?([[:xdigit:]]+)/\s*(?:0[xX])?([[:xdigit:]]+)(.*)`)
	var h pgstate.History
	for n, line := range strings.Split(text, "\n") {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		e, err := parseHistoryEntry(entry.FindStringSubmatch(line))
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
