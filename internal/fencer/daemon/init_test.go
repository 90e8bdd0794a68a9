package daemon

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// container is a fencer that runs as PID 1 of a PID namespace.
type container struct {
	*fixture
	cmd *exec.Cmd
	out lockedBuffer
}

type lockedBuffer struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (l *lockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.Write(p)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.String()
}

func startContainer(t *testing.T, b *fixture, agent ...string) *container {
	t.Helper()
	must(t, os.MkdirAll(b.run, 0o700))
	c := &container{fixture: b}
	self, err := os.Executable()
	must(t, err)
	args := slices.Concat([]string{self, "init", b.run, b.data}, agent)
	c.cmd = exec.CommandContext(t.Context(), args[0], args[1:]...)
	c.cmd.Env = append(os.Environ(), "PGHA_TEST_ROOT="+b.root)
	c.cmd.Stdout, c.cmd.Stderr = &c.out, &c.out
	c.cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWPID, Unshareflags: syscall.CLONE_NEWNS, Setsid: true,
	}
	must(t, c.cmd.Start())
	t.Cleanup(func() {
		_ = c.cmd.Process.Kill() // kills the whole namespace
		_ = c.cmd.Wait()
		if t.Failed() {
			t.Logf("output of the container:\n%s", c.out.String())
		}
	})
	return c
}

// code waits for the container to exit and returns its status.
func (c *container) code() int {
	c.t.Helper()
	done := make(chan error, 1)
	go func() { done <- c.cmd.Wait() }()
	select {
	case err := <-done:
		var exit *exec.ExitError
		if err != nil && !errors.As(err, &exit) {
			c.t.Fatal(err)
		}
		return c.cmd.ProcessState.ExitCode()
	case <-time.After(20 * time.Second):
		c.t.Fatal("the container did not exit")
		return 0
	}
}

func (c *container) lines(text string) int { return strings.Count(c.out.String(), text) }

func TestInit_SupervisesAgent(t *testing.T) {
	b := newFixture(t)
	script := filepath.Join(b.root, "agent.sh")
	must(t, pgtest.WriteProgram(script, []byte(`#!/bin/sh
(sleep 0.05 &) # an orphan for PID 1 to reap
n=$(cat "$1" 2>/dev/null || echo 0); n=$((n+1)); echo $n >"$1"
trap 'echo got hup' HUP
trap 'exit 7' TERM
trap 'exit 0' USR1
echo run $n
[ $n -lt 3 ] && exit 1
while :; do sleep 0.02; done
`)))
	c := startContainer(t, b, script, filepath.Join(b.root, "count"))
	c.wait("third run", func() (bool, string) { return c.lines("run 3") == 1, c.out.String() })
	must(t, c.cmd.Process.Signal(syscall.SIGHUP))
	c.wait("signal is forwarded", func() (bool, string) { return c.lines("got hup") == 1, c.out.String() })
	c.wait("no zombie", func() (bool, string) {
		var zombies []int
		entries, _ := os.ReadDir("/proc")
		for _, e := range entries {
			if pid, err := strconv.Atoi(e.Name()); err == nil {
				if st, ok := statOf(pid); ok && st.State == 'Z' && st.PPID == c.cmd.Process.Pid {
					zombies = append(zombies, pid)
				}
			}
		}
		return len(zombies) == 0, join(zombies)
	})
	must(t, c.cmd.Process.Signal(syscall.SIGUSR1))
	c.wait("a run after the requested restart", func() (bool, string) { return c.lines("run 4") == 1, c.out.String() })
	must(t, c.cmd.Process.Signal(syscall.SIGTERM))
	if got := c.code(); got != 7 {
		t.Errorf("exit status %d, want the agent's 7", got)
	}
}

func TestInit_ExitsIfAgentCannotStart(t *testing.T) {
	b := newFixture(t)
	c := startContainer(t, b, "/nowhere/agent")
	if got := c.code(); got != 127 {
		t.Errorf("exit status %d, want 127", got)
	}
}

