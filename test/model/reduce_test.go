package model

import "testing"

// This test compares explorations with and without the reductions. The reduced model must find the same bugs with
// traces that are no longer, and complete explorations must agree on safety and liveness.
func TestReduce_PreservesResults(t *testing.T) {
	both := func(c Config) (full, small Liveness) {
		c.MaxStates = maxStates(t, 3_000)
		small = ExploreLiveness(c, converged)
		c.Full, c.MaxStates = true, 10*c.MaxStates
		if small.Violation != violNone || small.Complete {
			full = ExploreLiveness(c, converged)
		}
		return full, small
	}
	compared := 0
	for _, c := range bugCases() {
		c.cfg.Bug, c.cfg.Name = c.bug, c.name
		full, small := both(c.cfg)
		if small.Violation == violNone || full.Violation == violNone {
			continue // not found within this test's state limit
		}
		compared++
		if small.Violation != full.Violation || len(small.Trace) > len(full.Trace) {
			t.Errorf("%s: %s\nwithout reductions: %s", c.name, small.Counterexample(), full.Counterexample())
		}
	}
	for _, c := range livenessConfigs() {
		c.Tail, c.Name = true, c.Key()
		full, small := both(c)
		if !small.Complete || !full.Complete {
			continue
		}
		compared++
		t.Logf("%s: %d states of %d", c.Name, small.States, full.States)
		if small.Violation != full.Violation || (small.Good == 0) != (full.Good == 0) ||
			(small.Bad == 0) != (full.Bad == 0) {
			t.Errorf("%s\nwithout reductions: %s", small, full)
		}
	}
	t.Logf("%d configurations compared", compared)
	if compared < 20 {
		t.Errorf("only %d configurations compared", compared)
	}
}
