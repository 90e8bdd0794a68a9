package election

import (
	"slices"
	"time"
)

// Retired data is what a copy or a rewind replaced, and what was moved aside for that. It is kept for a while, on a volume that the
// server needs as well.

// Retired is a piece of it.
type Retired struct {
	Path string
	// Spare: the leader had everything that is in it.
	Spare bool
	// Torn: it is a file of WAL that was moved aside because an older timeline has all that it holds. Age is how long ago that was.
	Torn bool
	Age  time.Duration
}

// tornStays is how long a person can still look at torn WAL.
const tornStays = 7 * 24 * time.Hour

// Removal says which retired data goes, and why.
type Removal struct {
	Rule   RuleID
	Reason string
	Paths  []string
}

type retiredRule struct {
	id          RuleID
	doc, reason string
	tight, torn bool
	// keep is how many pieces stay that may hold lost transactions, and all how many of both kinds if there are fewer.
	keep, all int
}

func retiredRules() []retiredRule {
	return []retiredRule{
		{
			id: "preserved.disk_full", tight: true, keep: 1, reason: "the volume is nearly full",
			doc: "The volume is nearly full. Only the newest piece that may hold lost transactions stays.",
		},
		{
			id: "preserved.limit", keep: 2, all: 2, reason: "two others are kept",
			doc: "Two pieces stay. Those that may hold lost transactions come first, and the newer before the older.",
		},
		{
			id: "preserved.torn", torn: true, reason: "this torn WAL was moved aside more than a week ago",
			doc: "Torn WAL stays for a week. It was moved aside because the files of an older timeline hold more. It does not count as a piece.",
		},
	}
}

// TornSurplusOf picks the torn WAL that need not be kept of retired data.
func TornSurplusOf(data []Retired) Removal {
	rules := retiredRules()
	rule := rules[slices.IndexFunc(rules, func(r retiredRule) bool { return r.torn })]
	gone := Removal{Rule: rule.id, Reason: rule.reason}
	for _, d := range data {
		if d.Torn && d.Age > tornStays {
			gone.Paths = append(gone.Paths, d.Path)
		}
	}
	return gone
}

// SurplusOf picks what else need not be kept of retired data, newest first. tight: its volume is nearly full, or a copy needs the space.
func SurplusOf(data []Retired, tight bool) Removal {
	rules := retiredRules()
	rule := rules[slices.IndexFunc(rules, func(r retiredRule) bool { return r.tight == tight })]
	gone := Removal{Rule: rule.id, Reason: rule.reason}
	var spare []string
	kept := 0
	for _, d := range data {
		switch {
		case d.Torn: // it takes the place of no piece
		case d.Spare:
			spare = append(spare, d.Path)
		case kept < rule.keep:
			kept++
		default:
			gone.Paths = append(gone.Paths, d.Path)
		}
	}
	gone.Paths = append(gone.Paths, spare[min(max(0, rule.all-kept), len(spare)):]...)
	return gone
}

// SurplusViolation is the second opinion on the removal of retired data, newest first, in words of its own; empty: it may go ahead.
func SurplusViolation(data []Retired, gone []string) string {
	newer := false // one that may hold lost transactions stays
	for _, d := range data {
		goes := slices.Contains(gone, d.Path)
		if goes && d.Torn && d.Age <= tornStays {
			return d.Path + " has not been kept for a week yet"
		}
		precious := !d.Spare && !d.Torn
		if goes && precious && !newer {
			return d.Path + " is the newest that may hold lost transactions"
		}
		newer = newer || !goes && precious
	}
	return ""
}
