package problem

// Codes of logical dumps.
const (
	DumpProgramMissing      Code = "dump_program_missing"
	DumpDestinationUnusable Code = "dump_destination_unusable"
	DumpRetentionFailed     Code = "dump_retention_failed"
)

func dumpCatalog() Catalog {
	return Catalog{
		{
			Code: DumpProgramMissing, Severity: Warning, Title: "pgha-dump is not installed",
			Explanation: "`pgha.backup.logical` is set, but this member lacks the program that makes dumps. They fail " +
				"while it is the leader.",
			Action: "Install `pgha-dump` next to `pgha-agent` or in its `PATH`. The problem clears within a minute.",
		},
		{
			Code: DumpDestinationUnusable, Severity: Warning, Title: "dumps cannot be stored",
			Explanation: "Every member that may become the leader writes, reads, lists and deletes an object at " +
				"`pgha.backup.logical.to` when its agent starts and when the setting changes. This member failed the " +
				"test, and repeats it at least once a minute.",
			Action: "Check the location, the credentials in the agent's environment, and their permissions.",
		},
		{
			Code: DumpRetentionFailed, Severity: Warning, Title: "old dumps were not removed",
			Explanation: "The last dump is complete, but older ones could not be deleted, so the destination keeps growing.",
			Action:      "Allow the agent to delete objects there. The problem clears after this member's next dump.",
		},
	}
}
