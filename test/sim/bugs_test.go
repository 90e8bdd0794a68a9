package sim

import (
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// seededBug describes a seeded bug, the checks that may detect it, and a configuration in which few seeds suffice.
type seededBug struct {
	bug   Bug
	check []string
	// kinds, if set, replaces the kinds of faults that the seed selects.
	kinds []string
	tune  func(*Config)
	// from is the first seed to try. To save time, it is the seed that last detected the bug.
	from uint64
	// drawn uses the seed's configuration without changes.
	drawn bool
}

// leaseBugs returns bugs that mainly concern leases, fencing and leader changes.
func leaseBugs() []seededBug {
	return []seededBug{
		{bug: BugNoMargin, check: []string{TimeFence}},
		{
			bug: BugFencerIgnoresDeadline, check: []string{TimeFence, OneWriter, ExpiryRelease},
			kinds: []string{"kill agent", "freeze agent", "isolate"},
		},
		{
			bug: BugSentAtReceive, from: 159, check: []string{TimeFence},
			kinds: []string{"slow network", "slow network", "switchover"},
		},
		{
			bug: BugKeepAliveAlone, check: []string{TimeFence, OneWriter, ExpiryRelease},
			kinds: []string{"delete leader", "store leader"},
		},
		{bug: BugIgnoreTerm, check: []string{TimeFence}, kinds: []string{"store leader", "store leader"}},
		{
			bug: BugAdoptByValue, check: []string{TimeFence, ArmedFirst, OneWriter, ExpiryRelease},
			kinds: []string{"kill agent", "power off"},
		},
		{
			bug: BugAcquireOnDelete, check: []string{ExpiryRelease, OneWriter},
			kinds: []string{"delete leader", "isolate", "cut from store"},
		},
		{
			bug: BugReleaseAdoptable, from: 134, check: []string{ExpiryRelease, OneWriter},
			kinds: []string{"store down", "switchover", "cut from store"}, tune: lateResponses,
		},
		{bug: BugPromoteUnarmed, check: []string{ArmedFirst}, kinds: []string{"isolate", "power off", "kill everything"}},
		{
			bug: BugPromoteAfterDeadline, from: 152, check: []string{TimeFence, ArmedFirst, OneWriter, ExpiryRelease},
			kinds: []string{"kill postmaster, freeze fencer", "freeze agent"}, tune: func(c *Config) {
				c.KeepFencer, c.TTL, c.PrePromote, c.FaultEvery, c.UseRewind = true, 3*time.Second, 20*time.Second,
					1500*time.Millisecond, true
			},
		},
		{bug: BugDisarmBeforeDown, check: []string{ArmedFirst}, kinds: []string{"cut from store", "store down"}},
		{
			bug: BugReleaseRunning, check: []string{ExpiryRelease, OneWriter},
			kinds: []string{"stop agent", "stop agent", "slow disk"},
		},
		{bug: BugDownAtExit, check: []string{DownIsDown}, kinds: []string{"kill postmaster"}},
		{
			bug: BugHandOverEarly, check: []string{ExpiryRelease, NoCommitLost, OneWriter},
			kinds: []string{"switchover", "switchover"},
		},
		{
			bug: BugUnknownIsFailure, check: []string{ExpiryRelease, OneWriter, OneHistory, NoCommitLost},
			kinds: []string{"switchover, lose responses"},
			tune:  func(c *Config) { c.TTL = 30 * time.Second },
		},
		{
			bug: BugReadOutcome, from: 242, check: []string{ExpiryRelease, OneWriter, OneHistory, NoCommitLost},
			kinds: []string{"switchover", "restart"}, tune: lateResponses,
		},
		{
			bug: BugSameTimelineNumber, from: 77, check: []string{OneHistory},
			kinds: []string{"isolate", "power off", "kill everything"},
		},
		{bug: BugCloneOnGuess, check: []string{NoGuess}, kinds: []string{"power off", "kill postmaster", "isolate"}},
		{
			bug: BugIgnoreOthers, check: []string{LagBound, NoCommitLost},
			kinds: []string{"isolate", "block replication", "power off"},
		},
		{
			bug: BugEarlyHealth, from: 59, check: []string{OneHealthy},
			kinds: []string{"hang loop", "hang loop", "isolate"}, tune: func(c *Config) {
				c.Drift, c.TTL, c.Tags = 256, 15*time.Second, nil
			},
		},
	}
}

// recoveryBugs returns bugs that mainly concern restarts, rejoining, standby clusters and slots.
func recoveryBugs() []seededBug {
	return []seededBug{
		{
			bug: BugIgnorePending, check: []string{PendingAwaited},
			kinds: []string{"freeze node", "freeze node", "cut from store"}, tune: func(c *Config) {
				c.TTL = 5 * time.Second
			},
		},
		{
			bug: BugLingeringStream, from: 246, check: []string{NoUncheckedWAL},
			kinds: []string{"freeze node", "freeze node", "isolate", "kill everything"}, tune: func(c *Config) {
				c.TTL, c.PromoteMax, c.Prompt = 5*time.Second, 10*time.Second, true
			},
		},
		{bug: BugReleaseEarly, check: []string{NoCommitLost}, kinds: []string{"stop agent"}},
		{
			bug: BugServesUncheckedWAL, from: 50, check: []string{NoUncheckedWAL},
			kinds: []string{"freeze node", "freeze node", "isolate", "kill everything"}, tune: func(c *Config) {
				c.TTL = 5 * time.Second
			},
		},
		{bug: BugNeverStart, check: []string{Liveness}, kinds: []string{"kill postmaster"}},
		{
			bug: BugShortLeaseKeepsDeadline, check: []string{TimeFence, ExpiryRelease, OneWriter},
			kinds: []string{"change ttl", "kill agent", "isolate"},
		},
		{
			bug: BugStaleEpoch, from: 5700, check: []string{Liveness},
			kinds: []string{"freeze fencer", "freeze fencer", "isolate", "cut from store"}, tune: func(c *Config) {
				c.TTL, c.FaultEvery, c.KeepFencer = 3*time.Second, 2*time.Second, true
			},
		},
		{
			bug: BugStaleSource, from: 33, check: []string{NoGuess},
			kinds: []string{"reinit", "reinit", "reinit", "isolate"}, tune: func(c *Config) {
				c.TTL, c.FaultEvery, c.WatchLag = 3*time.Second, 2*time.Second, 40*time.Second
			},
		},
		{
			bug: BugShortVacancy, from: 31, check: []string{ExpiryRelease, OneWriter},
			kinds: []string{
				"delete leader", "delete leader", "change ttl", "change ttl", "cut from store",
				"cut from store", "kill agent",
			}, tune: func(c *Config) {
				c.TTL, c.FaultEvery = 20*time.Second, 2*time.Second
			},
		},
		{
			bug: BugFreshWithoutTerm, check: []string{TimeFence},
			kinds: []string{"store leader", "store leader", "power off"},
		},
		{bug: BugBootstrapUnknown, check: []string{Liveness}, tune: func(c *Config) { c.Loss, c.Early = 0.1, true }},
		{
			bug: BugKeepClaim, from: 337, check: []string{Liveness},
			kinds: []string{"hang loop", "cut from store", "slow network"}, tune: func(c *Config) {
				c.Early, c.SlowAgent, c.FaultEvery, c.TTL = true, 0.5, time.Second, 3*time.Second
			},
		},
		{
			bug: BugStaleServer, from: 0, check: []string{DownIsDown, ExpiryRelease, OneWriter, NoCommitLost},
			kinds: []string{"kill postmaster, freeze fencer"}, tune: func(c *Config) {
				c.TTL, c.FaultEvery, c.StartFails, c.KeepFencer = 15*time.Second, 8*time.Second, 0, true
			},
		},
		{
			bug: BugNewerUnreadable, check: []string{OneLeaderEpoch, OneHistory},
			kinds: []string{"kill agent", "power off"}, tune: func(c *Config) { c.Versions = true },
		},
		{bug: BugPreviousName, check: []string{Liveness}, kinds: []string{"rename"}},
		{bug: BugOldKey, check: []string{
			LagBound, NoCommitLost, OneHistory, ExpiryRelease, OneWriter, NoGuess,
			Liveness,
		}, kinds: []string{"switchover", "restore store"}},
		{bug: BugPromoteStandby, check: []string{NoStandbyWrites}, tune: func(c *Config) { c.Standby = true }},
		{bug: BugUncheckedDemotion, from: 24, check: []string{NoCommitLost}, tune: func(c *Config) {
			c.Sites, c.ReplicationLag = true, 3*time.Second
		}},
		{
			bug: BugSlotRecreated, from: 33, check: []string{SlotSkipsNothing},
			kinds: []string{"reinit", "power off", "block replication"}, tune: withSlots,
		},
		{bug: BugSlotAhead, check: []string{SlotSkipsNothing}, kinds: []string{"switchover"}, tune: withSlots},
		{
			bug: BugDuplicateTimelines, from: 315, check: []string{OneHistory},
			kinds: []string{"isolate", "power off", "kill everything"},
		},
	}
}

func withSlots(c *Config) { c.Features, c.KeepSlots = true, time.Minute }

// lateResponses configures a network in which many messages arrive after the caller's timeout.
func lateResponses(c *Config) {
	c.Jitter, c.Loss, c.Early, c.FaultTime, c.FaultEvery = 0.3, 0, true, 200*time.Second, 6*time.Second
	c.Tags, c.ReplicationLag, c.StartFails, c.SlowAgent = nil, time.Millisecond, 0, 0
}

func (c seededBug) config(seed uint64) Config {
	cfg := Random(seed)
	cfg.Bug, cfg.Instant = c.bug, true
	if c.drawn {
		return cfg
	}
	cfg.FaultEvery, cfg.FaultTime = 4*time.Second, 90*time.Second
	cfg.Sync.Mode, cfg.Failsafe = election.SyncOff, false
	if c.kinds != nil {
		cfg.Kinds = nil
	}
	for _, k := range c.kinds {
		cfg.Kinds = append(cfg.Kinds, weighted{k, 1})
	}
	cfg.Unhealed = !slices.Contains(c.check, Liveness)
	if c.tune != nil {
		c.tune(&cfg)
	}
	return cfg
}

// Each bug runs with successive seeds until one of its expected checks fails.
func TestSeededBugs_AreDetected(t *testing.T) {
	t.Parallel()
	const limit = 300
	for _, c := range slices.Concat(leaseBugs(), recoveryBugs(), syncBugs(), restoreBugs(), upgradeBugs(), documentBugs()) {
		t.Run(string(c.bug), func(t *testing.T) {
			t.Parallel()
			other := map[string]int{}
			for seed := c.from; seed < c.from+limit; seed++ {
				r := RunConfig(seed, c.config(seed), false)
				if r.Violation == nil {
					continue
				}
				if slices.Contains(c.check, r.Violation.Check) {
					t.Logf("seed %d: %s", seed, r.Violation)
					sound := c.config(seed)
					sound.Bug = NoBug
					if r := RunConfig(seed, sound, false); r.Violation != nil {
						t.Errorf("without the bug:\n%s", RunConfig(seed, sound, true).Report(traceLines))
					}
					return
				}
				other[r.Violation.Check]++
			}
			t.Errorf("not detected by %v in %d seeds; other violations: %v", c.check, limit, other)
		})
	}
}

// detectWithScript runs a script with successive seeds until it detects the bug, which depends on the schedule. Without
// the bug, none of these seeds may violate an invariant.
func detectWithScript(t *testing.T, bug Bug, script func(*testing.T, uint64, Bug) *World) {
	t.Helper()
	const limit = 100
	for seed := range uint64(limit) {
		if w := script(t, seed, NoBug); w.violation != nil {
			t.Fatalf("seed %d without the bug: %s\n%s", seed, w.violation, lastLines(w.trace, traceLines))
		}
		if w := script(t, seed, bug); w.violation != nil {
			t.Logf("seed %d: %s", seed, w.violation)
			return
		}
	}
	t.Errorf("%q was not detected in %d seeds", bug, limit)
}
