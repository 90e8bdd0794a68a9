package model

import (
	"os"
	"slices"
	"strconv"
	"testing"
)

type bugCase struct {
	name string
	bug  Bug
	cfg  Config
	want []violation
}

func bugCases() []bugCase {
	oneFailover := map[budget]int{budCommit: 1, budFreeze: 2}
	lost := []violation{violAckLost, violAckAfter, violHolderLacks, violInherit, violFrozenMoved}
	return []bugCase{
		{
			"heartbeat after a vote", BugFrozenVoterConfirms,
			quorum(3, 1, map[budget]int{budFreeze: 2}).but(func(c *Config) { c.Tail = true }),
			[]violation{violConfirmed},
		},
		{"last leader is trusted", BugTrustLastLeader, losing(2, 1, nil), lost},
		{"wait only on evidence", BugWaitOnlyOnEvidence, losing(3, 1, map[budget]int{budLostProbe: 1}), lost},
		{"restarted voter is trusted", BugTrustRestarted, losing(2, 1, map[budget]int{budServerCrash: 1}), lost},
		{"B1 votes not compared", BugVotesNotCompared, quorum(3, 1, oneFailover), lost},
		{
			"B2 unfrozen by an agent restart", BugUnfreezeOnRestart,
			quorum(3, 1, map[budget]int{budCommit: 1, budFreeze: 2, budAgentKill: 1}), lost,
		},
		{
			"B1 vote concurrent with an older withdrawal", BugVotesOverlap,
			quorum(2, 1, map[budget]int{
				budCommit: 1, budFreeze: 1,
				budVote: 2,
			}).but(func(c *Config) { c.Split = true }), lost,
		},
		{
			"B3 published before the barrier", BugNoBarrier, quorum(3, 1, oneFailover),
			[]violation{violInherit, violQuorum},
		},
		{
			"B4 no wait after the promotion", BugNoWaitAtPromotion, quorum(3, 2, map[budget]int{budFreeze: 1}),
			[]violation{violQuorum},
		},
		{
			"B5 keep-alive alone", BugKeepAliveAlone, async(2, map[budget]int{budDelete: 1}),
			[]violation{violEarlyAcquire, violTwoWriters, violFence},
		},
		{
			"B6 acquired on the deletion", BugAcquireOnDelete, async(2, map[budget]int{budDelete: 1}),
			[]violation{violEarlyAcquire},
		},
		{
			"B7 renewal dated from the response", BugSentAtReceive, async(2, nil).but(func(c *Config) { c.Split = true }),
			[]violation{violFence},
		},
		{
			"B8 down with a remaining process", BugDownEarly, async(2, map[budget]int{budLostProbe: 1}),
			[]violation{violEarlyAcquire, violTwoWriters, violDown},
		},
		{
			"B9 adopted by value", BugAdoptByValue, async(2, map[budget]int{budGhost: 1}),
			[]violation{violTwoWriters, violFence, violEarlyAcquire},
		},
		{
			"released by name", BugReleaseByName, async(2, map[budget]int{budGhost: 1}),
			[]violation{violTwoWriters, violEarlyAcquire},
		},
		{
			"B10 voted before replay ended", BugVoteAfterRestart,
			quorum(3, 1, map[budget]int{budCommit: 1, budFreeze: 2, budServerCrash: 1}), lost,
		},
		{"B10 voted before the WAL receiver stopped", BugVoteBeforeStopped, quorum(3, 1, oneFailover), lost},
		{
			"B11 new clone with the old data ID", BugSameData,
			quorum(3, 1, map[budget]int{
				budCommit: 1, budFreeze: 2,
				budReclone: 1,
			}).but(func(c *Config) { c.OldCopies = true }), lost,
		},
		{
			"B11 clone while a vote is in flight", BugCloneKeepsVote,
			quorum(3, 1, map[budget]int{budCommit: 1, budFreeze: 2, budReclone: 1}), lost,
		},
		{
			"B12 duplicate timelines compared by number", BugDuplicateTimelines,
			async(2, map[budget]int{
				budLeaderEpochs: 2, budLostProbe: 2,
				budCommit: 1,
			}).but(func(c *Config) { c.Prompt, c.NoRenew, c.Tail = true, true, true }),
			[]violation{violDivergence},
		},
		{
			"B11 data replaced without a new barrier", BugOldBarrier,
			quorum(3, 1, map[budget]int{budCommit: 1, budReclone: 1}).but(func(c *Config) { c.OldCopies = true }), lost,
		},
		{
			"B13 loosened before it was published", BugLoosenFirst, quorum(2, 1, map[budget]int{budCut: 1, budAbsent: 1}),
			[]violation{violQuorum},
		},
		{
			"B13 written setting considered applied", BugWrittenIsApplied, quorum(3, 1, map[budget]int{budNoSync: 1}),
			[]violation{violQuorum},
		},
		{
			"B13 published while the setting changes", BugSettingsOverlap,
			quorum(2, 1, map[budget]int{budCut: 1, budAbsent: 1}).but(func(c *Config) { c.Tail = true }),
			[]violation{violQuorum, violInherit},
		},
		{"B14 replaced in one step", BugOneStep, quorum(3, 1, map[budget]int{budNoSync: 1}), []violation{violQuorum}},
		{"B15 promoted without the fencer", BugPromoteLate, async(2, nil), []violation{violUnarmed}},
		{"B15 disarmed before it was down", BugDisarmEarly, async(2, nil), []violation{violUnarmed}},
		{
			"B15 deadline not enforced", BugFencerIgnoresDeadline, async(2, map[budget]int{budLostProbe: 1}),
			[]violation{violEarlyAcquire, violTwoWriters},
		},
		{
			"B16 promise forgotten", BugPromiseForgotten,
			failsafe(2, map[budget]int{budAgentKill: 1, budRounds: 2, budLostProbe: 1}),
			[]violation{violEarlyAcquire, violTwoWriters},
		},
		{
			"B17 handed over before the candidate had all WAL", BugHandOverEarly,
			async(2, map[budget]int{budSwitchover: 1, budCommit: 1}),
			[]violation{violHandOver},
		},
		{
			"B16 promise during an unconditional acquisition", BugPromiseAndRace,
			failsafe(2, map[budget]int{budRounds: 2}).but(func(c *Config) { c.OldRace, c.NoRenew = true, true }),
			[]violation{violEarlyAcquire},
		},
		{
			"B17 handed over to an abandoned lease", BugStaleLease,
			async(2, map[budget]int{budSwitchover: 1, budAgentKill: 1}),
			[]violation{violFence},
		},
		{
			"B17 reclaimed by value", BugTakesBack,
			async(2, map[budget]int{budSwitchover: 1, budUnknown: 1}).but(func(c *Config) { c.Tail = true }),
			[]violation{violAuthority},
		},
		{"B18 winner with less WAL", BugWinnerBehind, quorum(3, 1, oneFailover), lost},
		{
			"B19 archive read too early", BugRestoreEarly,
			quorum(3, 1, map[budget]int{
				budCommit: 1, budFreeze: 2,
				budArchive: 1,
			}).but(func(c *Config) { c.Dead, c.Prompt, c.Tail = 1, true, true }),
			[]violation{violRestored},
		},
		{"B20 quorum computed from the configuration", BugQuorumByConfig, quorum(3, 1, oneFailover), lost},
		{
			"B21 thawed by an unknown outcome", BugUnknownThaws,
			quorum(3, 1, map[budget]int{budCommit: 1, budFreeze: 2, budUnknown: 1}), lost,
		},
		{
			"B21 handover with an unknown outcome", BugUnknownFails,
			async(2, map[budget]int{budSwitchover: 1, budUnknown: 1}),
			[]violation{violDown, violTwoWriters, violEarlyAcquire},
		},
		{
			"B21 setting changed during a sync key write", BugSetWhileWriting, quorum(3, 1, map[budget]int{budNoSync: 2}),
			[]violation{violQuorum},
		},
		{
			"token adopted without a new revision", BugTokenProven,
			async(2, map[budget]int{budSwitchover: 1, budAgentKill: 1}),
			[]violation{violDown, violTwoWriters, violEarlyAcquire},
		},
		{
			"release forgotten with the leader lease", BugReleaseForgotten,
			async(2, map[budget]int{budServerCrash: 2}).but(func(c *Config) { c.NoRestart = true }),
			[]violation{violDown},
		},
		{
			"B22 lease expiry alone with a stopped clock", BugTimeOnly,
			quorum(3, 1, map[budget]int{
				budCommit:     1,
				budFreezeNode: 1,
			}).but(func(c *Config) { c.Clock, c.ClockStops = true, true }), lost,
		},
	}
}

