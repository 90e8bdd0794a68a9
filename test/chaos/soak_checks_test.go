package main

import (
	"testing"
	"time"
)

func TestInjectedCrashLoop_NeedsThreeRecentCrashes(t *testing.T) {
	const minute = time.Minute
	warning := listedProblem{Code: "crash_loop", Severity: "warning", Member: "b"}
	three := []crash{{"b", 0}, {"a", minute}, {"b", 2 * minute}, {"b", 8 * minute}}
	for name, tc := range map[string]struct {
		problem listedProblem
		crashes []crash
		now     time.Duration
		want    bool
	}{
		"three crashes":     {warning, three, 37 * minute, true},
		"two crashes":       {warning, three[:3], 9 * minute, false},
		"too far apart":     {warning, []crash{{"b", 0}, {"b", minute}, {"b", 11 * minute}}, 12 * minute, false},
		"reported too long": {warning, three, 39 * minute, false},
		"another member":    {listedProblem{Code: "crash_loop", Severity: "warning", Members: []string{"a", "b"}}, three, 9 * minute, false},
		"critical":          {listedProblem{Code: "crash_loop", Severity: "critical", Member: "b"}, three, 9 * minute, false},
		"another problem":   {listedProblem{Code: "archiving_failed", Severity: "warning", Member: "b"}, three, 9 * minute, false},
	} {
		if got := injectedCrashLoop(tc.problem, tc.crashes, tc.now); got != tc.want {
			t.Errorf("%s: got %t, want %t", name, got, tc.want)
		}
	}
}
