package restore

import "github.com/pgha/pgha/internal/base/problem"

// RestoreRefused is the code of the problem that this package reports.
const RestoreRefused problem.Code = "restore_refused"

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: RestoreRefused, Severity: problem.Warning, Title: "declared restore was refused",
		Explanation: "The restore in `pgha.restore` could not be started, and no data was changed. Its ID counts as " +
			"used, so that it cannot take effect unexpectedly later.",
		Action: "Correct `pgha.restore` and give it a new `id`, or remove it.",
	}}
}
