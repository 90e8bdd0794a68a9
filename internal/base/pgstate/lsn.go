package pgstate

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// LSN is a byte position in the write-ahead log. Positions are comparable only within one timeline history.
type LSN uint64

// String formats the position in PostgreSQL's X/X notation.
func (l LSN) String() string {
	return fmt.Sprintf("%X/%X", uint32(l>>32), uint32(l))
}

// Behind returns the number of bytes by which own trails leader, or zero if it does not.
func Behind(leader, own LSN) uint64 { return uint64(leader - min(leader, own)) }

// ParseLSN parses PostgreSQL's X/X notation.
func ParseLSN(s string) (LSN, error) {
	hi, lo, ok := strings.Cut(s, "/")
	if !ok {
		return 0, fmt.Errorf("invalid LSN %q: expected two hexadecimal numbers separated by a slash", s)
	}
	h, err := strconv.ParseUint(hi, 16, 32)
	if err != nil {
		return 0, fmt.Errorf("invalid LSN %q: %w", s, err)
	}
	l, err := strconv.ParseUint(lo, 16, 32)
	if err != nil {
		return 0, fmt.Errorf("invalid LSN %q: %w", s, err)
	}
	return LSN(h<<32 | l), nil
}

// Timeline is a PostgreSQL timeline ID. Zero means unknown.
type Timeline uint32

// HistoryEntry is an ancestor timeline and the position at which its child branched off.
type HistoryEntry struct {
	Timeline Timeline
	Switch   LSN
	Reason   string // informational
}

// History lists the ancestors of a timeline, oldest first, excluding the timeline itself. Two servers share a history
// only if the whole list is equal, because two independently promoted servers can both create timeline 2
// (docs/development/proofs.md, hazard 10).
type History []HistoryEntry

// SameBranch reports whether two histories have the same timelines and switch points.
func (h History) SameBranch(other History) bool {
	return slices.EqualFunc(h, other, func(a, b HistoryEntry) bool {
		return a.Timeline == b.Timeline && a.Switch == b.Switch
	})
}
