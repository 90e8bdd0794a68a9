package election

import (
	"fmt"
	"slices"
)

// The rules in this file decide whether old data is preserved or removed when a clone needs its disk space. The clone
// job evaluates them, with measured sizes, just before it changes anything.

// Volume is a file system on which the clone needs space. Sizes are in bytes.
type Volume struct {
	Path string // a directory on the volume, for messages
	Free int64
	Need int64 // size of the clone; zero if none or unknown
	Own  int64 // size of the current data
	// Old is the size of the preserved data that is already surplus. Superseded is the additional size that becomes
	// surplus when the current data is preserved too.
	Old, Superseded int64
}

// Space holds the facts that are known just before a clone replaces the data.
type Space struct {
	Member  string
	DataDir string
	Volumes []Volume
	// MoveError is the reason why the data cannot be moved to the preserved directory, or "" if it can.
	Stuck string
	// Unique indicates whether the data contains transactions that the leader lacks. No means proven; it applies to an
	// empty directory and to an unfinished clone by pgha.
	Unique Tristate
	// HalfRewound is true if a rewind of the directory was interrupted.
	HalfRewound bool
	// Operator is true if an operator requested the clone.
	Operator bool
	// Setting is the name of the enabled setting that allows removing the data in this case, if any.
	Setting string
	// Unfinished is true if the directory contains only the remains of an interrupted clone, initdb or removal by pgha.
	Unfinished bool
}

// DataDisposition is the treatment of the old data.
type DataDisposition uint8

// Dispositions. The zero value changes nothing.
const (
	DataStays DataDisposition = iota
	DataPreserved
	DataRemoved
)

// SpacePlan describes how to free disk space for a clone.
type SpacePlan struct {
	Rule   RuleID
	Reason string
	Fate   DataDisposition
	// Prune also removes surplus preserved data before the clone starts.
	DropOld bool
}

type spaceRule struct {
	id   RuleID
	doc  string
	when func(*Space) bool
	then func(*Space) SpacePlan
}

func spaceRules() []spaceRule {
	return []spaceRule{
		{
			id:   "space.unfinished",
			doc:  "What is in the data directory is removed: pgha began to make a copy or a new cluster there, or to remove one, and did not finish.",
			when: func(r *Space) bool { return r.Unfinished },
			then: func(*Space) SpacePlan {
				return SpacePlan{Reason: "it was left half done, and holds nothing of worth", Fate: DataRemoved}
			},
		},
		{
			id:   "space.preserve",
			doc:  "The old data is moved aside: the fresh copy fits beside it.",
			when: func(r *Space) bool { return r.Stuck == "" && r.fits(freeNothing) },
			then: func(*Space) SpacePlan {
				return SpacePlan{Reason: "there is space for the copy beside the old data", Fate: DataPreserved}
			},
		},
		{
			id:   "space.prune",
			doc:  "The old data is moved aside, and what is surplus of earlier retired data is removed: then the fresh copy fits.",
			when: func(r *Space) bool { return r.Stuck == "" && r.fits(freeSurplus) },
			then: func(*Space) SpacePlan {
				return SpacePlan{Reason: "earlier retired data makes space for the copy", Fate: DataPreserved, DropOld: true}
			},
		},
		{
			id:   "space.too_small",
			doc:  "Nothing is touched: the fresh copy would not even fit in the place of the old data.",
			when: func(r *Space) bool { return !r.fits(freeInPlace) },
			then: func(r *Space) SpacePlan {
				return SpacePlan{Reason: "a fresh copy does not fit, not even in the place of the old data: " + r.shortfall(freeInPlace) + ": enlarge the volume or free space on it"}
			},
		},
		{
			id:   "space.nothing_lost",
			doc:  "The old data is removed: there is space for only one of the two, and the leader has every transaction that is in it.",
			when: func(r *Space) bool { return r.Unique == No },
			then: func(r *Space) SpacePlan { return r.remove("the leader has everything that is in it") },
		},
		{
			id:   "space.operator",
			doc:  "The old data is removed: there is space for only one of the two, and an operator asked for the fresh copy.",
			when: func(r *Space) bool { return r.Operator },
			then: func(r *Space) SpacePlan { return r.remove("an operator asked for a fresh copy") },
		},
		{
			id:   "space.setting",
			doc:  "The old data is removed: there is space for only one of the two, and a setting allows that for data that has diverged (`remove_data_directory_on_…`).",
			when: func(r *Space) bool { return r.Setting != "" },
			then: func(r *Space) SpacePlan { return r.remove(r.Setting + " is on") },
		},
		{
			id:   "space.would_lose",
			doc:  "Nothing is touched: there is space for only one of the two, and the old data may hold transactions that no other member has.",
			when: func(*Space) bool { return true },
			then: func(r *Space) SpacePlan {
				has := "may hold"
				if r.Unique == Yes {
					has = "holds"
				}
				return SpacePlan{Reason: fmt.Sprintf("%s %s transactions that the leader does not have, and there is no room for a fresh copy beside it: %s: make room, or give this data up with `pghactl reinit %s`",
					r.DataDir, has, r.preserveRefusal(), r.Member)}
			},
		},
	}
}

