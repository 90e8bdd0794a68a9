//go:build integration && interop

package integration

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
)

// patroni returns the path of a Patroni program, from the checkout in $PATRONI_REPO if set and from the Debian package
// otherwise.
func patroni(t *testing.T, program string) string {
	t.Helper()
	repo := os.Getenv("PATRONI_REPO")
	if repo == "" {
		return "/usr/bin/" + program
	}
	begins := map[string]string{"patroni": "patroni.__main__ import main", "patronictl": "patroni.ctl import ctl as main"}[program]
	path := filepath.Join(t.TempDir(), program)
	text := fmt.Sprintf("#!/usr/bin/python3\nimport sys\nsys.path.insert(0, %q)\nfrom %s\nif __name__ == '__main__':\n    main()\n", repo, begins)
	if err := pgtest.WriteProgram(path, []byte(text)); err != nil {
		t.Fatal(err)
	}
	return path
}

// supportsQuorum reports whether Patroni is version 4.0 or later. The Debian package is older.
func knowsQuorum(t *testing.T) bool {
	t.Helper()
	out, err := exec.Command(patroni(t, "patroni"), "--version").Output()
	if err != nil {
		t.Fatal(err)
	}
	return string(out) >= "patroni 4"
}

// newPatroniScenario starts a cluster that is managed by Patroni.
func underPatroni(t *testing.T, o cluster.Options) (s *story, program string) {
	t.Helper()
	o.HAProxy, o.AsPostgres, o.Idle = true, true, true
	o.TTL, o.LoopWait, o.RetryTimeout = 20*time.Second, 2*time.Second, 3*time.Second
	s, program = begin(t, o), patroni(t, "patroni")
	for _, m := range s.Members {
		s.ok(m.Install(program))
		s.ok(m.Start())
	}
	return s, program
}

// TestPatroni_InPlaceMigration runs the commands in docs/how-to/migrate-from-patroni.md, in both directions, and checks
// that a connected client is not affected.
func TestPatroni_InPlaceMigration(t *testing.T) {
	for _, mode := range []cluster.Mode{cluster.Asynchronous, cluster.Synchronous} {
		t.Run(string(mode), func(t *testing.T) {
			o := cluster.Options{Scope: "main", DCS: map[string]any{"slots": map[string]any{"archive": map[string]any{"type": "physical"}}}}
			if err := o.SetMode(mode); err != nil {
				t.Fatal(err)
			}
			s, patroni := underPatroni(t, o)
			agent := s.Options.Agent
			s.chapter("from Patroni to pgha", func(s *story) { s.changeHands(agent, 0) })
			s.chapter("from pgha back to Patroni", func(s *story) {
				s.changeHands(patroni, 0)
				s.ok(s.WaitFor(s.ctx, noticeTime, "the fencers to exit", func(context.Context) (bool, string) {
					left := 0
					for _, m := range s.Members {
						fencers, err := m.Processes(cluster.Fencers)
						s.ok(err)
						left += len(fencers)
					}
					return left == 0, fmt.Sprint(left, " processes")
				}))
			})
			s.chapter("to pgha again, with a different leader whose key expires first", func(s *story) {
				s.switchTo(nil)
				s.changeHands(agent, s.Options.TTL)
			})
			s.chapter("switchover after the migration", func(s *story) { s.switchTo(nil) })
		})
	}
}

// migrateInPlace replaces the manager of each running server by program, the leader last. If gap is positive, the
// leader's new manager starts only after the leader key has expired, which may take up to gap.
func (s *story) changeHands(program string, without time.Duration) {
	s.Helper()
	primary := s.settle()
	// the same user as in their systemd units
	s.Options.AsPostgres = program != s.Options.Agent
	// through HAProxy, like a real client
	w := s.load(cluster.WriterOptions{ConnectTimeout: noticeTime, StatementTimeout: noticeTime})
	fault := cluster.Mono()
	way := s.way(primary, program)
	s.types(way[0], nil, program)
	for _, m := range append(s.Others(primary), primary) {
		if m == primary && without > 0 {
			s.types(way[1][:2], m, program)
			s.ok(s.WaitFor(s.ctx, without+noticeTime, "the leader key to expire", func(ctx context.Context) (bool, string) {
				leader, err := s.Get(ctx, "leader")
				return err == nil && leader == "", leader
			}))
			s.types(way[1][2:3], m, program)
			break // the cluster may be resumed before the new manager responds
		}
		s.types(way[1], m, program)
	}
	s.types(way[2], nil, program)
	s.settle()
	s.types(way[3], nil, program)
	s.unfailing(w)
	s.steady(w, fault) // same server, no restart
	for _, m := range s.Members {
		if now, err := m.Status(s.ctx); err != nil || now.PendingRestart {
			s.Errorf("%s: %+v, %v", m.Name, now, err)
		}
	}
	s.slot(primary, "archive", "true")
	s.judge(nothingLost, fault, w, nil)
}

