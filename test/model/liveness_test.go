package model

import "testing"

// livenessConfigs returns configurations that are small enough to be explored completely.
func livenessConfigs() []Config {
	return []Config{
		async(2, map[budget]int{budServerCrash: 1}),
		quorum(2, 1, map[budget]int{budCommit: 1, budCut: 1, budAbsent: 1}),
		quorum(3, 1, map[budget]int{budNoSync: 2, budCommit: 1}),
		quorum(3, 2, map[budget]int{budFreeze: 1}),
		quorum(3, 1, map[budget]int{budFreeze: 1, budCommit: 1}),
		quorum(3, 1, map[budget]int{budFreezeNode: 1, budLeaderEpochs: 0}),
		quorum(3, 1, map[budget]int{budAgentKill: 1, budNoSync: 1}),
		chosen(map[budget]int{budCut: 1, budAbsent: 1}),
		failsafe(2, map[budget]int{budRounds: 1}),
	}
}

// From every state, the cluster can converge to one primary that all members follow.
func TestLiveness_EveryStateCanConverge(t *testing.T) {
	for _, c := range livenessConfigs() {
		c.Name = c.Key()
		t.Run(c.Name, func(t *testing.T) {
			c.MaxStates, c.Tail = 300_000, true
			l := ExploreLiveness(c, converged)
			t.Log(l)
			switch {
			case l.Violation != violNone:
				t.Fatal(l.Counterexample())
			case !l.Complete:
				t.Fatal("the exploration is incomplete, so liveness cannot be checked")
			case l.Good == 0:
				t.Fatal("no good state was found")
			case l.Bad > 0:
				l.Trace = l.Stuck
				t.Fatal("no good state is reachable after this trace: " + l.Counterexample())
			}
		})
	}
}

// A freeze that never ends violates no invariant, but produces states from which the cluster cannot converge.
func TestLiveness_DetectsStuckCluster(t *testing.T) {
	c := quorum(3, 1, map[budget]int{budFreeze: 1})
	c.Bug, c.Tail, c.MaxStates = BugNeverThaw, true, 300_000
	l := ExploreLiveness(c, converged)
	t.Log(l)
	if !l.Complete || l.Good == 0 || l.Bad == 0 {
		t.Fatal("the stuck states were not detected")
	}
}

// stabilizing returns configurations in which faults eventually end. Each allows one more leader change than L3 does.
func stabilizing() []Config {
	stable := func(c *Config) { c.Prompt, c.Stabilize = true, true }
	return []Config{
		quorum(3, 2, map[budget]int{budFreeze: 2, budLeaderEpochs: 2}).but(stable),
		quorum(3, 1, map[budget]int{budFreeze: 4, budLeaderEpochs: 2}).but(stable),
	}
}

// This test checks L3: a leader that is reachable by as many members as its commits wait for is not replaced
// repeatedly.
func TestLiveness_HealthyLeaderIsKept(t *testing.T) {
	for _, c := range stabilizing() {
		t.Run(c.Name, func(t *testing.T) {
			c.MaxStates = maxStates(t, 40_000)
			r := Explore(c)
			t.Log(r.String())
			if r.Violation != violNone {
				t.Fatal(r.Counterexample())
			}
		})
	}
}

// Voters that ignore heartbeats cause endless leader changes, which violate no safety invariant.
func TestLiveness_DetectsLeaderFlapping(t *testing.T) {
	for _, c := range stabilizing() {
		c.Bug, c.MaxStates = BugIgnoreHeartbeats, max(maxStates(t, 0), 100_000)
		r := Explore(c)
		t.Log(r.String())
		if r.Violation != violFlapping {
			t.Errorf("leader flapping was not detected in %s", c.Name)
		}
	}
}
