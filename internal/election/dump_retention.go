package election

import "slices"

// StoredDump is a logical dump at its destination.
type StoredDump struct {
	// Name begins with the start time, so names sort by age.
	Name string
	// Own is true if this cluster wrote the dump.
	Own bool
	// Finished is true if the dump has a manifest, and Intact if its files also match that manifest.
	Finished, Intact bool
}

const (
	ruleExpireDumps    RuleID = "dump.expire"
	ruleExpireDumpsDoc        = "A new logical dump is complete. It is kept with the newest intact dumps, up to " +
		"`pgha.backup.logical.keep` in all. Older dumps and earlier interrupted ones are removed. The dumps of other " +
		"clusters are never removed."
)

// DumpsToExpire selects the dumps to remove after the dump named fresh was written. all is sorted by name, and Paths
// holds names.
//
// Nothing expires unless fresh is intact. fresh is retained even if a wrong clock made it the oldest. The dumps of
// other clusters never expire: after a disaster, a new and empty cluster must not displace the dumps of the lost one.
func DumpsToExpire(all []StoredDump, fresh string, keep int) Removal {
	if !slices.ContainsFunc(all, func(d StoredDump) bool { return d.Name == fresh && d.Intact }) {
		return Removal{}
	}
	removal := Removal{Rule: ruleExpireDumps, Reason: "newer dumps are complete"}
	kept := 1
	for _, d := range slices.Backward(all) {
		switch {
		case d.Name == fresh || !d.Own:
		case !d.Finished:
			if d.Name < fresh { // a later one may be running on a new leader
				removal.Paths = append(removal.Paths, d.Name)
			}
		case kept >= keep:
			removal.Paths = append(removal.Paths, d.Name)
		case d.Intact:
			kept++
		}
	}
	return removal
}

// ExpiryViolation independently checks a removal of dumps, and returns "" if it is safe.
func ExpiryViolation(all []StoredDump, fresh string, keep int, names []string) string {
	intact, remaining := 0, 0
	for _, d := range all {
		removed := slices.Contains(names, d.Name)
		mayBeRunning := !d.Finished && d.Name > fresh
		switch {
		case removed && !d.Own:
			return d.Name + " belongs to another cluster"
		case removed && (d.Name == fresh || mayBeRunning):
			return d.Name + " is the new dump or may still be running"
		case d.Own && d.Intact:
			intact++
			if !removed {
				remaining++
			}
		}
	}
	if remaining < min(intact, max(keep, 1)) {
		return "too few intact dumps would remain"
	}
	return ""
}
