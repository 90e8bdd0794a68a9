package damage

import "github.com/pgha/pgha/internal/base/problem"

// HandoverBlocked is the code of the problem that this package reports.
const HandoverBlocked problem.Code = "damage_handover_blocked"

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: HandoverBlocked, Severity: problem.Warning, Title: "the damaged primary cannot hand over",
		Explanation: "A primary with damaged pages hands over once, to a standby that passes a page check, and never " +
			"in maintenance mode. The summary names what prevents that.",
		Action: "Remove the obstacle, or run `pghactl check-pages` and `pghactl switchover`. If every member is " +
			"damaged, see [Data is damaged](../how-to/disaster-recovery.md#data-is-damaged).",
	}}
}
