//go:build integration

package integration

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
)

// TestRolling_OrdersLimits changes max_connections and a relative in each direction. In the wrong order, a standby's
// replay would stop, and its agent would restart it once more.
func TestRolling_OrdersLimits(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Parameters: map[string]any{"max_locks_per_transaction": 64}})
	s.step("raised, with a stop at a standby that cannot start", func(s *scenario) {
		old := s.waitStable()
		s.patch(parameters(map[string]any{"max_connections": 120}))
		before := s.postmasters()
		plan := s.ctlSucceeds("restart", "--rolling", "--pending", "--dry-run")
		if !strings.Contains(plan, "3. switch over from "+old.Name) || s.postmasters() != before {
			s.Errorf("the dry run restarted a member, or did not show the switchover")
		}
		s.stopAndResumeRolling()
		if s.waitStable() == old {
			s.Errorf("%s is still the leader", old.Name)
		}
		s.checkSettingsNow("120 64")
	})
	s.step("one lowered and one raised", func(s *scenario) {
		old := s.waitStable()
		s.patch(parameters(map[string]any{"max_connections": 60, "max_locks_per_transaction": 96}))
		s.rollingRestart("--pending")
		if s.waitStable() != old {
			s.Errorf("the leader moved, although a switchover cannot lower max_connections")
		}
		s.checkSettingsNow("60 96")
	})
}

// stopAndResumeRolling gives the second standby a parameter with which PostgreSQL cannot start.
func (s *scenario) stopAndResumeRolling() {
	primary := s.waitStable()
	last := s.Others(primary)[1]
	preload := func(libraries string) {
		s.must(last.Reconfigure(func(config map[string]any) {
			config["postgresql"].(map[string]any)["parameters"].(map[string]any)["shared_preload_libraries"] = libraries
		}))
		s.ctlSucceeds("reload", last.Name, "--force")
	}
	preload("missing")
	before := primary.PostmasterPID()
	out, err := s.ctlOutput("restart", "--rolling", "--pending", "--force", "--interval", "0s")
	if err == nil || !strings.Contains(out, "stopped at step 2 of 3") || primary.PostmasterPID() != before ||
		!strings.Contains(out, "to resume, run: pghactl restart it --rolling --pending") {
		s.Fatalf("the restart did not stop at %s with a command to resume: %v", last.Name, err)
	}
	preload("pg_stat_statements") // as before
	first := "1. restart standby " + last.Name
	if s.sql(primary, "SHOW server_version_num") < "150000" {
		first = "1. switch over" // the trial start loads no libraries, so the standby has restarted without this one
	}
	if plan := s.ctlSucceeds("restart", "--rolling", "--pending", "--dry-run"); !strings.Contains(plan, first) {
		s.Errorf("the plan does not begin with %q", first)
	}
	s.rollingRestart("--pending")
}

// TestRolling_AutoRestart checks that the leaders roll out a change without an operator.
func TestRolling_AutoRestart(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	s.patch(map[string]any{"pgha": map[string]any{"auto_restart": true}})
	for _, value := range []int{120, 60} {
		s.patch(parameters(map[string]any{"max_connections": value}))
		for _, m := range s.Members {
			s.waitSetting(m, "max_connections", fmt.Sprint(value))
		}
		s.waitStable()
	}
	// The audit trail in the same output names the setting too.
	if history := s.ctlSucceeds("history", "-o", "json"); strings.Count(history, `"requester": "pgha.auto_restart`) != 1 {
		s.Errorf("want exactly one switchover")
	}
	s.checkReplayNeverStopped()
}

func (s *scenario) rollingRestart(flags ...string) {
	s.Helper()
	s.ctlSucceeds("restart", append([]string{"--rolling", "--force", "--interval", "0s"}, flags...)...)
}

func (s *scenario) postmasters() (pids string) {
	for _, m := range s.Members {
		pids += fmt.Sprintln(m.PostmasterPID())
	}
	return pids
}

// checkSettingsNow checks max_connections and max_locks_per_transaction on all members, without waiting.
func (s *scenario) checkSettingsNow(want string) {
	s.Helper()
	for _, m := range s.Members {
		got := s.sql(m, "SELECT current_setting('max_connections') || ' ' || current_setting('max_locks_per_transaction')")
		if got != want {
			s.Errorf("%s has the limits %s, want %s", m.Name, got, want)
		}
	}
	s.checkReplayNeverStopped()
}

func (s *scenario) checkReplayNeverStopped() {
	s.Helper()
	for _, m := range s.Members {
		log, err := os.ReadFile(filepath.Join(m.StateDir(), "postgres.log"))
		s.must(err)
		if strings.Contains(string(log), "insufficient parameter settings") {
			s.Errorf("%s ran with a lower limit than its primary", m.Name)
		}
	}
}
