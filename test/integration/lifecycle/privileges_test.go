//go:build integration

package lifecycle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/priority"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestRoot_DropsPrivileges starts the agent as root. Only one server is involved.
func TestRoot_DropsPrivileges(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{Names: []string{"a"}, Network: cluster.Namespaces})
	s.Step("no process stays root", checkUnprivileged)
	s.Step("only the agent has precedence", checkPrecedence)
}

func checkUnprivileged(s *harness.Scenario) {
	m := s.WaitStable()
	uid := fmt.Sprint(pgtest.Credential(s.T).Uid)
	for _, kind := range []cluster.Kind{cluster.Agent, cluster.Fencers, cluster.Postmaster} {
		s.CheckNetAdmin(m, kind, kind == cluster.Fencers)
		found, err := m.Processes(kind)
		s.Must(err)
		for _, p := range found {
			status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.PID))
			s.Must(err)
			if !strings.Contains(string(status), "Uid:"+strings.Repeat("\t"+uid, 4)) ||
				kind != cluster.Fencers && !strings.Contains(string(status), "CapPrm:\t0000000000000000") {
				s.Errorf("%s is privileged:\n%s", kind, status)
			}
		}
	}
	if group, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", m.PostmasterPID())); !strings.Contains(string(group), "/pgha-") {
		s.Errorf("PostgreSQL has no cgroup of its own: %s, %v", group, err)
	}
}

// TestRoot_IgnoresLinksOfPostgres points the data directory at a directory of another user, and its parent at one of
// root. The agent must neither become that user nor create anything there.
func TestRoot_IgnoresLinksOfPostgres(t *testing.T) {
	t.Parallel()
	for name, owner := range map[string]int{"data directory": 1, "parent": 0} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := harness.New(t, cluster.Options{Names: []string{"a"}, Idle: true}) // only one server is involved
			m := s.Members[0]
			target, link := filepath.Join(s.Dir, "foreign"), m.DataDir()
			if name == "parent" {
				link = m.Volume()
			}
			s.Must(errors.Join(os.Mkdir(target, 0o755), os.Chown(target, owner, owner), os.RemoveAll(link), os.Symlink(target, link)))
			s.Must(m.Start())
			s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the agent to refuse the directory", func(context.Context) (bool, string) {
				log, _ := os.ReadFile(m.LogFile())
				return strings.Contains(string(log), "as user postgres"), string(log)
			}))
			if created, err := os.ReadDir(target); err != nil || len(created) > 0 {
				s.Errorf("the target of the link contains %v, %v", created, err)
			}
		})
	}
}

// TestRoot_DoesNotRunProgramsOfPostgres checks the commands that an administrator runs as root.
func TestRoot_DoesNotRunProgramsOfPostgres(t *testing.T) {
	t.Parallel()
	bin, err := cluster.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	dir := pgtest.Dir(t)
	file, record := filepath.Join(t.TempDir(), "a.yml"), filepath.Join(dir, "user")
	text := "{scope: s, name: a, etcd3: {host: '127.0.0.1:1'}, restapi: {listen: '127.0.0.1:2', connect_address: '10.0.0.1:2'}, " +
		"postgresql: {listen: '127.0.0.1:3', connect_address: '10.0.0.1:3', data_dir: " + dir + "/data, bin_dir: " + dir + ", " +
		"authentication: {superuser: {username: postgres, password: x}, replication: {username: r, password: y}}}}"
	script := "#!/bin/sh\nid -un >" + record + "\necho 'postgres (PostgreSQL) 15.1'\n"
	if err := errors.Join(os.WriteFile(file, []byte(text), 0o600), pgtest.WriteProgram(dir+"/postgres", []byte(script))); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{
		{"--validate-config", file},
		{"init", "--dry-run", "--hosts", "192.0.2.1", "--address", "192.0.2.1", "--name", "a", "--bin-dir", dir},
	} {
		out, _ := exec.CommandContext(t.Context(), filepath.Join(bin, "pgha-agent"), args...).CombinedOutput()
		if user, err := os.ReadFile(record); string(user) != "postgres\n" {
			t.Errorf("%s ran the program as %q (%v):\n%s", args[0], user, err, out)
		}
		_ = os.Remove(record)
	}
}

// checkPrecedence also replaces the fencers, because the agent starts new ones without capabilities.
func checkPrecedence(s *harness.Scenario) {
	m := s.WaitStable()
	base, err := priority.NiceOf(0)
	s.Must(err)
	raised := cmp.Or(base, priority.Nice) // the agent keeps a value that was chosen for it
	checkNice(s, m, cluster.Postmaster|cluster.Backend, base)

	old := m.PostmasterPID()
	s.Must(m.Kill9(s.Ctx, cluster.Fencers|cluster.Postmaster|cluster.Backend))
	s.Must(s.WaitFor(s.Ctx, harness.PromoteTimeout, "a new server", func(ctx context.Context) (bool, string) {
		_, err := m.SQL(ctx, "SELECT 1")
		return err == nil && m.PostmasterPID() != old, fmt.Sprint(err)
	}))
	checkNice(s, m, cluster.Postmaster|cluster.Backend, base)
	checkNice(s, m, cluster.Agent, raised)
	checkNice(s, m, cluster.StandIn, raised)
}

// checkNice checks the nice value of every thread of the given processes.
func checkNice(s *harness.Scenario, m *cluster.Member, kinds cluster.Kind, want int) {
	s.Helper()
	found, err := m.Processes(kinds)
	if err != nil || len(found) == 0 {
		s.Errorf("found no %s: %v", kinds, err)
	}
	for _, p := range found {
		threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", p.PID)) // it may have exited
		for _, thread := range threads {
			id, _ := strconv.Atoi(thread.Name())
			if got, err := priority.NiceOf(id); err == nil && got != want {
				s.Errorf("thread %d of %s has the nice value %d, want %d", id, kinds, got, want)
			}
		}
	}
}
