package daemon

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// memberName is shared by a fixture's clients and agent processes. The fencer rejects another name until it has read
// the EOF of the previous connection.
const memberName = "test"

// fixture holds one member's directories and the clients connected to its fencer.
type fixture struct {
	t       *testing.T
	root    string
	run     string
	data    string
	opts    fencer.Options
	clients []*fencer.Client
	fencers []int // PIDs
	// cgroupBase is the cgroup of the fencers if it differs from that of the test.
	cgroupBase string
	// offset is that of the raw clock from the boot clock at the start of the test.
	offset time.Duration
}

func newFixture(t *testing.T, extra ...string) *fixture {
	t.Helper()
	root := t.TempDir()
	b := &fixture{t: t, root: root, run: filepath.Join(root, "run"), data: filepath.Join(root, "data")}
	must(t, os.MkdirAll(filepath.Join(b.data, "global"), 0o700))
	b.opts = fencer.Options{Dir: b.run, DataDir: b.data, ExtraArgs: extra}
	b.offset = rawDeadline(0)
	t.Cleanup(b.cleanUp)
	return b
}

// earliest returns the first reading of the boot clock at which a deadline may pass. The fencer also follows the raw
// clock, which gains on the boot clock while a time service slows that.
func (b *fixture) earliest(until time.Duration) time.Duration {
	return until - max(0, rawDeadline(0)-b.offset)
}

// cleanUp kills, by PID, every process that works in the fixture's directories or has them in its command line or
// environment.
func (b *fixture) cleanUp() {
	for _, c := range b.clients {
		_ = c.Close()
	}
	for deadline := time.Now().Add(20 * time.Second); ; sys.Sleep(5 * time.Millisecond) {
		pids := b.processes()
		if len(pids) == 0 {
			break
		}
		if time.Now().After(deadline) {
			b.t.Errorf("processes did not exit: %v", pids)
			break
		}
		for _, pid := range pids {
			_ = unix.Kill(pid, unix.SIGKILL)
		}
	}
	if content, _ := os.ReadFile(filepath.Join(b.run, sys.LogName)); bytes.Contains(content, []byte("DATA RACE")) ||
		bytes.Contains(content, []byte("panic:")) {
		b.t.Error("the fencer's log reports a data race or a panic")
	}
	if b.t.Failed() {
		for _, name := range []string{sys.LogName, sys.StateName, "server.log"} {
			content, _ := os.ReadFile(filepath.Join(b.run, name))
			b.t.Logf("%s:\n%s", name, bytes.TrimSpace(content))
		}
	}
	b.removeCgroups()
}

// removeCgroups removes the cgroups that the fixture's killed fencers left behind.
func (b *fixture) removeCgroups() {
	groups, err := findCgroups()
	if err != nil {
		return
	}
	for _, pid := range b.fencers {
		names, _ := filepath.Glob(filepath.Join(cmp.Or(b.cgroupBase, groups.base), fmt.Sprintf("pgha-%d-*", pid)))
		for _, name := range names {
			waitFor(b.t, 10*time.Second, "cgroup is empty", func() (bool, string) {
				err := removeCgroup(name)
				return err == nil, fmt.Sprint(err)
			})
		}
	}
}

func (b *fixture) processes() []int {
	var pids []int
	entries, err := os.ReadDir("/proc")
	must(b.t, err)
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil || pid == os.Getpid() {
			continue
		}
		if st, ok := statOf(pid); !ok || st.Dead() {
			continue
		}
		cmd, _ := os.ReadFile("/proc/" + e.Name() + "/cmdline")
		env, _ := os.ReadFile("/proc/" + e.Name() + "/environ")
		cwd, _ := os.Readlink("/proc/" + e.Name() + "/cwd")
		if bytes.Contains(cmd, []byte(b.root)) || bytes.Contains(env, []byte(b.root)) || strings.HasPrefix(cwd, b.root) {
			pids = append(pids, pid)
		}
	}
	return pids
}

func statOf(pid int) (sys.ProcStat, bool) {
	line, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return sys.ProcStat{}, false
	}
	return sys.ParseStat(line)
}

func alive(pid int) bool {
	st, ok := statOf(pid)
	return ok && !st.Dead()
}

func (b *fixture) ctx() context.Context {
	ctx, cancel := context.WithTimeout(b.t.Context(), 30*time.Second)
	b.t.Cleanup(cancel)
	return ctx
}

func (b *fixture) connect() (*fencer.Client, fencer.State) {
	b.t.Helper()
	c, st, err := fencer.Connect(b.ctx(), b.opts, fencer.Hello{Name: memberName})
	must(b.t, err)
	b.clients = append(b.clients, c)
	b.fencers = append(b.fencers, st.PID)
	return c, st
}

