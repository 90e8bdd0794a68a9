//go:build integration

package integration

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// TestCommands_SucceedOnlyWhenAchieved checks the state of the cluster right after each command, as a script would.
func TestCommands_SucceedOnlyWhenAchieved(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	s.step("edit-config rejects what PostgreSQL rejects", func(s *scenario) {
		for setting, want := range map[string]string{
			"work_mem=lots":     `invalid value for parameter "work_mem": "lots"`,
			"make_it_fast=on":   "unrecognized configuration parameter",
			"max_connections=5": "expected a number from 25",
		} {
			s.ctlFails(want, "edit-config", "--force", "-p", setting)
		}
	})
	s.step("restart --pending directly after edit-config", func(s *scenario) {
		s.ctlSucceeds("edit-config", "--force", "-p", "max_connections=40", "-p", "max_locks_per_transaction=70")
		s.ctlSucceeds("restart", "--force", "--pending")
		for _, m := range s.Members {
			got, err := m.SQLOnce(s.ctx, "SELECT current_setting('max_connections') || ' ' || current_setting('max_locks_per_transaction')")
			if got != "40 70" {
				s.Errorf("%s runs with %q, want 40 and 70: %v", m.Name, got, err)
			}
		}
	})
	s.step("reload reports a file that was not applied", func(s *scenario) {
		m := s.standby()
		set := func(value string) {
			s.must(m.Reconfigure(func(config map[string]any) {
				cluster.Section(config, "postgresql", "parameters")["work_mem"] = value
			}))
		}
		set("lots")
		s.ctlFails("PostgreSQL rejects lots", "reload", m.Name, "--force")
		set("7MB")
		s.ctlSucceeds("reload", m.Name, "--force")
		if got, err := m.SQLOnce(s.ctx, "SELECT reset_val FROM pg_settings WHERE name = 'work_mem'"); got != "7168" {
			s.Errorf("work_mem is %q kB after the reload: %v", got, err)
		}
	})
	s.step("switchover with a slow promotion", func(s *scenario) {
		m := s.standby()
		s.must(m.Reconfigure(func(config map[string]any) { config["postgresql"].(map[string]any)["pre_promote"] = "sleep 5" }))
		s.ctlSucceeds("reload", m.Name, "--force")
		s.ctlSucceeds("switchover", "--candidate", m.Name, "--force")
		if _, err := m.SQLOnce(s.ctx, "CREATE TABLE after_switchover ()"); err != nil || s.health(m, "/primary") != http.StatusOK {
			s.Errorf("the new primary does not accept writes: %v", err)
		}
	})
	s.step("an operation is interrupted by an agent restart", (*scenario).interruptOperation)
	s.step("switchover refuses a candidate with unloadable files", (*scenario).refuseUnloadableCandidate)
}

// TestTimeouts_SlowShutdownCheckpoint makes a shutdown take longer than pg_ctl_timeout, and than the agent waits before
// it responds to a switchover request. Before version 19, only the shutdown checkpoint writes the pages of an unlogged
// table.
func TestTimeouts_SlowShutdownCheckpoint(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{
		Parameters: map[string]any{"bgwriter_lru_maxpages": 0},
		Config:     func(_ string, config map[string]any) { config["postgresql"].(map[string]any)["pg_ctl_timeout"] = 8 },
	})
	old, candidate := s.waitStable(), s.standby()
	_, err := old.SQLOnce(s.ctx, "CHECKPOINT")
	s.must(err)
	_, err = old.SQLOnce(s.ctx, "CREATE UNLOGGED TABLE stage (t char(900)); INSERT INTO stage SELECT '' FROM generate_series(1, 4000)")
	s.must(err)
	defer s.delayCheckpointer(old, "pwrite64", 50*time.Millisecond)()
	wait := "waiting for PostgreSQL on " + old.Name + " to shut down"
	if s.sql(old, "SHOW server_version_num") >= "190000" {
		wait = "waiting for a checkpoint on " + old.Name + ", which still serves clients"
	}
	start := time.Now()
	out := s.ctlSucceeds("switchover", "--candidate", candidate.Name, "--force", "--wait-timeout", "8s")
	if took := time.Since(start); took < 20*time.Second {
		s.Fatalf("the shutdown was not slow: the switchover took %s", took)
	}
	if s.health(candidate, "/primary") != http.StatusOK || !strings.Contains(out, wait) {
		s.Errorf("want %s to be the primary, and the wait to be shown:\n%s", candidate.Name, out)
	}
}

// delayCheckpointer delays each use of a system call by the checkpointer of m, until release is called.
func (s *scenario) delayCheckpointer(m *cluster.Member, call string, delay time.Duration) (release func()) {
	s.Helper()
	pid := strconv.Itoa(s.serverProcess(m, "checkpointer").PID)
	strace := exec.CommandContext(s.ctx, "strace", "-qq", "-o", os.DevNull, "-p", pid, "-e", "trace="+call,
		"-e", fmt.Sprintf("inject=%s:delay_enter=%d", call, delay.Microseconds()))
	s.must(strace.Start())
	s.must(s.WaitFor(s.ctx, shortTimeout, "strace to attach", func(context.Context) (bool, string) {
		status, err := os.ReadFile(filepath.Join("/proc", pid, "status"))
		return err == nil && !strings.Contains(string(status), "TracerPid:\t0\n"), fmt.Sprint(err)
	}))
	return func() { _, _ = strace.Process.Kill(), strace.Wait() }
}

// ctlOutput runs a pghactl command on the cluster and returns its standard output and standard error.
func (s *scenario) ctlOutput(command string, args ...string) (string, error) {
	out, err := s.Pghactl(append([]string{command, s.Options.Scope}, args...)...)
	s.Logf("pghactl %s %s:\n%s", command, strings.Join(args, " "), out)
	return out, err
}

func (s *scenario) ctlSucceeds(command string, args ...string) string {
	s.Helper()
	out, err := s.ctlOutput(command, args...)
	s.must(err)
	return out
}

func (s *scenario) ctlFails(want, command string, args ...string) {
	s.Helper()
	if out, err := s.ctlOutput(command, args...); err == nil || !strings.Contains(out, want) {
		s.Errorf("pghactl %s: %v, want a failure with %q", command, err, want)
	}
}

// checkLossReported checks that the log, the metric and the history of a member that has rejoined once all have the same
// number of lost transactions.
func (s *scenario) checkLossReported(m *cluster.Member, want int) {
	s.Helper()
	s.waitOutput(fmt.Sprintf("discarded %d transactions (", want), "history")
	metrics, err := m.HTTP(s.ctx, http.MethodGet, "/metrics", nil)
	s.must(err)
	if line := fmt.Sprintf("\npgha_rejoin_lost_transactions_total %d\n", want); !strings.Contains(metrics.Body, line) {
		s.Errorf("the metrics lack%s", line)
	}
	if m.Logged(`"lost_transactions": -1`) || !m.Logged("compared timelines", fmt.Sprintf(`"lost_transactions": %d,`, want)) {
		s.Errorf("the comparison was not logged with %d lost transactions", want)
	}
}
