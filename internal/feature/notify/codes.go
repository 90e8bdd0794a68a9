package notify

import "github.com/pgha/pgha/internal/base/problem"

// NotificationFailed is the code of the problem that this package reports.
const NotificationFailed problem.Code = "notification_failed"

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: NotificationFailed, Severity: problem.Warning, Title: "could not send a notification",
		Explanation: "A target of `pgha.notify` is unreachable or rejects a message. The agent retries at least once a " +
			"minute. Other targets and failover are not affected.",
		Action: "Check the URL and the token, and run `pghactl notify --test`.",
	}}
}
