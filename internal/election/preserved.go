package election

import (
	"slices"
	"time"
)

// Preserved data is data that a clone or rewind replaced. It is kept for a limited time, on a volume that the server
// also needs.

// Preserved is one item of preserved data.
type Preserved struct {
	Path string
	// Redundant is true if the leader had all of its transactions.
	Redundant bool
	// Torn is true for a WAL file that was moved away because an older timeline contains all of its records. Age is the
	// time since the move.
	Torn bool
	Age  time.Duration
}

// tornRetention is how long torn WAL is kept for inspection.
const tornRetention = 7 * 24 * time.Hour

// Removal lists the preserved data to remove and the reason.
type Removal struct {
	Rule   RuleID
	Reason string
	Paths  []string
}

type preservedRule struct {
	id          RuleID
	doc, reason string
	tight, torn bool
	// keep is the number of items to keep that may contain lost transactions. If there are fewer, redundant items are
	// kept up to a total of all.
	keep, all int
}

func preservedRules() []preservedRule {
	return []preservedRule{
		{
			id: "preserved.disk_full", tight: true, keep: 1, reason: "the volume is nearly full",
			doc: "The volume is nearly full. Only the newest item that may contain lost transactions is kept.",
		},
		{
			id: "preserved.limit", keep: 2, all: 2, reason: "two other items are preserved",
			doc: "Two items are kept. Items that may contain lost transactions take precedence, then newer items " +
				"over older ones.",
		},
		{
			id: "preserved.torn", torn: true, reason: "this torn WAL was preserved more than a week ago",
			doc: "Torn WAL is kept for a week. It was moved out of `pg_wal` because the files of an older timeline " +
				"contain more WAL. It does not count toward the limit.",
		},
	}
}

// TornSurplusOf selects the torn WAL files that no longer need to be kept.
func TornSurplusOf(data []Preserved) Removal {
	rules := preservedRules()
	rule := rules[slices.IndexFunc(rules, func(r preservedRule) bool { return r.torn })]
	removal := Removal{Rule: rule.id, Reason: rule.reason}
	for _, d := range data {
		if d.Torn && d.Age > tornRetention {
			removal.Paths = append(removal.Paths, d.Path)
		}
	}
	return removal
}

// SurplusOf selects the other preserved data that no longer needs to be kept. data is sorted newest first. tight is
// true if the volume is nearly full or a clone needs the space.
func SurplusOf(data []Preserved, tight bool) Removal {
	rules := preservedRules()
	rule := rules[slices.IndexFunc(rules, func(r preservedRule) bool { return r.tight == tight })]
	removal := Removal{Rule: rule.id, Reason: rule.reason}
	var redundant []string
	kept := 0
	for _, d := range data {
		switch {
		case d.Torn: // does not count toward the limit
		case d.Redundant:
			redundant = append(redundant, d.Path)
		case kept < rule.keep:
			kept++
		default:
			removal.Paths = append(removal.Paths, d.Path)
		}
	}
	removal.Paths = append(removal.Paths, redundant[min(max(0, rule.all-kept), len(redundant)):]...)
	return removal
}

// SurplusViolation independently checks a removal of preserved data, and returns "" if it is safe. data is sorted
// newest first.
func SurplusViolation(data []Preserved, removal []string) string {
	newer := false // a newer item that may contain lost transactions is kept
	for _, d := range data {
		removed := slices.Contains(removal, d.Path)
		if removed && d.Torn && d.Age <= tornRetention {
			return d.Path + " has been preserved for less than a week"
		}
		unique := !d.Redundant && !d.Torn
		if removed && unique && !newer {
			return d.Path + " is the newest item that may contain lost transactions"
		}
		newer = newer || !removed && unique
	}
	return ""
}
