//go:build integration

package lifecycle

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestRolling_OrdersLimits changes max_connections and a relative in each direction. In the wrong order, a standby's
// replay would stop, and its agent would restart it once more.
func TestRolling_OrdersLimits(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{Parameters: map[string]any{"max_locks_per_transaction": 64}})
	s.Step("raised, with a stop at a standby that cannot start", func(s *harness.Scenario) {
		old := s.WaitStable()
		s.Patch(harness.Parameters(map[string]any{"max_connections": 120}))
		before := postmasters(s)
		plan := s.CtlSucceeds("restart", "--rolling", "--pending", "--dry-run")
		if !strings.Contains(plan, "3. switch over from "+old.Name) || postmasters(s) != before {
			s.Errorf("the dry run restarted a member, or did not show the switchover")
		}
		stopAndResumeRolling(s)
		if s.WaitStable() == old {
			s.Errorf("%s is still the leader", old.Name)
		}
		s.CheckSettingsNow("120 64")
	})
	s.Step("one lowered and one raised", func(s *harness.Scenario) {
		old := s.WaitStable()
		s.Patch(harness.Parameters(map[string]any{"max_connections": 60, "max_locks_per_transaction": 96}))
		s.RollingRestart("--pending")
		if s.WaitStable() != old {
			s.Errorf("the leader moved, although a switchover cannot lower max_connections")
		}
		s.CheckSettingsNow("60 96")
	})
}

// stopAndResumeRolling gives the second standby a parameter with which PostgreSQL cannot start.
func stopAndResumeRolling(s *harness.Scenario) {
	primary := s.WaitStable()
	last := s.Others(primary)[1]
	preload := func(libraries string) {
		s.Must(last.Reconfigure(func(config map[string]any) {
			config["postgresql"].(map[string]any)["parameters"].(map[string]any)["shared_preload_libraries"] = libraries
		}))
		s.CtlSucceeds("reload", last.Name, "--force")
	}
	preload("missing")
	before := primary.PostmasterPID()
	out, err := s.CtlOutput("restart", "--rolling", "--pending", "--force", "--interval", "0s")
	if err == nil || !strings.Contains(out, "stopped at step 2 of 3") || primary.PostmasterPID() != before ||
		!strings.Contains(out, "to resume, run: pghactl restart it --rolling --pending") {
		s.Fatalf("the restart did not stop at %s with a command to resume: %v", last.Name, err)
	}
	preload("pg_stat_statements") // as before
	first := "1. restart standby " + last.Name
	if s.SQL(primary, "SHOW server_version_num") < "150000" {
		first = "1. switch over" // the trial start loads no libraries, so the standby has restarted without this one
	}
	if plan := s.CtlSucceeds("restart", "--rolling", "--pending", "--dry-run"); !strings.Contains(plan, first) {
		s.Errorf("the plan does not begin with %q", first)
	}
	s.RollingRestart("--pending")
}

// TestRolling_AutoRestart checks that the leaders roll out a change without an operator.
func TestRolling_AutoRestart(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	s.Patch(map[string]any{"pgha": map[string]any{"auto_restart": true}})
	for _, value := range []int{120, 60} {
		s.Patch(harness.Parameters(map[string]any{"max_connections": value}))
		for _, m := range s.Members {
			s.WaitSetting(m, "max_connections", fmt.Sprint(value))
		}
		s.WaitStable()
	}
	// The audit trail in the same output names the setting too.
	if history := s.CtlSucceeds("history", "-o", "json"); strings.Count(history, `"requester": "pgha.auto_restart`) != 1 {
		s.Errorf("want exactly one switchover")
	}
	s.CheckReplayNeverStopped()
}

func postmasters(s *harness.Scenario) (pids string) {
	for _, m := range s.Members {
		pids += fmt.Sprintln(m.PostmasterPID())
	}
	return pids
}