func (b *fixture) arm(c *fencer.Client, arm uint64, d time.Duration) time.Duration {
	b.t.Helper()
	for {
		until := fencer.Now() + d
		err := c.Arm(b.ctx(), fencer.Token{Arm: arm, Lease: 7, LeaderRevision: 11, Until: until})
		if errors.Is(err, fencer.ErrDeadlinePassed) && fencer.Now() > until {
			continue // this process stalled past the deadline, and nothing was armed
		}
		must(b.t, err)
		return until
	}
}

// primary starts the fake postmaster under a long deadline and then sets the deadline under test with arm 2. On a busy
// machine, a start can take longer than a short lease.
func (b *fixture) primary(c *fencer.Client, children int, lease time.Duration) (pid int, until time.Duration) {
	b.t.Helper()
	b.arm(c, 1, time.Minute)
	pid = b.startFake(c, children, true, 1)
	return pid, b.arm(c, 2, lease)
}

// startFake starts the fake postmaster and waits until its children are running.
func (b *fixture) startFake(c *fencer.Client, children int, primary bool, arm uint64) int {
	b.t.Helper()
	_ = os.Remove(filepath.Join(b.data, "ready"))
	pid, err := c.Start(b.ctx(), fencer.StartSpec{
		Bin: b.fakePostgres(), Args: []string{"postgres", "fake-postmaster", b.data, strconv.Itoa(children)},
		Env:     append(os.Environ(), "PGHA_TEST_ROOT="+b.root),
		LogFile: filepath.Join(b.run, "server.log"), Primary: primary, Arm: arm,
	})
	must(b.t, err)
	b.wait("fake postmaster is ready", func() (bool, string) {
		_, err := os.Stat(filepath.Join(b.data, "ready"))
		n := len(b.serverProcesses())
		return err == nil && n == 1+2*children, fmt.Sprintf("ready: %v, processes: %d", err, n)
	})
	return pid
}

// serverProcesses returns the fixture's processes, excluding fencers and agents.
func (b *fixture) serverProcesses() []int {
	var pids []int
	for _, pid := range b.processes() {
		cmd, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/cmdline")
		args := strings.Split(string(cmd), "\x00")
		if !slices.Contains(args, "--data-dir") && !slices.Contains(args, "agent") && !slices.Contains(args, "init") {
			pids = append(pids, pid)
		}
	}
	return pids
}

// fakePostgres returns the test binary under a name that the fencer recognizes as a postmaster.
func (b *fixture) fakePostgres() string {
	b.t.Helper()
	path := filepath.Join(b.root, "postgres")
	if _, err := os.Stat(path); err == nil {
		return path
	}
	self, err := os.Executable()
	must(b.t, err)
	if os.Link(self, path) == nil {
		return path
	}
	content, err := os.ReadFile(self)
	must(b.t, err)
	must(b.t, pgtest.WriteProgram(path, content))
	return path
}

// wait polls cond until it holds. On timeout it fails with the last status that cond returned.
func (b *fixture) wait(desc string, cond func() (bool, string)) {
	b.t.Helper()
	waitFor(b.t, 20*time.Second, desc, cond)
}

func waitFor(t *testing.T, limit time.Duration, desc string, cond func() (bool, string)) {
	t.Helper()
	for deadline := time.Now().Add(limit); ; sys.Sleep(2 * time.Millisecond) {
		ok, last := cond()
		if ok {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s: timed out after %s: %s", desc, limit, last)
		}
	}
}

// expect reads events until it finds one of the given kind, and returns it.
func (b *fixture) expect(c *fencer.Client, kind fencer.EventKind) fencer.Event {
	b.t.Helper()
	var seen []fencer.EventKind
	timeout := time.After(20 * time.Second)
	for {
		select {
		case e, ok := <-c.Events():
			if !ok {
				b.t.Fatalf("no event %q before the connection closed; got %v", kind, seen)
			}
			seen = append(seen, e.Kind)
			if e.Kind == kind {
				return e
			}
		case <-timeout:
			b.t.Fatalf("timed out waiting for event %q; got %v", kind, seen)
		}
	}
}

func (b *fixture) state(c *fencer.Client) fencer.State {
	b.t.Helper()
	st, err := c.State(b.ctx())
	must(b.t, err)
	return st
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantErr(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("got error %v, want %v", err, want)
	}
}

func signalPid(t *testing.T, pid int, sig syscall.Signal) {
	t.Helper()
	if err := syscall.Kill(pid, sig); err != nil {
		t.Fatalf("signal %s to %d: %v", sig, pid, err)
	}
	if sig == syscall.SIGSTOP { // threads stop asynchronously
		waitFor(t, 10*time.Second, "process is stopped", func() (bool, string) { return isStopped(pid), "running" })
	}
}

func isStopped(pid int) bool {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid))
	for _, name := range threads {
		line, err := os.ReadFile(name)
		if st, ok := sys.ParseStat(line); err != nil || !ok || st.State != 'T' {
			return false
		}
	}
	return len(threads) > 0
}
