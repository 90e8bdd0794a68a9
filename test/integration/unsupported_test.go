//go:build integration

package integration

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// disguise installs a wrapper in dir that runs the real program, but replaces the version that it prints. An empty
// version leaves it unchanged. The wrapper adds a line to the file NAME.runs for each request for the version.
func disguise(t *testing.T, dir, program, version string) {
	t.Helper()
	installed, err := exec.LookPath(program)
	if err != nil {
		t.Fatal(err)
	}
	if version == "" {
		version = "&"
	}
	path := filepath.Join(dir, filepath.Base(program))
	script := fmt.Sprintf("#!/bin/sh\ncase $* in version | --version | -v) ;; *) exec %s \"$@\" ;; esac\n"+
		"echo >>$0.runs\n%[1]s \"$@\" | sed '1s/[0-9][0-9.]*/%s/'\n", installed, version)
	if err := errors.Join(pgtest.WriteProgram(path+".new", []byte(script)), os.Rename(path+".new", path)); err != nil {
		t.Fatal(err)
	}
}

// checkReport checks the output and the exit status of a command.
func (s *scenario) checkReport(out string, err error, fails bool, want ...string) {
	s.Helper()
	s.Log("\n" + out)
	if fails != (err != nil) {
		s.Errorf("got %v, want failure: %t", err, fails)
	}
	for _, text := range want {
		if !strings.Contains(strings.Join(strings.Fields(out), " "), text) {
			s.Errorf("the output lacks %q", text)
		}
	}
	for line := range strings.Lines(out) {
		if strings.Contains(line, "support") && len(line) > 101 {
			s.Errorf("line is wider than 100 columns: %s", line)
		}
	}
}

func TestUnsupportedVersion_ReportedByAllCommands(t *testing.T) {
	t.Parallel()
	dir, repository := pgtest.Dir(t), pgtest.Dir(t)
	path := "PATH=" + dir + ":" + os.Getenv("PATH")
	disguise(t, dir, "pgbackrest", "")
	s := newScenario(t, cluster.Options{
		HAProxy: true,
		Env:     func(string) []string { return []string{path} },
		Config: func(_ string, file map[string]any) {
			cluster.Section(file, "pgha", "declared", "pgha")["backup"] = repository
		},
	})
	a := s.Member("a")
	agent := func(args ...string) (string, error) {
		out, err := exec.Command("env", append([]string{path, s.Options.Agent}, args...)...).CombinedOutput()
		return string(out), err
	}
	const oldTool, newProxy = "pgBackRest 2.44 is too old", "HAProxy 9.1 is newer than tested (supported: 2.6 to "

	s.step("the installed versions are supported", func(s *scenario) {
		s.must(s.WaitFor(s.ctx, time.Minute, "all agents to read the version", func(context.Context) (bool, string) {
			runs, err := os.ReadFile(dir + "/pgbackrest.runs")
			return len(runs) >= len(s.Members), fmt.Sprint(len(runs), err)
		}))
		out, err := agent("--validate-config", a.ConfigFile())
		if list := s.ctlSucceeds("list"); err != nil || strings.Contains(out+list, "supported") {
			s.Errorf("got %v: %s", err, out)
		}
	})
	s.step("running agents notice replaced programs", func(s *scenario) {
		disguise(t, dir, "haproxy", "9.1")
		disguise(t, dir, "pgbackrest", "2.44")
		s.must(s.WaitFor(s.ctx, 2*time.Minute, "the reports of all agents", func(context.Context) (bool, string) {
			out, err := s.Pghactl("list")
			return strings.Contains(out, "CRITICAL: a, b, c: "+oldTool) &&
				strings.Contains(out, "WARNING: a, b, c: HAProxy"), fmt.Sprint(out, err)
		}))
		next := s.sql(a, "SELECT current_setting('server_version_num')::int / 10000 + 1")
		out, err := s.Pghactl("upgrade", "--to", next, "--check")
		s.checkReport(out, err, true, oldTool, "or later on all members")
		// No such Patroni is available, and the member key is all that pgha reads.
		s.must(s.Put(s.ctx, "members/d", `{"state":"running","role":"replica","version":"2.1.7"}`))
		const oldPatroni, remedy = "d: Patroni 2.1.7 is too old (supported: 3.0 to ", "upgrade pgBackRest to version 2."
		out, err = s.Pghactl("list")
		s.checkReport(out, err, false, "accepts writes", oldTool, remedy, newProxy, oldPatroni)
		out, err = s.Pghactl("doctor", "--timeout", "10s")
		s.checkReport(out, err, true, oldTool, remedy, newProxy, oldPatroni)
		out, err = agent("--validate-config", a.ConfigFile())
		s.checkReport(out, err, true, oldTool, remedy, oldPatroni)
		s.must(s.Put(s.ctx, "members/d", `{"state":"running","role":"replica","version":"4.0.7"}`))
	})
	s.step("a newer version is only a warning", func(s *scenario) {
		disguise(t, dir, "pgbackrest", "9.1")
		out, err := agent("--validate-config", a.ConfigFile())
		s.checkReport(out, err, false, "warning: pgBackRest 9.1 is newer than tested", "is valid")
	})
	s.step("an old PgBouncer or PostgreSQL is refused", func(s *scenario) {
		disguise(t, dir, "pgbouncer", "1.17.0")
		s.must(os.WriteFile(dir+"/password", []byte("secret"), 0o644))
		out, err := agent("pooler", "--server", a.PG(), "--no-tls", "--password-file", dir+"/password", "--dir", dir)
		s.checkReport(out, err, true, "error: PgBouncer 1.17.0 is too old (supported: 1.18 to ")

		disguise(t, dir, filepath.Join(s.Options.PostgresBin, "postgres"), "13.9")
		s.must(a.Reconfigure(func(file map[string]any) { file["postgresql"].(map[string]any)["bin_dir"] = dir }))
		out, err = agent("--validate-config", a.ConfigFile())
		s.checkReport(out, err, true, "error: PostgreSQL 13.9")

		s.must(a.Stop(s.ctx))
		s.must(a.Start())
		// The agent can publish its error only when the member key of its previous process has expired.
		s.must(s.WaitFor(s.ctx, s.Options.TTL+shortTimeout, "the agent's error", func(context.Context) (bool, string) {
			out, err = s.Pghactl("list")
			return strings.Contains(out, "cannot start"), fmt.Sprint(out, err)
		}))
		s.checkReport(out, err, false, "PostgreSQL 13 is too old (supported: 14 to ", "upgrade PostgreSQL to version 14 or later")
	})
}
