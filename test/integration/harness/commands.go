//go:build integration

package harness

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// MustPghactl runs pghactl, and fails the test unless it succeeds.
func (s *Scenario) MustPghactl(args ...string) string {
	s.Helper()
	out, err := s.Pghactl(args...)
	if err != nil {
		s.Fatalf("pghactl %v: %v: %s", args, err, out)
	}
	return out
}

// WaitCode waits until a member's metrics have a problem with the code, or no longer have one.
func (s *Scenario) WaitCode(m *cluster.Member, code string, present bool) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, BackupTimeout, fmt.Sprintf("problem %s to be present: %t", code, present),
		func(ctx context.Context) (bool, string) {
			r, err := m.HTTP(ctx, "GET", "/metrics", nil)
			return err == nil && strings.Contains(r.Body, `pgha_problem{code="`+code+`"`) == present, fmt.Sprint(err)
		}))
}

// CtlOutput runs a pghactl command on the cluster and returns its standard output and standard error.
func (s *Scenario) CtlOutput(command string, args ...string) (string, error) {
	out, err := s.Pghactl(append([]string{command, s.Options.Scope}, args...)...)
	s.Logf("pghactl %s %s:\n%s", command, strings.Join(args, " "), out)
	return out, err
}

func (s *Scenario) CtlSucceeds(command string, args ...string) string {
	s.Helper()
	out, err := s.CtlOutput(command, args...)
	s.Must(err)
	return out
}

func (s *Scenario) CtlFails(want, command string, args ...string) {
	s.Helper()
	if out, err := s.CtlOutput(command, args...); err == nil || !strings.Contains(out, want) {
		s.Errorf("pghactl %s: %v, want a failure with %q", command, err, want)
	}
}

// ExpectCtl runs pghactl, and checks its exit status and that its output contains all of want.
func (s *Scenario) ExpectCtl(status int, args []string, want ...string) string {
	s.Helper()
	out, err := s.Pghactl(args...)
	got := 0
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		got = exit.ExitCode()
	} else {
		s.Must(err)
	}
	s.Logf("pghactl %s\n%s", strings.Join(args, " "), out)
	if got != status {
		s.Fatalf("got exit status %d, want %d", got, status)
	}
	for _, text := range want {
		if !strings.Contains(out, text) {
			s.Errorf("the output does not contain %q", text)
		}
	}
	return out
}

// Reinit reinitializes a member and waits until it is streaming again.
func (s *Scenario) Reinit(m *cluster.Member) {
	s.Helper()
	before, err := os.Stat(filepath.Join(m.DataDir(), "PG_VERSION"))
	s.Must(err)
	s.MarkLogs()
	out, err := s.Pghactl("reinit", s.Options.Scope, m.Name, "--force")
	s.Logf("%s", out)
	s.Must(err)
	s.Must(s.WaitEvent(s.Ctx, m, RecoveryTimeout, cluster.JobCompleted("clone")))
	s.WaitStable()
	after, err := os.Stat(filepath.Join(m.DataDir(), "PG_VERSION"))
	s.Must(err)
	if os.SameFile(before, after) {
		s.Errorf("the data directory of %s was not replaced", m.Name)
	}
}

// RunScript runs a shell script as the postgres user in the data directory, without a controlling terminal. $1 is the
// path of a log file.
func (s *Scenario) RunScript(m *cluster.Member, script string) {
	s.Helper()
	cmd := exec.CommandContext(s.Ctx, "sh", "-c", script, "sh", filepath.Join(m.Dir(), "manual.log"))
	cmd.Dir, cmd.Env = m.DataDir(), []string{"PATH=" + PostgresBin + ":/usr/bin:/bin"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: pgtest.Credential(s.T), Setsid: true}
	if out, err := cmd.CombinedOutput(); err != nil {
		s.Fatalf("%s: %v: %s\n%s", script, err, out, s.Dump(s.Ctx))
	}
}

