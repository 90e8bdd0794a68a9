package diskspace

import "github.com/pgha/pgha/internal/base/problem"

// PrimaryDiskLow is the code of the problem that this package reports.
const PrimaryDiskLow problem.Code = "primary_disk_low"

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: PrimaryDiskLow, Severity: problem.Critical, Title: "the primary is about to run out of disk space",
		Explanation: "Its data or WAL volume has less than 5% free (at least 64 MiB, at most 10 GiB), and it cannot " +
			"hand over to a standby with clearly more. PostgreSQL shuts down when the volume is full.",
		Action: "Enlarge the volume or free space. Never delete files in `pg_wal`.",
	}}
}
