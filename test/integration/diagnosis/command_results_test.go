//go:build integration

package diagnosis

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestCommands_SucceedOnlyWhenAchieved checks the state of the cluster right after each command, as a script would.
func TestCommands_SucceedOnlyWhenAchieved(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	s.Step("edit-config rejects what PostgreSQL rejects", func(s *harness.Scenario) {
		for setting, want := range map[string]string{
			"work_mem=lots":     `invalid value for parameter "work_mem": "lots"`,
			"make_it_fast=on":   "unrecognized configuration parameter",
			"max_connections=5": "expected a number from 25",
		} {
			s.CtlFails(want, "edit-config", "--force", "-p", setting)
		}
	})
	s.Step("restart --pending directly after edit-config", func(s *harness.Scenario) {
		s.CtlSucceeds("edit-config", "--force", "-p", "max_connections=40", "-p", "max_locks_per_transaction=70")
		s.CtlSucceeds("restart", "--force", "--pending")
		for _, m := range s.Members {
			got, err := m.SQLOnce(s.Ctx, "SELECT current_setting('max_connections') || ' ' || current_setting('max_locks_per_transaction')")
			if got != "40 70" {
				s.Errorf("%s runs with %q, want 40 and 70: %v", m.Name, got, err)
			}
		}
	})
	s.Step("reload reports a file that was not applied", func(s *harness.Scenario) {
		m := s.Standby()
		set := func(value string) {
			s.Must(m.Reconfigure(func(config map[string]any) {
				cluster.Section(config, "postgresql", "parameters")["work_mem"] = value
			}))
		}
		set("lots")
		s.CtlFails("PostgreSQL rejects lots", "reload", m.Name, "--force")
		set("7MB")
		s.CtlSucceeds("reload", m.Name, "--force")
		if got, err := m.SQLOnce(s.Ctx, "SELECT reset_val FROM pg_settings WHERE name = 'work_mem'"); got != "7168" {
			s.Errorf("work_mem is %q kB after the reload: %v", got, err)
		}
	})
	s.Step("switchover with a slow promotion", func(s *harness.Scenario) {
		m := s.Standby()
		s.Must(m.Reconfigure(func(config map[string]any) { config["postgresql"].(map[string]any)["pre_promote"] = "sleep 5" }))
		s.CtlSucceeds("reload", m.Name, "--force")
		s.CtlSucceeds("switchover", "--candidate", m.Name, "--force")
		if _, err := m.SQLOnce(s.Ctx, "CREATE TABLE after_switchover ()"); err != nil || s.Health(m, "/primary") != http.StatusOK {
			s.Errorf("the new primary does not accept writes: %v", err)
		}
	})
	s.Step("an operation is interrupted by an agent restart", interruptOperation)
	s.Step("switchover refuses a candidate with unloadable files", refuseUnloadableCandidate)
}

// TestTimeouts_SlowShutdownCheckpoint makes a shutdown take longer than pg_ctl_timeout, and than the agent waits before
// it responds to a switchover request. Before version 19, only the shutdown checkpoint writes the pages of an unlogged
// table.
func TestTimeouts_SlowShutdownCheckpoint(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{
		Parameters: map[string]any{"bgwriter_lru_maxpages": 0},
		Config:     func(_ string, config map[string]any) { config["postgresql"].(map[string]any)["pg_ctl_timeout"] = 8 },
	})
	old, candidate := s.WaitStable(), s.Standby()
	_, err := old.SQLOnce(s.Ctx, "CHECKPOINT")
	s.Must(err)
	_, err = old.SQLOnce(s.Ctx, "CREATE UNLOGGED TABLE stage (t char(900)); INSERT INTO stage SELECT '' FROM generate_series(1, 4000)")
	s.Must(err)
	defer s.DelayCheckpointer(old, "pwrite64", 50*time.Millisecond)()
	wait := "waiting for PostgreSQL on " + old.Name + " to shut down"
	if s.SQL(old, "SHOW server_version_num") >= "190000" {
		wait = "waiting for a checkpoint on " + old.Name + ", which still serves clients"
	}
	start := time.Now()
	out := s.CtlSucceeds("switchover", "--candidate", candidate.Name, "--force", "--wait-timeout", "8s")
	if took := time.Since(start); took < 20*time.Second {
		s.Fatalf("the shutdown was not slow: the switchover took %s", took)
	}
	if s.Health(candidate, "/primary") != http.StatusOK || !strings.Contains(out, wait) {
		s.Errorf("want %s to be the primary, and the wait to be shown:\n%s", candidate.Name, out)
	}
}
