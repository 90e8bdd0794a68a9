package sim

import "time"

// documentBugs returns one bug for each hazard of the document store.
func documentBugs() []seededBug {
	on := func(more func(*Config)) func(*Config) {
		return func(c *Config) {
			c.Document, c.TTL, c.Versions = true, 5*time.Second, false
			if more != nil {
				more(c)
			}
		}
	}
	return []seededBug{
		{bug: BugSteppedClock, check: []string{TimeFence}, kinds: []string{"isolate"}, tune: on(nil)},
		{bug: BugOutageIsSilence, from: 24, check: []string{OutageNotSilence}, kinds: []string{"store down"}, tune: on(nil)},
		{
			bug: BugConflictIsFailure, check: []string{StoreContract}, kinds: []string{"switchover"},
			tune: on(func(c *Config) { c.Repeats = 0.2 }),
		},
		{bug: BugCachedRead, check: []string{StoreContract}, kinds: []string{"delete leader"}, tune: on(nil)},
		{bug: BugBlindRetry, check: []string{StoreContract}, kinds: []string{"switchover"}, tune: on(nil)},
		{bug: BugMissedRestore, check: []string{StoreContract}, kinds: []string{"restore store"}, tune: on(nil)},
		{
			bug: BugTrustWebhook, from: 61, check: []string{TimeFence}, kinds: []string{"switchover"},
			tune: on(func(c *Config) { c.Webhook = 0.1 }),
		},
	}
}
