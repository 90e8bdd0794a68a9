//go:build integration && interop

package interop

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// patroni returns the path of a Patroni program, from the checkout in $PATRONI_REPO if set and from the Debian package
// otherwise.
func patroni(t *testing.T, program string) string {
	t.Helper()
	repo := os.Getenv("PATRONI_REPO")
	if repo == "" {
		return "/usr/bin/" + program
	}
	entryPoint := map[string]string{"patroni": "patroni.__main__ import main", "patronictl": "patroni.ctl import ctl as main"}[program]
	path := filepath.Join(t.TempDir(), program)
	text := fmt.Sprintf("#!/usr/bin/python3\nimport sys\nsys.path.insert(0, %q)\nfrom %s\nif __name__ == '__main__':\n    main()\n", repo, entryPoint)
	if err := pgtest.WriteProgram(path, []byte(text)); err != nil {
		t.Fatal(err)
	}
	return path
}

// supportsQuorum reports whether Patroni is version 4.0 or later. The Debian package is older.
func supportsQuorum(t *testing.T) bool {
	t.Helper()
	out, err := exec.Command(patroni(t, "patroni"), "--version").Output()
	if err != nil {
		t.Fatal(err)
	}
	return string(out) >= "patroni 4"
}

// patroniOptions adapts o for a cluster that Patroni starts.
func patroniOptions(o cluster.Options) cluster.Options {
	o.PatroniConfig = true
	o.HAProxy = true
	o.AsPostgres = true
	o.Idle = true
	// Patroni queries PostgreSQL for each check, so it keeps its usual timeout.
	o.ProxyChecks = "timeout check 5s\n    default-server inter 500ms rise 1 fall 2"
	// The tests wait for leases and for Patroni's next loop. It accepts no shorter ttl or retry_timeout.
	o.TTL = 20 * time.Second
	o.LoopWait = 2 * time.Second
	o.RetryTimeout = 3 * time.Second
	return o
}

// newPatroniScenario starts a cluster that is managed by Patroni.
func newPatroniScenario(t *testing.T, o cluster.Options) (s *harness.Scenario, program string) {
	t.Helper()
	s, program = harness.New(t, patroniOptions(o)), patroni(t, "patroni")
	for _, m := range s.Members {
		s.Must(m.Install(program))
		s.Must(m.Start())
	}
	return s, program
}

// TestPatroni_InPlaceMigration runs the commands in docs/how-to/replace-patroni-daemon.md, in both directions, and checks
// that a connected client is not affected.
func TestPatroni_InPlaceMigration(t *testing.T) {
	for _, mode := range []cluster.Mode{cluster.Asynchronous, cluster.Synchronous} {
		t.Run(string(mode), func(t *testing.T) {
			t.Parallel()
			o := cluster.Options{Scope: "main", DCS: map[string]any{"slots": map[string]any{"archive": map[string]any{"type": "physical"}}}}
			o.Mode = mode
			s, patroni := newPatroniScenario(t, o)
			agent := s.Options.Agent
			s.Step("from Patroni to pgha", func(s *harness.Scenario) { migrateInPlace(s, agent, 0) })
			s.Step("from pgha back to Patroni", func(s *harness.Scenario) {
				migrateInPlace(s, patroni, 0)
				s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the fencers to exit", func(context.Context) (bool, string) {
					left := 0
					for _, m := range s.Members {
						fencers, err := m.Processes(cluster.Fencers)
						s.Must(err)
						left += len(fencers)
					}
					return left == 0, fmt.Sprint(left, " processes")
				}))
			})
			s.Step("to pgha again, with a different leader whose key expires first", func(s *harness.Scenario) {
				s.SwitchTo(nil)
				migrateInPlace(s, agent, s.Options.TTL)
			})
			s.Step("switchover after the migration", func(s *harness.Scenario) { s.SwitchTo(nil) })
		})
	}
}

