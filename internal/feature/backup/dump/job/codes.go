package job

import "github.com/pgha/pgha/internal/base/problem"

// Codes of the problems that this package reports.
const (
	DumpProgramMissing      problem.Code = "dump_program_missing"
	DumpDestinationUnusable problem.Code = "dump_destination_unusable"
	DumpRetentionFailed     problem.Code = "dump_retention_failed"
)

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: DumpProgramMissing, Severity: problem.Warning, Title: "pgha-dump is not installed",
		Explanation: "`pgha.backup.logical` is set, but this member lacks the program that makes dumps. They fail " +
			"while it is the leader.",
		Action: "Install `pgha-dump` next to `pgha-agent` or in its `PATH`. The problem clears within a minute.",
	}, {
		Code: DumpDestinationUnusable, Severity: problem.Warning, Title: "dumps cannot be stored",
		Explanation: "Every member that may become the leader writes, reads, lists and deletes an object at " +
			"`pgha.backup.logical.to` when its agent starts and when the setting changes. This member failed the " +
			"test, and repeats it at least once a minute.",
		Action: "Check the location, the credentials in the agent's environment, and their permissions.",
	}, {
		Code: DumpRetentionFailed, Severity: problem.Warning, Title: "old dumps were not removed",
		Explanation: "The last dump is complete, but older ones could not be deleted, so the destination keeps growing.",
		Action:      "Allow the agent to delete objects there. The problem clears after this member's next dump.",
	}}
}
