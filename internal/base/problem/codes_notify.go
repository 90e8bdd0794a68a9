package problem

// NotificationFailed is the code of a message that a target of pgha.notify did not accept.
const NotificationFailed Code = "notification_failed"

func notifyCatalog() Catalog {
	return Catalog{{
		Code: NotificationFailed, Severity: Warning, Title: "could not send a notification",
		Explanation: "A target of `pgha.notify` is unreachable or rejects a message. The agent retries at least once a " +
			"minute. Other targets and failover are not affected.",
		Action: "Check the URL and the token, and run `pghactl notify --test`.",
	}}
}
