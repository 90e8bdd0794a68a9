package problem

// Codes of tasks, services and operations.
const (
	TaskFailed Code = "task_failed"
)

func featureCatalog() Catalog {
	return Catalog{
		{
			Code: TaskFailed, Severity: Warning, Title: "A background task failed",
			Explanation: "A periodic task of the agent keeps failing. The agent retries it. Failover is not affected.",
			Action:      "Fix the cause that the summary names. The agent's log has the details.",
		},
	}
}
