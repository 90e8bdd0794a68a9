package backlog

import "github.com/pgha/pgha/internal/base/problem"

// WALDropped is the code of the problem that this package reports.
const WALDropped problem.Code = "wal_dropped"

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: WALDropped, Severity: problem.Critical, Title: "unarchived WAL was dropped",
		Explanation: "Archiving was stalled until the WAL volume was nearly full, so the oldest unarchived segments " +
			"were dropped to keep PostgreSQL running. No commit is lost, but recovery from an existing backup stops " +
			"at the gap.",
		Action: "Fix archiving. With `pgha.backup`, a full backup then starts automatically; otherwise take one " +
			"from the primary. The problem clears when that backup has finished.",
	}}
}
