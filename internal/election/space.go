package election

import (
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// The rules in this section decide whether old data is preserved or removed when a clone needs its disk space. The
// clone job evaluates them, with measured sizes, just before it changes anything.

// Space holds the facts that are known just before a clone replaces the data.
type Space struct {
	Member  string
	DataDir string
	Volumes []pgstate.Volume
	// MoveError is the reason why the data cannot be moved to the preserved directory, or "" if it can.
	MoveError string
	// Unique indicates whether the data contains transactions that the leader lacks. No means proven; it applies to an
	// empty directory and to an unfinished clone by pgha.
	Unique pgstate.Tristate
	// HalfRewound is true if a rewind of the directory was interrupted.
	HalfRewound bool
	// Operator is true if an operator requested the clone.
	Operator bool
	// Setting is the name of the enabled setting that allows removing the data in this case, if any.
	Setting string
	// Unfinished is true if the directory contains only the remains of an interrupted clone, initdb or removal by pgha.
	Unfinished bool
	// DamagedLeader is the name of the leader if it is another member and has damaged pages.
	DamagedLeader string
	// LeaderChecked is true once the leader has passed a page check for this clone, or has no checksums to check. The
	// clone job runs that check if the plan deletes data.
	LeaderChecked bool
}

// DataDisposition is the treatment of the old data.
type DataDisposition uint8

// Dispositions. The zero value changes nothing.
const (
	DataUnchanged DataDisposition = iota
	DataPreserved
	DataRemoved
)

// SpacePlan describes how to free disk space for a clone.
type SpacePlan struct {
	Rule        RuleID
	Reason      string
	Disposition DataDisposition
	// Prune also removes surplus preserved data before the clone starts.
	Prune bool
}

// Deletes reports whether the plan deletes the old data or preserved data.
func (p SpacePlan) Deletes() bool { return p.Disposition == DataRemoved || p.Prune }

type spaceRule struct {
	id   RuleID
	doc  string
	when func(*Space) bool
	then func(*Space) SpacePlan
}

func spaceRules() []spaceRule {
	return []spaceRule{
		{
			id: "space.unfinished",
			doc: "The content of the data directory is removed. It was left by an interrupted clone, bootstrap or " +
				"removal by pgha.",
			when: func(r *Space) bool { return r.Unfinished },
			then: func(*Space) SpacePlan {
				return SpacePlan{
					Reason:      "the data directory contains only the remains of an interrupted operation",
					Disposition: DataRemoved,
				}
			},
		},
		{
			id:   "space.preserve",
			doc:  "The old data is preserved, because the clone fits next to it.",
			when: func(r *Space) bool { return r.MoveError == "" && r.fits(freeNothing) },
			then: func(*Space) SpacePlan {
				return SpacePlan{
					Reason:      "there is enough disk space for both the clone and the old data",
					Disposition: DataPreserved,
				}
			},
		},
		leaderDamagedRule(),
		{
			id:   "space.prune",
			doc:  "The old data is preserved, and surplus preserved data is removed so that the clone fits.",
			when: func(r *Space) bool { return r.MoveError == "" && r.fits(freeSurplus) },
			then: func(*Space) SpacePlan {
				return SpacePlan{
					Reason:      "removing older preserved data frees enough disk space for the clone",
					Disposition: DataPreserved,
					Prune:       true,
				}
			},
		},
		{
			id:   "space.too_small",
			doc:  "Nothing is changed, because the clone would not fit even if the old data were removed.",
			when: func(r *Space) bool { return !r.fits(freeInPlace) },
			then: func(r *Space) SpacePlan {
				return SpacePlan{
					Reason: "not enough disk space for a clone, even without the old data: " + r.shortfall(
						freeInPlace,
					) + "; enlarge the volume or free space on it",
				}
			},
		},
		{
			id: "space.nothing_lost",
			doc: "The old data is removed. There is not enough disk space for both it and the clone, and the " +
				"leader has all of its transactions.",
			when: func(r *Space) bool { return r.Unique == pgstate.No },
			then: func(r *Space) SpacePlan { return r.remove("the leader has all of its transactions") },
		},
		{
			id: "space.operator",
			doc: "The old data is removed. There is not enough disk space for both it and the clone, and an " +
				"operator requested the clone.",
			when: func(r *Space) bool { return r.Operator },
			then: func(r *Space) SpacePlan { return r.remove("an operator requested reinitialization") },
		},
		{
			id: "space.setting",
			doc: "The old data is removed. There is not enough disk space for both it and the clone, and a setting " +
				"allows removing diverged data (`remove_data_directory_on_…`).",
			when: func(r *Space) bool { return r.Setting != "" },
			then: func(r *Space) SpacePlan { return r.remove(r.Setting + " is on") },
		},
		{
			id: "space.would_lose",
			doc: "Nothing is changed. There is not enough disk space for both the old data and the clone, and the " +
				"old data may contain transactions that no other member has.",
			when: func(*Space) bool { return true },
			then: func(r *Space) SpacePlan {
				has := "may contain"
				if r.Unique == pgstate.Yes {
					has = "contains"
				}
				return SpacePlan{Reason: fmt.Sprintf("%s %s transactions that the leader does not have, and it "+
					"cannot be preserved during a clone: %s; free disk space, or discard this data with `pghactl "+
					"reinit %s`",
					r.DataDir, has, r.preserveRefusal(), r.Member)}
			},
		},
	}
}

func leaderDamagedRule() spaceRule {
	return spaceRule{
		id: "space.leader_damaged",
		doc: "Nothing is changed. The clone needs the space of data that may be the last sound copy, because " +
			"the leader has damaged pages. The following rules delete data only after a page check of the leader.",
		when: func(r *Space) bool { return r.DamagedLeader != "" && (r.fits(freeSurplus) || r.fits(freeInPlace)) },
		then: func(r *Space) SpacePlan {
			return SpacePlan{Reason: "the clone would delete what may be the last sound copy of the data, because " +
				"the leader " + r.DamagedLeader + " has damaged pages; switch over to a sound member, or free " +
				"disk space"}
		},
	}
}

// PlanSpace decides whether the old data is preserved, removed or left in place.
func PlanSpace(r Space) SpacePlan {
	for _, rule := range spaceRules() {
		if rule.when(&r) {
			p := rule.then(&r)
			p.Rule = rule.id
			return p
		}
	}
	return SpacePlan{Rule: ruleNone, Reason: "no rule applied"}
}

// RemovalViolation independently checks a removal of the old data, and returns "" if it is safe.
func RemovalViolation(r Space) string {
	if r.Unfinished {
		if r.HalfRewound || r.Unique == pgstate.Yes {
			return "refusing to remove the data directory as an unfinished clone: it contained cluster data"
		}
		return ""
	}
	if r.Unique != pgstate.No && !r.Operator && r.Setting == "" {
		return "refusing to remove the old data: it may contain unique transactions, and no operator or setting " +
			"allowed that"
	}
	for _, v := range r.Volumes {
		if v.Need > v.Free+v.Current+v.Old {
			return "refusing to remove the old data: the clone would still not fit on " + v.Path
		}
	}
	return SoundCopyViolation(r)
}

// ObserveLeader sets DamagedLeader.
func (r *Space) ObserveLeader(v *View) {
	r.DamagedLeader = ""
	if leader := v.Store.Cluster.Leader.Name; leader != v.Self.Name && LeaderDamaged(v) {
		r.DamagedLeader = leader
	}
}

// Consent records any permission to discard the data: an operator's reinitialize command, or one of the two settings
// (rows H-086 and H-087) in the situation that it applies to.
func (r *Space) Consent(v View, onDiverged, onRewindFailure bool) {
	_, r.Operator = v.command(CommandReinit)
	d := v.diverged()
	r.Setting = ""
	diverged := d == DivergenceRewind || d == DivergenceClone || r.HalfRewound
	rewind := v.Result(JobRewind)
	switch {
	case onDiverged && diverged:
		r.Setting = "postgresql.remove_data_directory_on_diverged_timelines"
	case onRewindFailure && (rewind.Err != "" && !rewind.unreached() || r.HalfRewound):
		r.Setting = "postgresql.remove_data_directory_on_rewind_failure"
	}
}

func freeNothing(pgstate.Volume) int64   { return 0 }
func freeSurplus(v pgstate.Volume) int64 { return v.Old + v.Superseded }
func freeCurrent(v pgstate.Volume) int64 { return v.Current }
func freeInPlace(v pgstate.Volume) int64 { return v.Old + v.Current }

// fits reports whether the clone fits on every volume once the space returned by more has been freed.
func (r *Space) fits(more func(pgstate.Volume) int64) bool {
	return !slices.ContainsFunc(r.Volumes, func(v pgstate.Volume) bool { return v.Need > v.Free+more(v) })
}

func (r *Space) remove(why string) SpacePlan {
	return SpacePlan{
		Reason:      "the old data cannot be preserved during a clone (" + r.preserveRefusal() + "), and " + why,
		Disposition: DataRemoved, Prune: !r.fits(freeCurrent),
	}
}

// preserveRefusal returns the reason why the old data cannot be kept next to the clone.
func (r *Space) preserveRefusal() string {
	if r.fits(freeSurplus) {
		return r.MoveError
	}
	return r.shortfall(freeSurplus)
}

// shortfall describes the first volume on which the clone does not fit.
func (r *Space) shortfall(more func(pgstate.Volume) int64) string {
	for _, v := range r.Volumes {
		if free := v.Free + more(v); v.Need > free {
			return fmt.Sprintf("the clone needs %s on %s, which has %s available", megabytes(v.Need), v.Path,
				megabytes(free))
		}
	}
	return ""
}

func megabytes(n int64) string {
	if n >= 10<<30 {
		return fmt.Sprintf("%.1f GB", float64(n)/(1<<30))
	}
	return fmt.Sprintf("%d MB", n>>20)
}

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
