package election

import "slices"

// This section is the retention of physical backups that applies until the user sets one. A retention that the user
// sets is applied by the backup tool, to all backups.

// StoredBackup is a physical backup in a repository.
type StoredBackup struct {
	Name string
	// Full is false for a backup that builds on the last full one before it.
	Full bool
	// Own is true if pgha took the backup, and nobody has marked it as permanent.
	Own bool
	// Old is true if the backup ended before the retention period began.
	Old bool
}

const (
	ruleExpireBackups    RuleID = "backup.expire"
	ruleExpireBackupsDoc        = "No retention is set, and a later full backup of pgha is older than 7 days. A full " +
		"backup is removed with those that build on it, if pgha took them all. WAL is removed only while the " +
		"repository has no backup that pgha did not take."
)

// BackupExpiry is what the default retention removes from a repository.
type BackupExpiry struct {
	// Removal.Paths holds the names of backups, oldest first.
	Removal
	// WAL is true if the WAL before the oldest remaining backup is removed too.
	WAL bool
}

// BackupsToExpire applies the default retention to all, which is sorted oldest first. It keeps the newest old full
// backup of pgha, because a restore to the beginning of the period starts there.
func BackupsToExpire(all []StoredBackup) (e BackupExpiry) {
	anchor := -1
	for i, b := range all {
		if b.Full && b.Own && b.Old {
			anchor = i
		}
	}
	if anchor < 0 {
		return e
	}
	e.Rule, e.Reason = ruleExpireBackups, "a later full backup covers the retention period"
	foreign := func(b StoredBackup) bool { return !b.Own }
	e.WAL = !slices.ContainsFunc(all, foreign)
	end := anchor
	for start := anchor - 1; start >= 0; start-- {
		if !all[start].Full {
			continue
		}
		if set := all[start:end]; !slices.ContainsFunc(set, foreign) {
			for _, b := range slices.Backward(set) {
				e.Paths = append(e.Paths, b.Name)
			}
		}
		end = start
	}
	slices.Reverse(e.Paths)
	return e
}

// BackupExpiryViolation independently checks an expiry, and returns "" if it is safe.
func BackupExpiryViolation(all []StoredBackup, e BackupExpiry) string {
	covered := false // a later backup that remains reaches the beginning of the period
	needed := ""     // a later backup that remains, and builds on this one
	for _, b := range slices.Backward(all) {
		removed := slices.Contains(e.Paths, b.Name)
		switch {
		case !b.Own && (removed || e.WAL):
			return "pgha did not take backup " + b.Name
		case removed && !covered:
			return "the retention period needs backup " + b.Name
		case removed && needed != "":
			return "backup " + needed + " builds on " + b.Name
		case b.Full:
			covered, needed = covered || b.Old && !removed, ""
		case !removed:
			needed = b.Name
		}
	}
	if e.WAL && !covered {
		return "the retention period needs all WAL"
	}
	return ""
}