func maxStates(t *testing.T, otherwise int) int {
	t.Helper()
	if s := os.Getenv("PGHA_MODEL_STATES"); s != "" {
		n, err := strconv.Atoi(s)
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	return otherwise
}

func TestSeededBugs_AreFound(t *testing.T) {
	for _, c := range bugCases() {
		t.Run(c.name, func(t *testing.T) {
			c.cfg.Bug, c.cfg.Name, c.cfg.MaxStates = c.bug, c.name, maxStates(t, 400_000)
			r := Explore(c.cfg)
			t.Log(r.String())
			if r.Violation == violNone {
				t.Fatalf("the bug was not found")
			}
			t.Log(r.Counterexample())
			if !slices.Contains(c.want, r.Violation) {
				t.Fatalf("found an unexpected violation:\n%s", r.Counterexample())
			}
		})
	}
}

// An acquisition is valid only in the leader epoch in which it was decided. That alone prevents a conflict with
// promises, because a leader that relies on promises has started a later epoch. Refusing to promise during an
// acquisition is a second defense, which does not depend on the comparisons in a late request.
func TestStaleAcquisition_IsHarmlessDespitePromise(t *testing.T) {
	c := failsafe(2, map[budget]int{budRounds: 2})
	c.OldRace, c.NoRenew, c.Bug, c.MaxStates = true, true, BugPromiseRacing, maxStates(t, 20_000)
	c.Name = c.Key()
	r := Explore(c)
	t.Log(r.String())
	if r.Violation != violNone {
		t.Fatal(r.Counterexample())
	}
}

// This is the control for TestSeededBugs_AreFound: the same configurations must have no violation without the bugs.
func TestSeededBugs_ConfigsPassWithoutBug(t *testing.T) {
	seen := map[string]bool{}
	for _, c := range bugCases() {
		c.cfg.Name = "clean"
		key := c.cfg.Key()
		if seen[key] {
			continue
		}
		seen[key] = true
		t.Run(key, func(t *testing.T) {
			c.cfg.MaxStates = maxStates(t, 100_000) // the deepest bug is found after 96,919 states
			r := Explore(c.cfg)
			t.Log(r.String())
			if r.Violation != violNone {
				t.Fatal(r.Counterexample())
			}
		})
	}
}
