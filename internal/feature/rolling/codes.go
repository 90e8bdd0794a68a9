package rolling

import "github.com/pgha/pgha/internal/base/problem"

// Codes of the problems that this package reports.
const (
	AutoRestartBlocked problem.Code = "auto_restart_blocked"
	AutoRestartFailed  problem.Code = "auto_restart_failed"
)

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: AutoRestartBlocked, Severity: problem.Warning, Title: "the automatic restart is waiting",
		Explanation: "`pgha.auto_restart` is on and a restart is pending, but the cluster is paused or not healthy " +
			"enough to stop a member. The changed parameters are not in effect on all members.",
		Action: "Fix the cause that the summary names. The restart then continues automatically.",
	}, {
		Code: AutoRestartFailed, Severity: problem.Warning, Title: "the automatic restart has stopped",
		Explanation: "A step of the rolling restart failed, so the leader restarts no further member. It tries again " +
			"when the cluster configuration changes.",
		Action: "Correct the setting, or fix the cause and run `pghactl restart --rolling --pending`.",
	}}
}
