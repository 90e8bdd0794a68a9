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
	oneTakeover := map[budget]int{budCommit: 1, budFreeze: 2}
	lost := []violation{violAckLost, violAckAfter, violHolderLacks, violInherit, violFrozenMoved}
	return []bugCase{
		{"B1 votes not compared", BugVotesNotCompared, quorum(3, 1, oneTakeover), lost},
		{"B2 unfrozen by a restart of the agent", BugUnfreezeOnRestart, quorum(3, 1, map[budget]int{budCommit: 1, budFreeze: 2, budAgentKill: 1}), lost},
		{"B1 a vote beside the withdrawal of an older one", BugVotesOverlap, quorum(2, 1, map[budget]int{budCommit: 1, budFreeze: 1, budVote: 2}).but(func(c *Config) { c.Split = true }), lost},
		{"B3 published before the barrier", BugNoBarrier, quorum(3, 1, oneTakeover), []violation{violInherit, violQuorum}},
		{"B4 no wait after the promotion", BugNoWaitAtPromotion, quorum(3, 2, map[budget]int{budFreeze: 1}), []violation{violQuorum}},
		{"B5 keep-alive alone", BugKeepAliveAlone, async(2, map[budget]int{budDelete: 1}), []violation{violEarlyAcquire, violTwoWriters, violFence}},
		{"B6 acquired on the deletion", BugAcquireOnDelete, async(2, map[budget]int{budDelete: 1}), []violation{violEarlyAcquire}},
		{"B7 counted from the receipt", BugSentAtReceive, async(2, nil).but(func(c *Config) { c.Split = true }), []violation{violFence}},
		{"B8 down with a process left", BugDownEarly, async(2, map[budget]int{budSilent: 1}), []violation{violEarlyAcquire, violTwoWriters, violDown}},
		{"B9 adopted by value", BugAdoptByValue, async(2, map[budget]int{budGhost: 1}), []violation{violTwoWriters, violFence, violEarlyAcquire}},
		{"B10 voted before the replay ended", BugVoteAfterRestart, quorum(3, 1, map[budget]int{budCommit: 1, budFreeze: 2, budServerCrash: 1}), lost},
		{"B10 voted before the walreceiver stopped", BugVoteBeforeStopped, quorum(3, 1, oneTakeover), lost},
		{"B11 a fresh copy under the old name", BugSameData, quorum(3, 1, map[budget]int{budCommit: 1, budFreeze: 2, budReclone: 1}).but(func(c *Config) { c.OldCopies = true }), lost},
		{"B11 a clone while a vote is on its way", BugCloneKeepsVote, quorum(3, 1, map[budget]int{budCommit: 1, budFreeze: 2, budReclone: 1}), lost},
		{"B12 twin timelines, told apart by number only", BugTwinTimelines, async(2, map[budget]int{budLeaderEpochs: 2, budSilent: 2, budCommit: 1}).but(func(c *Config) { c.Prompt, c.NoRenew, c.Tail = true, true, true }), []violation{violDivergence}},
		{"B11 a copy replaced without a new barrier", BugOldBarrier, quorum(3, 1, map[budget]int{budCommit: 1, budReclone: 1}).but(func(c *Config) { c.OldCopies = true }), lost},
		{"B13 loosened before it was published", BugLoosenFirst, quorum(2, 1, map[budget]int{budCut: 1, budAbsent: 1}), []violation{violQuorum}},
		{"B13 in force because it was written", BugShowIsForce, quorum(3, 1, map[budget]int{budNoSync: 1}), []violation{violQuorum}},
		{"B13 published while the setting changes", BugSettingsOverlap, quorum(2, 1, map[budget]int{budCut: 1, budAbsent: 1}).but(func(c *Config) { c.Tail = true }), []violation{violQuorum, violInherit}},
		{"B14 replaced in one step", BugOneStep, quorum(3, 1, map[budget]int{budNoSync: 1}), []violation{violQuorum}},
		{"B15 promoted without the fencer", BugPromoteLate, async(2, nil), []violation{violUnarmed}},
		{"B15 disarmed before it was down", BugDisarmEarly, async(2, nil), []violation{violUnarmed}},
		{"B15 a deadline that nobody keeps", BugFencerDeaf, async(2, map[budget]int{budSilent: 1}), []violation{violEarlyAcquire, violTwoWriters}},
		{"B16 a promise forgotten", BugPromiseForgotten, failsafe(2, map[budget]int{budAgentKill: 1, budRounds: 2, budSilent: 1}), []violation{violEarlyAcquire, violTwoWriters}},
		{"B17 handed over before the candidate had everything", BugHandOverEarly, async(2, map[budget]int{budSwitchover: 1, budCommit: 1}), []violation{violHandOver}},
		{"B16 a promise beside a race that compares nothing", BugPromiseAndRace, failsafe(2, map[budget]int{budRounds: 2}).but(func(c *Config) { c.OldRace, c.NoRenew = true, true }), []violation{violEarlyAcquire}},
		{"B17 handed over to a lease that nobody renews", BugStaleLease, async(2, map[budget]int{budSwitchover: 1, budAgentKill: 1}), []violation{violFence}},
		{"B17 taken back by value", BugTakesBack, async(2, map[budget]int{budSwitchover: 1, budUnknown: 1}).but(func(c *Config) { c.Tail = true }), []violation{violAuthority}},
		{"B18 a winner that holds less", BugWinnerBehind, quorum(3, 1, oneTakeover), lost},
		{"B19 the archive read too early", BugRestoreEarly, quorum(3, 1, map[budget]int{budCommit: 1, budFreeze: 2, budArchive: 1}).but(func(c *Config) { c.Dead, c.Prompt, c.Tail = 1, true, true }), []violation{violRestored}},
		{"B20 the quorum by the configuration", BugQuorumByConfig, quorum(3, 1, oneTakeover), lost},
		{"B21 thawed by an unknown outcome", BugUnknownThaws, quorum(3, 1, map[budget]int{budCommit: 1, budFreeze: 2, budUnknown: 1}), lost},
		{"B21 a hand-over of unknown outcome", BugUnknownFails, async(2, map[budget]int{budSwitchover: 1, budUnknown: 1}), []violation{violDown, violTwoWriters, violEarlyAcquire}},
		{"B21 the setting changed under a write of the set", BugSetWhileWriting, quorum(3, 1, map[budget]int{budNoSync: 2}), []violation{violQuorum}},
		{"a token taken up without a new revision", BugTokenProven, async(2, map[budget]int{budSwitchover: 1, budAgentKill: 1}), []violation{violDown, violTwoWriters, violEarlyAcquire}},
		{"a release forgotten with the leader lease", BugReleaseForgotten, quorum(2, 1, map[budget]int{budServerCrash: 2}).but(func(c *Config) { c.Clock = true }), []violation{violDown}},
		{"B22 time alone, and a clock that stood still", BugTimeOnly, quorum(3, 1, map[budget]int{budCommit: 1, budFreezeNode: 1}).but(func(c *Config) { c.Clock, c.ClockStops = true, true }), lost},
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

func TestDeliberateBugsAreFound(t *testing.T) {
	for _, c := range bugCases() {
		t.Run(c.name, func(t *testing.T) {
			c.cfg.Bug, c.cfg.Name, c.cfg.MaxStates = c.bug, c.name, maxStates(t, 400_000)
			r := Explore(c.cfg)
			t.Log(r.String())
			if r.Violation == violNone {
				t.Fatalf("not found")
			}
			t.Log(r.Story())
			if !slices.Contains(c.want, r.Violation) {
				t.Fatalf("found something else:\n%s", r.Story())
			}
		})
	}
}

// An attempt to take the key holds for the leader epoch that it was decided in, and for no later one. That alone keeps
// it apart from promises: whoever leads on by promises has begun a leader epoch since. Refusing to promise meanwhile
// is a second line, which does without any argument about what a late request still compares.
func TestAnOldRaceIsVoidWithoutTheRefusalToPromise(t *testing.T) {
	c := failsafe(2, map[budget]int{budRounds: 2})
	c.OldRace, c.NoRenew, c.Bug, c.MaxStates = true, true, BugPromiseRacing, maxStates(t, 20_000)
	c.Name = c.Key()
	r := Explore(c)
	t.Log(r.String())
	if r.Violation != violNone {
		t.Fatal(r.Story())
	}
}

// TestTheSameWorldsAreSoundWithoutTheBugs is what makes the test above mean anything.
func TestTheSameWorldsAreSoundWithoutTheBugs(t *testing.T) {
	seen := map[string]bool{}
	for _, c := range bugCases() {
		c.cfg.Name = "clean"
		key := c.cfg.Key()
		if seen[key] {
			continue
		}
		seen[key] = true
		t.Run(key, func(t *testing.T) {
			c.cfg.MaxStates = maxStates(t, 100_000) // the slowest bug is found after 96,919
			r := Explore(c.cfg)
			t.Log(r.String())
			if r.Violation != violNone {
				t.Fatal(r.Story())
			}
		})
	}
}