// WaitReported waits until want appears in the member's log, in `pghactl why` and in `pghactl list`.
func (s *Scenario) WaitReported(m *cluster.Member, want string) {
	s.Helper()
	s.Must(s.WaitLog(s.Ctx, m, ShortTimeout, want))
	s.WaitOutput(want, "why", s.Options.Scope, m.Name, "--last", "20")
	s.WaitOutput(want, "list")
}

// WaitOutput waits until the output of a pghactl command contains want. The output is unwrapped and converted to lower
// case first, so want must be in lower case.
func (s *Scenario) WaitOutput(want string, command ...string) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, ShortTimeout, fmt.Sprintf("pghactl %s to print %q", command[0], want),
		func(context.Context) (bool, string) {
			out, err := s.Pghactl(command...)
			return strings.Contains(strings.ToLower(strings.Join(strings.Fields(out), " ")), strings.ToLower(want)), fmt.Sprint(out, err)
		}))
}

// RequestRestart sends a request to the member's /restart endpoint and checks the status code.
func (s *Scenario) RequestRestart(m *cluster.Member, method string, body any, code int) {
	s.Helper()
	resp, err := m.HTTP(s.Ctx, method, "/restart", body)
	s.Must(err)
	if resp.Code != code {
		s.Errorf("%s /restart of %s: got %v, want %d", method, m.Name, resp, code)
	}
}

// WaitRoleChanges waits until exactly n role changes are recorded, and returns the last.
func (s *Scenario) WaitRoleChanges(n int) history.RoleChange {
	s.Helper()
	var doc struct {
		Changes []history.RoleChange `json:"role_changes"`
	}
	s.Must(s.WaitFor(s.Ctx, ShortTimeout, fmt.Sprint(n, " role changes"), func(context.Context) (bool, string) {
		out, err := s.Pghactl("history", "-o", "json")
		return err == nil && json.Unmarshal([]byte(out), &doc) == nil && len(doc.Changes) == n, fmt.Sprint(out, err)
	}))
	return doc.Changes[n-1]
}

// StartPghactl runs pghactl in the background. The channel receives its error with its output.
func (s *Scenario) StartPghactl(args ...string) <-chan error {
	done := make(chan error, 1)
	go func() {
		out, err := s.Pghactl(args...)
		if err != nil {
			err = errors.Join(err, errors.New(out))
		}
		done <- err
	}()
	return done
}

// WaitRule waits until the current decision of m is the given rule.
func (s *Scenario) WaitRule(m *cluster.Member, rule string) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, RecoveryTimeout, "the rule "+rule, func(ctx context.Context) (bool, string) {
		var why struct{ Now api.CurrentRule }
		text := m.Why(ctx)
		return json.Unmarshal([]byte(text), &why) == nil && why.Now.Rule == rule, text
	}))
}

// Post sends a request to the primary's agent and checks the status code and body of the response.
func (s *Scenario) Post(path string, body map[string]any, code int, text string) {
	s.Helper()
	var primary *cluster.Member
	s.Must(s.WaitFor(s.Ctx, ShortTimeout, "a primary", func(ctx context.Context) (bool, string) {
		primary = s.Primary(ctx)
		return primary != nil, "none"
	}))
	resp, err := primary.HTTP(s.Ctx, http.MethodPost, path, body)
	s.Must(err)
	if resp.Code != code || !strings.Contains(resp.Body, text) {
		s.Errorf("POST %s %v: got %d %q, want %d with %q", path, body, resp.Code, resp.Body, code, text)
	}
}

// WaitProblem waits until the member's explanation of its state contains want.
func (s *Scenario) WaitProblem(m *cluster.Member, want string) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, ShortTimeout, m.Name+" to report: "+want, func(ctx context.Context) (bool, string) {
		why := m.Why(ctx)
		return strings.Contains(why, want), why
	}))
}
