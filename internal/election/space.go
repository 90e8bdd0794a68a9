package election

import (
	"fmt"
	"slices"
)

// Where a fresh copy of the data needs space that the old data takes, somebody must decide what goes.
// That is decided here: the rules of this file are asked by the clone job, with sizes in hand, right
// before it touches anything.

// Volume is a file system that the fresh copy needs space on. Sizes are in bytes.
type Volume struct {
	Path string // a directory on it, for people
	Free int64
	Need int64 // what the copy will take; zero: nothing, or not known
	Own  int64 // what the present data takes
	// Old is what is surplus of earlier retired data, and Superseded what becomes so in addition
	// when the present data is moved aside, too.
	Old, Superseded int64
}

// Space is what is known when a fresh copy is about to replace the data.
type Space struct {
	Member  string
	DataDir string
	Volumes []Volume
	// Stuck says why the data cannot be moved aside; empty: it can.
	Stuck string
	// Unique says whether the data holds transactions that the leader does not have. No is a proof; an
	// empty directory and an unfinished copy of our own hold none.
	Unique Tristate
	// HalfRewound: a rewind began in the directory and did not finish.
	HalfRewound bool
	// Operator: a person asked for the fresh copy.
	Operator bool
	// Setting is the name of the setting that allows to remove the data in this case, if one is on.
	Setting string
	// Unfinished: all that is there is what a copy, an initdb or a removal of pgha's own left half done.
	Unfinished bool
}

// DataFate is what becomes of the old data.
type DataFate uint8

// The fates. The zero value touches nothing.
const (
	DataStays DataFate = iota
	DataIsRetired
	DataRemoved
)

// SpacePlan says how to make space for a fresh copy.
type SpacePlan struct {
	Rule   RuleID
	Reason string
	Fate   DataFate
	// DropOld: the surplus of earlier retired data is removed, too, before the copy is made.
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
			when: func(r *Space) bool { return r.Stuck == "" && r.fits(nothing) },
			then: func(*Space) SpacePlan {
				return SpacePlan{Reason: "there is space for the copy beside the old data", Fate: DataIsRetired}
			},
		},
		{
			id:   "space.prune",
			doc:  "The old data is moved aside, and what is surplus of earlier retired data is removed: then the fresh copy fits.",
			when: func(r *Space) bool { return r.Stuck == "" && r.fits(earlier) },
			then: func(*Space) SpacePlan {
				return SpacePlan{Reason: "earlier retired data makes space for the copy", Fate: DataIsRetired, DropOld: true}
			},
		},
		{
			id:   "space.too_small",
			doc:  "Nothing is touched: the fresh copy would not even fit in the place of the old data.",
			when: func(r *Space) bool { return !r.fits(inPlace) },
			then: func(r *Space) SpacePlan {
				return SpacePlan{Reason: "a fresh copy does not fit, not even in the place of the old data: " + r.lacking(inPlace) + ": enlarge the volume or free space on it"}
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
					r.DataDir, has, r.obstacle(), r.Member)}
			},
		},
	}
}

// MakeSpace decides what becomes of the old data.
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

// RemovalViolation is the second opinion on a removal, in words of its own; empty: it may go ahead.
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

// Consent notes who gave the data up, if somebody did: an operator who asked for a fresh copy, or one of
// the two settings (rows H-086 and H-087), in the case that it is about.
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

func nothing(Volume) int64   { return 0 }
func earlier(v Volume) int64 { return v.Old + v.Superseded }
func own(v Volume) int64     { return v.Own }
func inPlace(v Volume) int64 { return v.Old + v.Own }

// fits says whether the copy has space everywhere once that much more is free.
func (r *Space) fits(more func(Volume) int64) bool {
	return !slices.ContainsFunc(r.Volumes, func(v Volume) bool { return v.Need > v.Free+more(v) })
}

func (r *Space) remove(why string) SpacePlan {
	return SpacePlan{
		Reason: "no room for a fresh copy beside the old data (" + r.obstacle() + "), and " + why,
		Fate:   DataRemoved, DropOld: !r.fits(own),
	}
}

// obstacle says why the old data cannot stay beside the copy.
func (r *Space) obstacle() string {
	if r.fits(earlier) {
		return r.Stuck
	}
	return r.lacking(earlier)
}

// lacking names the first volume on which the copy does not fit.
func (r *Space) lacking(more func(Volume) int64) string {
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
