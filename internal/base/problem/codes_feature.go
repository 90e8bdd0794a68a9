package problem

// Codes of tasks, services and operations.
const (
	ServiceFailed   Code = "service_failed"
	FeaturePanicked Code = "feature_panicked"
	FeatureStuck    Code = "feature_stuck"
)

func featureCatalog() Catalog {
	return Catalog{
		{
			Code: ServiceFailed, Severity: Warning, Title: "background service failed",
			Explanation: "A long-running service of the agent, such as the one that labels Kubernetes pods, ended " +
				"unexpectedly. The agent restarts it after a delay of up to 30 seconds. Failover is not affected.",
			Action: "Fix the cause that the summary names. The problem clears once the service has run for 30 seconds.",
		},
		{
			Code: FeaturePanicked, Severity: Warning, Title: "task, service or operation panicked",
			Explanation: "This is a bug in pgha. The agent recovered, and PostgreSQL and failover are not affected. " +
				"Tasks and services are retried; an operation is recorded as failed.",
			Action: "Report the bug with the stack trace from the agent's log. The problem clears after the next run " +
				"without a panic.",
		},
		{
			Code: FeatureStuck, Severity: Warning, Title: "task, service or operation does not stop",
			Explanation: "It is still running 10 seconds after it timed out or was canceled, and it is not started " +
				"again until it returns. Failover is not affected.",
			Action: "Check for a hung disk or network mount. If there is none, restart the agent and report the bug.",
		},
	}
}
