//go:build integration

package main

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// short runs a chaos test of a few seconds on real servers.
func short(t *testing.T, args ...string) *report {
	t.Helper()
	o, err := parse(append([]string{"-seed", "1"}, args...))
	if err != nil {
		t.Fatal(err)
	}
	r, err := run(t.Context(), o, t.Output())
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("\n%s", r.table())
	return r
}

func TestChaos_PassesWithoutSabotage(t *testing.T) {
	r := short(t, "-minutes", "0.1", "-faults", "switchover,upgrade agent")
	if len(r.Failures) > 0 {
		t.Errorf("failed: %q", r.Failures)
	}
}

// Without its fencer, a primary whose agent is frozen keeps writing next to its successor. The checkers must detect
// that.
func TestChaos_DetectsDisabledFencer(t *testing.T) {
	r := short(t, "-sabotage", noFencer, "-mode", string(cluster.Asynchronous))
	if !strings.Contains(strings.Join(r.Failures, "; "), "two servers acknowledged at once") {
		t.Errorf("the fencer was off, and the verdict is %q", r.Failures)
	}
	if r.Overlap < time.Second || r.Lost == 0 {
		t.Errorf("overlap %s, %d rows lost: want more than a second and some", r.Overlap, r.Lost)
	}
}

// If one vote suffices although either standby may have confirmed the last commits alone, those commits are lost. The
// checkers must detect that.
func TestChaos_DetectsWrongSynchronousSet(t *testing.T) {
	r := short(t, "-sabotage", wrongSet, "-mode", string(cluster.Quorum))
	if !strings.Contains(strings.Join(r.Failures, "; "), "acknowledged rows are lost") || r.Lost == 0 || len(r.Lists.Lost) == 0 {
		t.Errorf("the set was wrong, %d rows and %d appends are lost, and the verdict is %q", r.Lost, len(r.Lists.Lost), r.Failures)
	}
}
