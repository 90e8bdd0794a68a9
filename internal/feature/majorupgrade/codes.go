package majorupgrade

import "github.com/pgha/pgha/internal/base/problem"

// The codes of the problems that this package reports.
const (
	UpgradeBlocked        problem.Code = "upgrade_blocked"
	ReusedFilesUnverified problem.Code = "reused_files_unverified"
	ReusedFilesDiffer     problem.Code = "reused_files_differ"
)

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: UpgradeBlocked, Severity: problem.Warning, Title: "declared major version is not in effect",
		Explanation: "`pgha.postgres_version` differs from the version that the cluster runs. A failed check is " +
			"repeated automatically. An attempt that has stopped the primary is not, and neither is a downgrade.",
		Action: "Fix the cause that `pghactl upgrade --to VERSION --check` reports, or correct the setting. After " +
			"a failed attempt or a revert, run `pghactl upgrade --to VERSION`.",
	}, {
		Code: ReusedFilesUnverified, Severity: problem.Info, Title: "reused files are not verified yet",
		Explanation: "The member kept its relation files in a major upgrade, and is comparing them with another " +
			"member's. It serves reads and can become the leader meanwhile. If the comparison cannot run, the severity is warning.",
		Action: "Wait, or fix the reported cause. `pghactl reinit` replaces the files with a clone.",
	}, {
		Code: ReusedFilesDiffer, Severity: problem.Critical, Title: "reused files failed verification",
		Explanation: "A page that the member kept in a major upgrade differs from another member's, so one of the two " +
			"is damaged. A standby that differs from the upgraded member and from a third one stops, preserves its data " +
			"directory and is cloned, if a verified standby remains. Otherwise it keeps running.",
		Action: "If the problem remains, check the disks of both members and run `pg_amcheck` on them. Run " +
			"`pghactl reinit` on the damaged one, after `pghactl failover --candidate` if it is the leader.",
	}}
}
