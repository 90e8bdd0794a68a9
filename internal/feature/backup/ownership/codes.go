package ownership

import "github.com/pgha/pgha/internal/base/problem"

// ArchivingWithheld is the code of the problem that this package reports.
const ArchivingWithheld problem.Code = "archiving_withheld"

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: ArchivingWithheld, Severity: problem.Warning, Title: "archiving is suspended to protect another cluster",
		Explanation: "The cluster was restored or copied from another one, or another cluster took the newest " +
			"backup in its repository. Two clusters in one repository corrupt each other's restores, so pgha " +
			"empties `archive_command` and takes no backups. WAL accumulates until `pgha.backup.drop_wal_below` " +
			"is reached. With a hand-written command, there is no such limit by default.",
		Action: "Give a copy its own stanza or prefix, or turn archiving off. If this cluster replaces the other " +
			"one, run `pghactl backup adopt`.",
	}}
}
