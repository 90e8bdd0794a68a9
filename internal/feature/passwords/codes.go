package passwords

import "github.com/pgha/pgha/internal/base/problem"

// Codes of the problems that this package reports.
const (
	PasswordUnavailable problem.Code = "password_unavailable"
	PasswordNotApplied  problem.Code = "password_not_applied"
)

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: PasswordUnavailable, Severity: problem.Warning, Title: "member does not have a current password",
		Explanation: "A password was generated or rotated on another member, and this one could not fetch it. Members " +
			"share passwords only if `pgha.tls` is required. The password in PostgreSQL is left unchanged.",
		Action: "Start the member that has the password, or set a new one with `pghactl rotate-password`.",
	}, {
		Code: PasswordNotApplied, Severity: problem.Warning, Title: "could not save or use a password",
		Explanation: "The agent could not write the credential files or the Kubernetes Secret, or could not reload its " +
			"configuration with a rotated password. It retries.",
		Action: "Fix the cause that the problem names, such as a full disk or an invalid configuration file.",
	}}
}
