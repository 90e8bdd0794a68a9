//go:build integration

package lifecycle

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
	"github.com/pgha/pgha/test/integration/harness"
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

func TestUnsupportedVersion_ReportedByAllCommands(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	dir, repository := pgtest.Dir(t), pgtest.Dir(t)
	path := "PATH=" + dir + ":" + os.Getenv("PATH")
	disguise(t, dir, "pgbackrest", "")
	s := harness.New(t, cluster.Options{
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

	s.Step("the installed versions are supported", func(s *harness.Scenario) {
		s.Must(s.WaitFor(s.Ctx, time.Minute, "all agents to read the version", func(context.Context) (bool, string) {
			runs, err := os.ReadFile(dir + "/pgbackrest.runs")
			return len(runs) >= len(s.Members), fmt.Sprint(len(runs), err)
		}))
		out, err := agent("--validate-config", a.ConfigFile())
		if list := s.CtlSucceeds("list"); err != nil || strings.Contains(out+list, "supported") {
			s.Errorf("got %v: %s", err, out)
		}
	})
	s.Step("running agents notice replaced programs", func(s *harness.Scenario) {
		disguise(t, dir, "haproxy", "9.1")
		disguise(t, dir, "pgbackrest", "2.44")
		s.Must(s.WaitFor(s.Ctx, 2*time.Minute, "the reports of all agents", func(context.Context) (bool, string) {
			out, err := s.Pghactl("list")
			return strings.Contains(out, "CRITICAL: a, b, c: "+oldTool) &&
				strings.Contains(out, "WARNING: a, b, c: HAProxy"), fmt.Sprint(out, err)
		}))
		next := s.SQL(a, "SELECT current_setting('server_version_num')::int / 10000 + 1")
		out, err := s.Pghactl("upgrade", "--to", next, "--check")
		s.CheckReport(out, err, true, oldTool, "or later on all members")
		// No such Patroni is available, and the member key is all that pgha reads.
		s.Must(s.Put(s.Ctx, "members/d", `{"state":"running","role":"replica","version":"2.1.7"}`))
		const oldPatroni, remedy = "d: Patroni 2.1.7 is too old (supported: 3.0 to ", "upgrade pgBackRest to version 2."
		out, err = s.Pghactl("list")
		s.CheckReport(out, err, false, "accepts writes", oldTool, remedy, newProxy, oldPatroni)
		out, err = s.Pghactl("doctor", "--timeout", "10s")
		s.CheckReport(out, err, true, oldTool, remedy, newProxy, oldPatroni)
		out, err = agent("--validate-config", a.ConfigFile())
		s.CheckReport(out, err, true, oldTool, remedy, oldPatroni)
		s.Must(s.Put(s.Ctx, "members/d", `{"state":"running","role":"replica","version":"4.0.7"}`))
	})
	s.Step("a newer version is only a warning", func(s *harness.Scenario) {
		disguise(t, dir, "pgbackrest", "9.1")
		out, err := agent("--validate-config", a.ConfigFile())
		s.CheckReport(out, err, false, "warning: pgBackRest 9.1 is newer than tested", "is valid")
	})
	s.Step("an old PgBouncer or PostgreSQL is refused", func(s *harness.Scenario) {
		disguise(t, dir, "pgbouncer", "1.17.0")
		s.Must(os.WriteFile(dir+"/password", []byte("secret"), 0o644))
		out, err := agent("pooler", "--server", a.PG(), "--no-tls", "--password-file", dir+"/password", "--dir", dir)
		s.CheckReport(out, err, true, "error: PgBouncer 1.17.0 is too old (supported: 1.18 to ")

		disguise(t, dir, filepath.Join(s.Options.PostgresBin, "postgres"), "13.9")
		s.Must(a.Reconfigure(func(file map[string]any) { file["postgresql"].(map[string]any)["bin_dir"] = dir }))
		out, err = agent("--validate-config", a.ConfigFile())
		s.CheckReport(out, err, true, "error: PostgreSQL 13.9")

		s.Must(a.Stop(s.Ctx))
		s.Must(a.Start())
		// The agent can publish its error only when the member key of its previous process has expired.
		s.Must(s.WaitFor(s.Ctx, s.Options.TTL+harness.ShortTimeout, "the agent's error", func(context.Context) (bool, string) {
			out, err = s.Pghactl("list")
			return strings.Contains(out, "cannot start"), fmt.Sprint(out, err)
		}))
		s.CheckReport(out, err, false, "PostgreSQL 13 is too old (supported: 14 to ", "upgrade PostgreSQL to version 14 or later")
	})
}