// runContainerAgent acts as an agent in a container. It starts a fake primary if none is running, sends heartbeats, and
// exits on SIGTERM without stopping the server.
func runContainerAgent(args []string) error {
	term := make(chan os.Signal, 1)
	signal.Notify(term, syscall.SIGTERM)
	ctx := context.Background()
	c, st, err := fencer.Connect(ctx, fencer.Options{Dir: args[0], DataDir: args[1]}, fencer.Hello{})
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	arm := st.Token.Arm
	if st.Postmaster == 0 {
		arm++
		if err := c.Arm(ctx, fencer.Token{Arm: arm, Until: fencer.Now() + time.Minute}); err != nil {
			return err
		}
		spec := fencer.StartSpec{
			Bin: args[2], Args: []string{"postgres", "fake-postmaster", args[1], "2"}, Primary: true,
			Arm: arm,
		}
		if _, err := c.Start(ctx, spec); err != nil {
			return err
		}
	}
	fmt.Printf("agent %d serves, adopted %d\n", os.Getpid(), st.Postmaster)
	pipe, tick := os.NewFile(3, "beat"), time.NewTicker(HeartbeatInterval)
	defer tick.Stop()
	for {
		if _, err := pipe.Write([]byte{'.'}); err != nil {
			return err
		}
		select {
		case <-tick.C:
		case <-term:
			return nil
		}
	}
}

func TestInit_ServerSurvivesKilledAgent(t *testing.T) {
	testContainedAgent(t, syscall.SIGKILL)
}

func TestInit_ServerSurvivesFrozenAgent(t *testing.T) {
	testContainedAgent(t, syscall.SIGSTOP)
}

// In a container the agent cannot raise its priority, so the fencer lowers the server's.
func TestInit_RenicesServer(t *testing.T) {
	b := newFixture(t)
	self, err := os.Executable()
	must(t, err)
	c := startContainer(t, b, self, "contained", b.run, b.data, b.fakePostgres())
	c.wait("the server is reniced", func() (bool, string) {
		for _, pid := range cwdProcesses(b.data) {
			// the raw system call returns 20 - nice
			if p, err := syscall.Getpriority(syscall.PRIO_PROCESS, pid); err == nil && p == 20-serverNice {
				return true, ""
			}
		}
		return false, c.out.String()
	})
}

func testContainedAgent(t *testing.T, fault syscall.Signal) {
	t.Helper()
	b := newFixture(t)
	self, err := os.Executable()
	must(t, err)
	c := startContainer(t, b, self, "contained", b.run, b.data, b.fakePostgres())
	// A grandchild is briefly visible in the data directory, so wait until only the server's processes are there.
	var server []int
	c.wait("server runs", func() (bool, string) {
		server = cwdProcesses(b.data)
		_, err := os.Stat(filepath.Join(b.data, "ready"))
		return err == nil && c.lines("adopted 0") == 1 && len(server) == 3, c.out.String()
	})
	killed := false
	for _, pid := range b.processes() {
		cmd, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		if args := strings.Split(string(cmd), "\x00"); len(args) > 1 && args[1] == "contained" {
			signalPid(t, pid, fault)
			killed = true
		}
	}
	if !killed {
		t.Fatal("agent not found")
	}
	c.wait("restarted agent", func() (bool, string) { return c.lines("serves") == 2, c.out.String() })
	after := cwdProcesses(b.data)
	for _, pid := range server {
		if !slices.Contains(after, pid) {
			t.Errorf("server processes were %v, are %v", server, after)
		}
	}
	must(t, c.cmd.Process.Signal(syscall.SIGTERM))
	if got := c.code(); got != 0 {
		t.Errorf("exit status %d", got)
	}
	if out := c.out.String(); !strings.Contains(out, "init exited with 0") {
		t.Error("the shutdown was not clean")
	}
}