// migrateInPlace replaces the manager of each running server by program, the leader last. If gap is positive, the
// leader's new manager starts only after the leader key has expired, which may take up to gap.
func migrateInPlace(s *harness.Scenario, program string, gap time.Duration) {
	s.Helper()
	primary := s.WaitStable()
	// the same user as in their systemd units
	s.Options.AsPostgres = program != s.Options.Agent
	// through HAProxy, like a real client
	w := s.NewWriter(cluster.WriterOptions{ConnectTimeout: harness.ShortTimeout, StatementTimeout: harness.ShortTimeout})
	fault := cluster.Mono()
	commands := migrationCommands(s, primary, program)
	runCommands(s, commands[0], nil, program)
	for _, m := range append(s.Others(primary), primary) {
		if m == primary && gap > 0 {
			runCommands(s, commands[1][:2], m, program)
			s.Must(s.WaitFor(s.Ctx, gap+harness.ShortTimeout, "the leader key to expire", func(ctx context.Context) (bool, string) {
				leader, err := s.Get(ctx, "leader")
				return err == nil && leader == "", leader
			}))
			runCommands(s, commands[1][2:3], m, program)
			break // the cluster may be resumed before the new manager responds
		}
		runCommands(s, commands[1], m, program)
	}
	runCommands(s, commands[2], nil, program)
	s.WaitStable()
	runCommands(s, commands[3], nil, program)
	s.CheckNoFailedWrites(w)
	s.CheckSameServer(w, fault) // same server, no restart
	for _, m := range s.Members {
		if now, err := m.Status(s.Ctx); err != nil || now.PendingRestart {
			s.Errorf("%s: %+v, %v", m.Name, now, err)
		}
	}
	s.WaitSlot(primary, "archive", "true")
	s.CheckLedger(harness.NoLoss, fault, w, nil)
}

// migrationCommands returns the groups of commands in docs/how-to/replace-patroni-daemon.md.
func migrationCommands(s *harness.Scenario, primary *cluster.Member, program string) (groups [][]string) {
	s.Helper()
	text, err := os.ReadFile("../../../docs/how-to/replace-patroni-daemon.md")
	s.Must(err)
	_, block, _ := strings.Cut(string(text), "\n## Take over running servers\n")
	_, block, _ = strings.Cut(block, "\n```sh\n")
	block, _, _ = strings.Cut(block, "\n```\n")
	block = strings.ReplaceAll(block, "primary/a", "primary/"+primary.Name)
	if program != s.Options.Agent {
		block = strings.NewReplacer("patronictl", "pghactl", "pghactl", "patronictl", "pgha-agent", "patroni",
			"patroni", "pgha-agent").Replace(block)
	}
	for p := range strings.SplitSeq(block, "\n\n") {
		groups = append(groups, strings.Split(p, "\n"))
	}
	if len(groups) != 4 || len(groups[1]) != 4 {
		s.Fatalf("docs/how-to/replace-patroni-daemon.md must have four groups of commands (before, per host, after, "+
			"final), the second with four lines:\n%s", block)
	}
	return groups
}

// runCommands runs lines in a shell on behalf of a member's host. systemctl and socat are replaced by stubs that record
// the request, which is then applied to the test cluster.
func runCommands(s *harness.Scenario, lines []string, m *cluster.Member, program string) {
	s.Helper()
	dir := s.TempDir()
	requestFile := filepath.Join(dir, "request")
	for name, body := range map[string]string{
		"pghactl":    fmt.Sprintf(`exec %s -c %s "$@"`, s.Options.Ctl, s.CtlConfig()),
		"patronictl": fmt.Sprintf(`exec %s -c %s "$@"`, patroni(s.T, "patronictl"), s.CtlConfig()),
		"systemctl":  `echo "$@" >` + requestFile,
		"socat":      "cat >" + requestFile,
	} {
		s.Must(pgtest.WriteProgram(filepath.Join(dir, name), []byte("#!/bin/sh\n"+body+"\n")))
	}
	before, after := "patroni", "pgha-agent"
	if program != s.Options.Agent {
		before, after = after, before
	}
	for _, line := range lines {
		s.Must(os.WriteFile(requestFile, nil, 0o644))
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, line, func(context.Context) (bool, string) {
			out, err := s.Cluster.Run("env", "PATH="+dir+":"+os.Getenv("PATH"), "sh", "-c", line)
			s.Must(err)
			return !strings.Contains(line, " version ") ||
				regexp.MustCompile(`(?m)^`+m.Name+`: (pgha|Patroni) .* PostgreSQL \d`).MatchString(out), out
		}))
		request, err := os.ReadFile(requestFile)
		s.Must(err)
		switch request := strings.TrimSpace(string(request)); request {
		case "":
		case "disable --now " + before:
			s.Must(m.Stop(s.Ctx))
		case "enable --now " + after:
			s.Must(errors.Join(m.Install(program), m.Start()))
		default:
			haproxy(s, request)
		}
	}
}

// haproxy sends a command to HAProxy's admin socket.
func haproxy(s *harness.Scenario, command string) {
	s.Helper()
	conn, err := net.Dial("unix", filepath.Join(s.Dir, "haproxy.sock"))
	s.Must(err)
	defer func() { _ = conn.Close() }()
	_, err = fmt.Fprintln(conn, command)
	s.Must(err)
	if output, err := io.ReadAll(conn); err != nil || strings.TrimSpace(string(output)) != "" {
		s.Fatalf("HAProxy command %s returned %q, %v", command, output, err)
	}
}
