package declaration

import "github.com/pgha/pgha/internal/base/problem"

// DeclaredObjectsNotApplied is the code of the problem that this package reports.
const DeclaredObjectsNotApplied problem.Code = "declared_objects_not_applied"

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: DeclaredObjectsNotApplied, Severity: problem.Warning,
		Title: "declared roles and databases were not applied",
		Explanation: "The declaration in `pgha.declaration` refers to something that does not exist, drops something " +
			"that is in use, or a statement or a request for a password failed. The leader retries at least every five minutes.",
		Action: "If the problem names a mistake in the declaration, correct it on all members and run `pghactl reload`. " +
			"`pghactl apply --dry-run` lists all mistakes.",
	}}
}
