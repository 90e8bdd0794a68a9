//go:build integration

package harness

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// WipeStandby returns a standby that is powered off and has no data. Its agent has stopped cleanly, so that the next
// one need not wait for its lease.
func (s *Scenario) WipeStandby() *cluster.Member {
	s.Helper()
	m := s.Standby()
	s.Must(m.Stop(s.Ctx))
	return s.Wipe(m)
}

// DelayCheckpointer delays each use of a system call by the checkpointer of m, until release is called.
func (s *Scenario) DelayCheckpointer(m *cluster.Member, call string, delay time.Duration) (release func()) {
	s.Helper()
	pid := strconv.Itoa(s.ServerProcess(m, "checkpointer").PID)
	strace := exec.CommandContext(s.Ctx, "strace", "-qq", "-o", os.DevNull, "-p", pid, "-e", "trace="+call,
		"-e", fmt.Sprintf("inject=%s:delay_enter=%d", call, delay.Microseconds()))
	s.Must(strace.Start())
	s.Must(s.WaitFor(s.Ctx, ShortTimeout, "strace to attach", func(context.Context) (bool, string) {
		status, err := os.ReadFile(filepath.Join("/proc", pid, "status"))
		return err == nil && !strings.Contains(string(status), "TracerPid:\t0\n"), fmt.Sprint(err)
	}))
	return func() { _, _ = strace.Process.Kill(), strace.Wait() }
}

// FillThreeQuarters fills the volume of m to 75%.
func (s *Scenario) FillThreeQuarters(m *cluster.Member) {
	s.Helper()
	size, free, err := datadir.VolumeSpace(m.Volume())
	s.Must(err)
	s.Must(os.WriteFile(filepath.Join(m.Volume(), "ballast"), make([]byte, free-size/4), 0o600))
}

func (s *Scenario) WaitNewPostmaster(m *cluster.Member, old int) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, RecoveryTimeout, "a restart of "+m.Name, func(context.Context) (bool, string) {
		now := m.PostmasterPID()
		return now != 0 && now != old, fmt.Sprint("postmaster ", now)
	}))
}

// CrashBackend kills a backend of m, so that the postmaster restarts all others. It returns false if m is not, or no
// longer, the primary.
func (s *Scenario) CrashBackend(m *cluster.Member) bool {
	s.Helper()
	text, err := m.SQLOnce(s.Ctx, "SELECT pg_backend_pid() WHERE NOT pg_is_in_recovery()")
	pid, _ := strconv.Atoi(text)
	return err == nil && pid > 0 && syscall.Kill(pid, syscall.SIGKILL) == nil
}

// RestartAgent restarts the agent without PostgreSQL, as a service manager does.
func (s *Scenario) RestartAgent(m *cluster.Member) {
	s.Helper()
	s.Must(syscall.Kill(m.AgentPID(), syscall.SIGUSR1))
	select {
	case <-m.Exited():
	case <-time.After(ShortTimeout):
		s.Fatalf("the agent of %s did not exit", m.Name)
	}
	s.Must(m.Start())
}

// AllButEtcd selects a host's processes for faults of several members that the consensus store must survive.
const AllButEtcd = cluster.Node &^ cluster.EtcdProcess

// KillAllButEtcd is like Crash, but the hosts' etcd members keep running.
func (s *Scenario) KillAllButEtcd(members ...*cluster.Member) {
	s.Helper()
	for _, m := range members {
		s.Must(m.Freeze(s.Ctx, AllButEtcd)) // so that no process reacts to the death of another
		s.Must(m.Kill9(s.Ctx, AllButEtcd))
		s.Must(m.Thaw(s.Ctx))
	}
}

// IsolatePrimary partitions the primary from all other hosts. Another member must take over, and by then the old
// primary must have stepped down based on its local clock alone.
func (s *Scenario) IsolatePrimary(p LossPolicy) {
	s.Helper()
	w := s.NewWriter(cluster.WriterOptions{})
	witness := s.NewWitness()
	old := s.WaitStable()
	fault := cluster.Mono()
	s.Must(old.Partition(s.Ctx, cluster.FromEveryone))
	successor, err := s.WaitPrimary(s.Ctx, PromoteTimeout, old)
	s.Must(err)
	if code := old.LocalCode(s.Ctx, "/primary"); code == http.StatusOK {
		s.Errorf("UNSAFE: %s still reports itself as primary locally after %s was promoted", old.Name, successor.Name)
	}
	s.WaitWritesOn(w, successor)
	s.Outage(w, fault)
	s.Must(old.Heal(s.Ctx))
	s.CheckLedger(p, fault, w, witness)
}

// Wipe powers a member off and deletes its data and state directories.
func (s *Scenario) Wipe(m *cluster.Member) *cluster.Member {
	s.Helper()
	s.Must(m.Crash(s.Ctx))
	s.Must(os.RemoveAll(m.DataDir()))
	s.Must(os.RemoveAll(m.StateDir()))
	// A new host has no lock file. Here it would name the killed postmaster, which may not have been reaped yet.
	locks, err := filepath.Glob(filepath.Join(m.SocketDir(), "*.lock"))
	s.Must(err)
	for _, lock := range locks {
		s.Must(os.Remove(lock))
	}
	return m
}

// FailingRewind creates a PostgreSQL binary directory in which pg_rewind always fails.
func (s *Scenario) FailingRewind(m *cluster.Member) string {
	s.Helper()
	dir := filepath.Join(m.Dir(), "bin")
	s.Must(os.MkdirAll(dir, 0o755))
	programs, err := os.ReadDir(s.Options.PostgresBin)
	s.Must(err)
	for _, p := range programs {
		if p.Name() != "pg_rewind" {
			s.Must(os.Symlink(filepath.Join(s.Options.PostgresBin, p.Name()), filepath.Join(dir, p.Name())))
		}
	}
	s.ReplaceRewind(dir, "echo 'pg_rewind: error: failure injected by the test' >&2\nexit 1\n")
	return dir
}

func (s *Scenario) ReplaceRewind(dir, script string) {
	s.Helper()
	s.Must(pgtest.WriteProgram(filepath.Join(dir, "pg_rewind"), []byte("#!/bin/sh\n"+script)))
}

// ServerProcess finds a PostgreSQL process by its title, waiting until the process has set it.
func (s *Scenario) ServerProcess(m *cluster.Member, title string) (found cluster.Process) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, ShortTimeout, "the "+title+" of "+m.Name, func(context.Context) (bool, string) {
		all, err := m.Processes(cluster.Server)
		i := slices.IndexFunc(all, func(p cluster.Process) bool { return strings.Contains(strings.Join(p.Args, " "), title) })
		if i >= 0 {
			found = all[i]
		}
		return i >= 0, fmt.Sprint(all, err)
	}))
	return found
}

// EndAgent ends an agent that has a stand-in, and waits for it to exit.
func (s *Scenario) EndAgent(m *cluster.Member, signal unix.Signal) {
	s.Helper()
	s.WaitStandIns(m, 1)
	s.Must(unix.Kill(m.AgentPID(), signal))
	s.Must(s.WaitFor(s.Ctx, ShortTimeout, "the agent to exit", func(context.Context) (bool, string) {
		return !m.Running(), "still running"
	}))
}

// FaultFunc injects a fault into a member, or undoes one.
type FaultFunc func(*cluster.Member, context.Context) error