// PlanSpace decides whether the old data is preserved, removed or left in place.
func MakeSpace(r Space) SpacePlan {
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
		if r.HalfRewound || r.Unique == Yes {
			return "what is removed as an unfinished copy was a cluster's data before"
		}
		return ""
	}
	if r.Unique != No && !r.Operator && r.Setting == "" {
		return "the old data may be the only copy of something, and nobody gave it up"
	}
	for _, v := range r.Volumes {
		if v.Need > v.Free+v.Own+v.Old {
			return "the copy that the old data is removed for does not fit on " + v.Path
		}
	}
	return ""
}

// Consent records any permission to discard the data: an operator's reinitialize command, or one of the two settings
// (rows H-086 and H-087) in the situation that it applies to.
func (r *Space) Consent(v View, onDiverged, onRewindFailure bool) {
	_, r.Operator = v.command(CommandReinit)
	d := v.diverged()
	r.Setting = ""
	switch {
	case onDiverged && (d == DivergenceRewind || d == DivergenceClone || r.HalfRewound):
		r.Setting = "postgresql.remove_data_directory_on_diverged_timelines"
	case onRewindFailure && (v.Result(JobRewind).Err != "" || r.HalfRewound):
		r.Setting = "postgresql.remove_data_directory_on_rewind_failure"
	}
}

func freeNothing(Volume) int64   { return 0 }
func freeSurplus(v Volume) int64 { return v.Old + v.Superseded }
func freeCurrent(v Volume) int64 { return v.Own }
func freeInPlace(v Volume) int64 { return v.Old + v.Own }

// fits reports whether the clone fits on every volume once the space returned by more has been freed.
func (r *Space) fits(more func(Volume) int64) bool {
	return !slices.ContainsFunc(r.Volumes, func(v Volume) bool { return v.Need > v.Free+more(v) })
}

func (r *Space) remove(why string) SpacePlan {
	return SpacePlan{
		Reason: "no room for a fresh copy beside the old data (" + r.preserveRefusal() + "), and " + why,
		Fate:   DataRemoved, DropOld: !r.fits(freeCurrent),
	}
}

// preserveRefusal returns the reason why the old data cannot be kept next to the clone.
func (r *Space) preserveRefusal() string {
	if r.fits(freeSurplus) {
		return r.Stuck
	}
	return r.shortfall(freeSurplus)
}

// shortfall describes the first volume on which the clone does not fit.
func (r *Space) shortfall(more func(Volume) int64) string {
	for _, v := range r.Volumes {
		if free := v.Free + more(v); v.Need > free {
			return fmt.Sprintf("it needs %s on %s, which has %s for it", megabytes(v.Need), v.Path, megabytes(free))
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
