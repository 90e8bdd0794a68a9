package sim

import (
	"time"

	"github.com/pgha/pgha/internal/election"
)

// quorum returns an option that configures a synchronous cluster.
func quorum(mode election.SyncMode, nodes, members int) func(*Config) {
	return func(c *Config) {
		c.Sync = election.SyncPolicy{Mode: mode, Nodes: nodes, FailoverTimeout: 300 * time.Millisecond}
		c.Members, c.TTL, c.FaultEvery, c.Tags, c.Failsafe = members, 15*time.Second, 3*time.Second, nil, false
		c.ReplicationLag, c.WalTimeout, c.UseRewind = 20*time.Millisecond, 5*time.Second, true
	}
}

// often makes faults short and frequent.
func often(c *Config) { c.FaultEvery, c.TTL = time.Second, 5*time.Second }

// then combines options.
func then(fns ...func(*Config)) func(*Config) {
	return func(c *Config) {
		for _, fn := range fns {
			fn(c)
		}
	}
}

func syncBugs() []seededBug {
	lost := []string{NoCommitLost, NoAckAboveCut, FrozenCounted, VoteFaithful, QuorumCross, WinnerHasVotes}
	cuts := []string{"cut pair", "isolate from members", "cut from store", "power off"}
	failsafe := func(c *Config) {
		quorum(election.SyncOff, 1, 3)(c)
		c.Failsafe, c.TTL = true, 10*time.Second
	}
	return []seededBug{
		{
			bug: BugForgetFreeze, check: lost,
			kinds: []string{"cut pair", "isolate from members", "kill voter", "kill voter", "kill voter"},
			tune:  then(quorum(election.SyncQuorum, 1, 4), often),
		},
		{
			bug: BugVoteReceiveLSN, from: 19, check: lost, kinds: append([]string{"restart", "kill postmaster"}, cuts...),
			tune: quorum(election.SyncQuorum, 1, 3),
		},
		{
			bug: BugKeepDataID, from: 11, check: lost,
			kinds: []string{"restore backup", "restore backup", "cut pair", "power off"},
			tune:  quorum(election.SyncQuorum, 1, 4),
		},
		{
			bug: BugThawUnknown, from: 725, check: lost,
			kinds: []string{"cut pair", "cut from store one way", "cut pair", "isolate from members"},
			tune:  then(quorum(election.SyncQuorum, 1, 3), func(c *Config) { c.Jitter = 0.2 }),
		},
		{
			bug: BugShowMeansApplied, check: lost,
			kinds: append([]string{"kill postmaster", "block replication"}, cuts...),
			tune:  quorum(election.SyncQuorum, 1, 4),
		},
		{bug: BugPromoteAlone, from: 28, check: lost, kinds: cuts, tune: quorum(election.SyncQuorum, 1, 3)},
		{ // the standby returns while the setting is being cleared
			bug: BugOverlappingSet, check: lost, kinds: []string{"block replication"},
			tune: then(quorum(election.SyncOn, 1, 2), func(c *Config) {
				c.FaultEvery, c.LoopWait, c.SlowAgent, c.WatchLag = 1500*time.Millisecond, time.Second, 0.3, 0
				c.TTL, c.SyncWriteTime, c.Sync.Strict = 5*time.Second, 2*time.Second, false
			}),
		},
		{
			bug: BugSyncUnknown, from: 257, check: lost,
			kinds: []string{"block replication", "cut from store one way", "change mode", "kill postmaster"},
			tune: then(quorum(election.SyncQuorum, 1, 3), func(c *Config) {
				c.Jitter, c.WatchLag = 0.2, 15*time.Second
			}),
		},
		{bug: BugPublishEarly, check: lost, kinds: cuts, tune: quorum(election.SyncQuorum, 1, 4)},
		{
			bug: BugLoosenFirst, check: lost, kinds: []string{"block replication", "kill postmaster", "cut pair"},
			tune: quorum(election.SyncQuorum, 1, 3),
		},
		{
			bug: BugReplaceUnpublished, check: lost, kinds: []string{"block replication", "kill postmaster", "power off"},
			tune: quorum(election.SyncOn, 1, 4),
		},
		{bug: BugWinnerBehind, check: lost, kinds: cuts, tune: then(quorum(election.SyncQuorum, 1, 4), func(c *Config) {
			c.ReplicationLag = 500 * time.Millisecond
		})},
		{
			bug: BugQuorumByConfig, check: lost, kinds: append([]string{"change mode", "change mode"}, cuts...),
			tune: quorum(election.SyncQuorum, 1, 4),
		},
		{
			bug: BugForgetPromise, from: 222, check: []string{PromiseKept, ExpiryRelease, OneWriter, TimeFence},
			kinds: []string{"cut from store", "cut from store", "kill agent and fencer", "kill everything"},
			tune:  failsafe,
		},
		{
			bug: BugFullFreeze, check: lost, kinds: []string{"voter with a full disk"},
			tune: then(quorum(election.SyncQuorum, 1, 3), func(c *Config) {
				c.FaultEvery, c.FaultTime, c.Jitter = 5*time.Second, 300*time.Second, 0.4
			}),
		},
		{
			bug: BugPreviousIncarnation, from: 376,
			check: []string{ExpiryRelease, OneWriter, OneHistory, NoCommitLost, QuorumCross},
			kinds: []string{"switchover, kill agent"}, tune: then(lateResponses, func(c *Config) {
				c.Sync.Mode, c.Failsafe, c.FaultEvery = election.SyncOff, false, 10*time.Second
			}),
		},
		{
			bug: BugFailsafeSetReplaced, from: 2607, check: []string{ExpiryRelease, OneWriter, PromiseKept, TimeFence},
			kinds: []string{"cut from store", "cut from store one way", "change failsafe", "change failsafe"},
			tune:  failsafe,
		},
		{
			bug: BugOutsider, from: 21, check: []string{PromiseKept, ExpiryRelease, OneWriter},
			kinds: []string{"cut from store", "kill everything", "power off"}, tune: failsafe,
		},
		{
			bug: BugFailsafeSetInUse, from: 10217, check: []string{ExpiryRelease, OneWriter, PromiseKept, TimeFence},
			kinds: []string{"cut from store", "cut from store one way", "change failsafe", "change failsafe"},
			tune: then(failsafe, func(c *Config) {
				c.FaultEvery, c.FaultTime, c.Jitter, c.Loss = time.Second, 200*time.Second, 0.3, 0.05
			}),
		},
		{ // a standby that lacks commits becomes the only voter, and then the leader fails
			bug: BugUnknownStandby, check: lost, kinds: []string{"block replication", "change mode", "power off"},
			tune: quorum(election.SyncQuorum, 1, 3),
		},
		{
			bug: BugUnconfirmed, from: 31, check: []string{NoVisibleRowLost},
			kinds: append([]string{"kill postmaster", "restart"}, cuts...), tune: quorum(election.SyncQuorum, 1, 3),
		},
		{bug: BugTrustLastLeader, from: LostWAL | SyncTasks, check: lost, drawn: true},
		{bug: BugTrustRestarted, from: LostWAL | SyncTasks, check: lost, drawn: true},
		{bug: BugLate503, check: []string{OneHealthy}, kinds: cuts, tune: quorum(election.SyncQuorum, 1, 3)},
	}
}
