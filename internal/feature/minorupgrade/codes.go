package minorupgrade

import "github.com/pgha/pgha/internal/base/problem"

// PendingUpgrade is the code of the problem that this package reports.
const PendingUpgrade problem.Code = "pending_upgrade"

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: PendingUpgrade, Severity: problem.Info, Title: "a minor upgrade of PostgreSQL is pending",
		Explanation: "A newer minor version of PostgreSQL is installed, but the server still runs the old one.",
		Action:      "Install it on all members, then run `pghactl restart --rolling --upgraded`.",
	}}
}
