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
		{ // a read that times out, or any write of a standby, would restart the observer's timers despite the bug
			bug: BugOutageIsSilence, check: []string{OutageNotSilence}, kinds: []string{"freeze node, store down"},
			tune: on(func(c *Config) {
				c.StoreRefuses, c.Members, c.Tags, c.WatchLag, c.Loss = true, 3, nil, 0, 0
				c.FaultEvery, c.FaultTime = 10*time.Second, 40*time.Second
				c.CommitEvery, c.WalTimeout = 5*time.Second, time.Minute
			}),
		},
		{
			bug: BugConflictIsFailure, check: []string{StoreContract}, kinds: []string{"switchover"},
			tune: on(func(c *Config) { c.Repeats = 0.2 }),
		},
		{bug: BugCachedRead, check: []string{StoreContract}, kinds: []string{"delete leader"}, tune: on(nil)},
		{bug: BugBlindRetry, check: []string{StoreContract}, kinds: []string{"switchover"}, tune: on(nil)},
		{bug: BugMissedRestore, check: []string{StoreContract}, kinds: []string{"restore store"}, tune: on(nil)},
		{
			bug: BugDurableRenewal, from: 9, check: []string{TimeFence, OneWriter, ExpiryRelease}, kinds: []string{"lose renewal"},
			tune: on(func(c *Config) { c.TTL = 10 * time.Second }),
		},
		{
			bug: BugTrustWebhook, check: []string{StoreContract, TimeFence}, kinds: []string{"switchover"},
			tune: on(func(c *Config) { c.Webhook = 0.1 }),
		},
	}
}
