package reminder

import "github.com/pgha/pgha/internal/base/problem"

// BackupNeeded is the code of the problem that this package reports.
const BackupNeeded problem.Code = "backup_needed"

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: BackupNeeded, Severity: problem.Warning, Title: "no backup since a point-in-time recovery",
		Explanation: "The cluster was recovered to an earlier point and archives with a hand-written command. " +
			"pgBackRest restores its newest backup by default, which may belong to the discarded history. " +
			"PostgreSQL does not start from such a backup.",
		Action: "Take a full backup. With `pgha.backup`, pgha does that automatically.",
	}}
}
