package wal

import (
	"errors"
	"fmt"
	"strings"

	"github.com/pgha/pgha/internal/election"
)

// Span is a timeline and the LSN at which it begins.
type Span struct {
	Timeline election.Timeline
	Begin    election.LSN
}

// Spans returns the ancestors of tl followed by tl itself, oldest first.
func Spans(tl election.Timeline, h election.History) []Span {
	var out []Span
	begin := election.LSN(0)
	for _, e := range h {
		out = append(out, Span{e.Timeline, begin})
		begin = e.Switch
	}
	return append(out, Span{tl, begin})
}

// ParseHistory parses a timeline history file, which has one line "parent<TAB>switch point<TAB>reason" per ancestor.
// Timelines and switch points must be in ascending order, and each ancestor must be lower than tl.
func ParseHistory(tl election.Timeline, text string) (election.History, error) {
	var h election.History
	for n, line := range strings.Split(text, "\n") {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		var e election.HistoryEntry
		var at string
		_, err := fmt.Sscan(line, &e.Timeline, &at)
		if err == nil {
			e.Switch, err = election.ParseLSN(at)
		}
		switch {
		case err != nil:
			err = fmt.Errorf("expected a timeline and an LSN: %w", err)
		case e.Timeline == 0 || e.Timeline >= tl:
			err = fmt.Errorf("timeline %d cannot be an ancestor", e.Timeline)
		case len(h) > 0 && (e.Timeline <= h[len(h)-1].Timeline || e.Switch < h[len(h)-1].Switch):
			err = errors.New("entries are out of order")
		}
		if err != nil {
			return nil, fmt.Errorf("could not parse history file of timeline %d: line %d: %w", tl, n+1, err)
		}
		if fields := strings.SplitN(line, "\t", 3); len(fields) == 3 {
			e.Reason = fields[2]
		}
		h = append(h, e)
	}
	return h, nil
}