// migrationCommands returns the groups of commands in docs/how-to/migrate-from-patroni.md.
func (s *story) way(primary *cluster.Member, program string) (paragraphs [][]string) {
	s.Helper()
	text, err := os.ReadFile("../../docs/how-to/migrate-from-patroni.md")
	s.ok(err)
	_, block, _ := strings.Cut(string(text), "\n## Take over running servers\n")
	_, block, _ = strings.Cut(block, "\n```sh\n")
	block, _, _ = strings.Cut(block, "\n```\n")
	block = strings.ReplaceAll(block, "primary/a", "primary/"+primary.Name)
	if program != s.Options.Agent {
		block = strings.NewReplacer("patronictl", "pghactl", "pghactl", "patronictl", "pgha-agent", "patroni", "patroni", "pgha-agent").Replace(block)
	}
	for p := range strings.SplitSeq(block, "\n\n") {
		paragraphs = append(paragraphs, strings.Split(p, "\n"))
	}
	if len(paragraphs) != 4 || len(paragraphs[1]) != 4 {
		s.Fatalf("docs/how-to/migrate-from-patroni.md must have four groups of commands (before, per host, after, "+
			"final), the second with four lines:\n%s", block)
	}
	return paragraphs
}

// runCommands runs lines in a shell on behalf of a member's host. systemctl and socat are replaced by stubs that record
// the request, which is then applied to the test cluster.
func (s *story) types(lines []string, m *cluster.Member, program string) {
	s.Helper()
	dir := s.TempDir()
	asked := filepath.Join(dir, "asked")
	for name, does := range map[string]string{
		"pghactl":    fmt.Sprintf(`exec %s -c %s "$@"`, s.Options.Ctl, s.CtlConfig()),
		"patronictl": fmt.Sprintf(`exec %s -c %s "$@"`, patroni(s.T, "patronictl"), s.CtlConfig()),
		"systemctl":  `echo "$@" >` + asked,
		"socat":      "cat >" + asked,
	} {
		s.ok(pgtest.WriteProgram(filepath.Join(dir, name), []byte("#!/bin/sh\n"+does+"\n")))
	}
	before, after := "patroni", "pgha-agent"
	if program != s.Options.Agent {
		before, after = after, before
	}
	for _, line := range lines {
		s.ok(os.WriteFile(asked, nil, 0o644))
		s.ok(s.WaitFor(s.ctx, healTime, line, func(context.Context) (bool, string) {
			says, err := s.Cluster.Run("env", "PATH="+dir+":"+os.Getenv("PATH"), "sh", "-c", line)
			s.ok(err)
			return !strings.Contains(line, " version ") || regexp.MustCompile(`(?m)^`+m.Name+`: (pgha|Patroni) .* PostgreSQL \d`).MatchString(says), says
		}))
		did, err := os.ReadFile(asked)
		s.ok(err)
		switch did := strings.TrimSpace(string(did)); did {
		case "":
		case "disable --now " + before:
			s.ok(m.Stop(s.ctx))
		case "enable --now " + after:
			s.ok(errors.Join(m.Install(program), m.Start()))
		default:
			s.haproxy(did)
		}
	}
}

func (s *story) ctl(command ...string) {
	s.Helper()
	if out, err := s.Pghactl(command...); err != nil {
		s.Fatalf("pghactl %s: %v\n%s", command, err, out)
	}
}

// haproxy sends a command to HAProxy's admin socket.
func (s *story) haproxy(command string) {
	s.Helper()
	conn, err := net.Dial("unix", filepath.Join(s.Dir, "haproxy.sock"))
	s.ok(err)
	defer func() { _ = conn.Close() }()
	_, err = fmt.Fprintln(conn, command)
	s.ok(err)
	if said, err := io.ReadAll(conn); err != nil || strings.TrimSpace(string(said)) != "" {
		s.Fatalf("HAProxy command %s returned %q, %v", command, said, err)
	}
}
