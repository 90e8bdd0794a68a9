package daemon

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

// agentProcess is a client in a separate process, which can be frozen and killed.
type agentProcess struct {
	cmd   *exec.Cmd
	mu    sync.Mutex
	lines []string
	done  chan struct{}
}

func (b *fixture) startAgent(arm string, lease time.Duration) *agentProcess {
	b.t.Helper()
	a := &agentProcess{done: make(chan struct{})}
	a.cmd = exec.CommandContext(b.t.Context(), "/proc/self/exe", "agent", b.run, b.data, arm, lease.String())
	a.cmd.Stderr = os.Stderr
	out, err := a.cmd.StdoutPipe()
	must(b.t, err)
	must(b.t, a.cmd.Start())
	go func() {
		defer close(a.done)
		for scan := bufio.NewScanner(out); scan.Scan(); {
			a.mu.Lock()
			a.lines = append(a.lines, scan.Text())
			a.mu.Unlock()
		}
	}()
	b.t.Cleanup(func() {
		_ = a.cmd.Process.Kill()
		<-a.done
		_ = a.cmd.Wait()
	})
	b.wait("agent process has armed", func() (bool, string) { return a.count("armed") == 1, a.output() })
	return a
}

func (a *agentProcess) count(prefix string) int {
	a.mu.Lock()
	defer a.mu.Unlock()
	n := 0
	for _, l := range a.lines {
		if strings.HasPrefix(l, prefix) {
			n++
		}
	}
	return n
}

func (a *agentProcess) output() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return strings.Join(a.lines, "; ")
}

// readState reads the fencer's state file.
func (b *fixture) readState() savedState {
	b.t.Helper()
	content, err := os.ReadFile(filepath.Join(b.run, sys.StateName))
	must(b.t, err)
	d, err := decodeState(content)
	must(b.t, err)
	return d
}

// waitDown waits until no server process is left and returns the current time.
func (b *fixture) waitDown() time.Duration {
	b.t.Helper()
	b.wait("server is down", func() (bool, string) {
		pids := b.serverProcesses()
		return len(pids) == 0, "alive: " + join(pids)
	})
	return fencer.Now()
}

// startArmed runs a fake primary whose token is renewed by an agent process.
func startArmed(b *fixture, lease time.Duration) (*agentProcess, fencer.State) {
	c, st := b.connect()
	b.arm(c, 1, time.Minute)
	b.startFake(c, 3, true, 1)
	must(b.t, c.Close())
	b.clients = nil
	a := b.startAgent("2", lease)
	b.wait("renewals", func() (bool, string) { return a.count("renewed") > 2, "too few" })
	return a, st
}

func TestDeadline_FrozenAgent(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	a, _ := startArmed(b, 900*time.Millisecond)
	signalPid(t, a.cmd.Process.Pid, syscall.SIGSTOP)
	at := b.waitDown()
	b.wait("fencing is recorded", func() (bool, string) {
		d := b.readState()
		return d.FencedAt != 0 && !d.Armed, fmt.Sprintf("%+v", d)
	})
	d := b.readState()
	t.Logf("fenced %s after the deadline, down after %s", d.FencedAt-d.Token.Until, at-d.Token.Until)
	if late := d.FencedAt - d.Token.Until; d.FencedAt < b.earliest(d.Token.Until) || late > time.Second {
		t.Errorf("fenced %s after the deadline", late)
	}
	signalPid(t, a.cmd.Process.Pid, syscall.SIGCONT)
	b.wait("resumed agent is refused", func() (bool, string) { return a.count("refused") == 1, a.output() })
}

func TestDeadline_KilledAgent(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	a, _ := startArmed(b, 900*time.Millisecond)
	signalPid(t, a.cmd.Process.Pid, syscall.SIGKILL)
	at := b.waitDown()
	if d := b.readState(); at < b.earliest(d.Token.Until) {
		t.Errorf("down %s before the deadline", d.Token.Until-at)
	}
}

func TestRestore_TokenSurvivesKilledFencer(t *testing.T) {
	t.Parallel()
	for _, mode := range [][]string{nil, {"--scan-only"}} {
		t.Run("extra "+joinStrings(mode), func(t *testing.T) {
			b := newFixture(t, mode...)
			c, st := b.connect()
			pid, _ := b.primary(c, 3, 4*time.Second)
			method := b.state(c).KillMethod
			signalPid(t, st.PID, syscall.SIGKILL)
			b.expect(c, fencer.EventClosed)
			began := fencer.Now()
			c, st = b.connect()
			t.Logf("replaced in %s", fencer.Now()-began)
			if !st.Armed || st.Token.Arm != 2 || st.Token.Lease != 7 || st.Postmaster != pid ||
				!st.Adopted || !st.Primary || st.KillMethod != method || st.StateLost {
				t.Fatalf("unexpected state %+v", st)
			}
			must(t, c.Renew(b.ctx(), 2, 11, fencer.Now()+4*time.Second))
			must(t, c.Arm(b.ctx(), fencer.Token{Arm: 2, Lease: 7, LeaderRevision: 12, Until: fencer.Now() + 4*time.Second}))
			wantErr(t, c.Disarm(b.ctx(), 2), fencer.ErrWritable)
			b.wait("backup of the dead fencer has exited", func() (bool, string) {
				n := 0
				for _, pid := range b.processes() {
					cmd, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
					if bytes.Contains(cmd, []byte("--backup")) {
						n++
					}
				}
				return n == 1, fmt.Sprint(n)
			})
			if !alive(pid) {
				t.Fatal("the server has exited")
			}
			fenced := b.expect(c, fencer.EventFenced)
			if e := b.expect(c, fencer.EventExited); e.Status.Known || e.Pid != pid {
				t.Errorf("unexpected event %+v", e)
			}
			b.expect(c, fencer.EventDown)
			if left := b.serverProcesses(); len(left) > 0 {
				t.Errorf("alive after Down: %v", left)
			}
			t.Logf("fenced %s after the deadline", fenced.At-b.readState().Token.Until)
		})
	}
}

func TestBackup_FencesWhenAgentAndFencerDie(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	a, st := startArmed(b, 3*time.Second)
	// The agent dies first, because the backup fencer replaces a dead fencer while an agent is running.
	signalPid(t, a.cmd.Process.Pid, syscall.SIGKILL)
	b.wait("the agent is dead", func() (bool, string) { return !alive(a.cmd.Process.Pid), "alive" })
	signalPid(t, st.PID, syscall.SIGKILL)
	until := b.readState().Token.Until
	at := b.waitDown()
	t.Logf("down %s after the deadline", at-until)
	// The file may be one renewal behind.
	if at < b.earliest(until)-10*time.Millisecond || at > until+3*time.Second {
		t.Errorf("down %s after the deadline", at-until)
	}
	b.wait("backup fencer exits", func() (bool, string) {
		pids := b.processes()
		return len(pids) == 0, "alive: " + join(pids)
	})
	log, err := os.ReadFile(filepath.Join(b.run, sys.LogName))
	must(t, err)
	if !bytes.Contains(log, []byte("backup fencer killed PostgreSQL")) {
		t.Error("the backup fencer did not kill the server")
	}
	// A later fencer treats the arm as ended.
	c, st := b.connect()
	b.wait("expired deadline is handled", func() (bool, string) {
		st = b.state(c)
		return !st.Armed && st.FencedAt != 0, fmt.Sprintf("%+v", st)
	})
	wantErr(t, c.Arm(b.ctx(), fencer.Token{Arm: 2, Until: fencer.Now() + time.Minute}), fencer.ErrArmMismatch)
}

func TestBackup_FencesWhenFencerIsFrozen(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	c, st := b.connect()
	b.waitForBackup(c)
	_, until := b.primary(c, 3, 500*time.Millisecond)
	signalPid(t, st.PID, syscall.SIGSTOP)
	at := b.waitDown()
	t.Logf("down %s after the deadline", at-until)
	if at < b.earliest(until) {
		t.Errorf("down %s before the deadline", until-at)
	}
	signalPid(t, st.PID, syscall.SIGCONT)
	b.expect(c, fencer.EventFenced)
	b.expect(c, fencer.EventDown)
}

func (b *fixture) waitForBackup(c *fencer.Client) int {
	b.t.Helper()
	pid := 0
	b.wait("backup fencer is ready", func() (bool, string) {
		pid = b.state(c).BackupPID
		content, _ := os.ReadFile(filepath.Join(b.run, sys.LogName))
		ready := slices.ContainsFunc(strings.Split(string(content), "\n"), func(l string) bool {
			return strings.Contains(l, "backup fencer is ready") && strings.Contains(l, fmt.Sprintf(`"fencer_pid":%d,`, pid))
		})
		return pid != 0 && ready, string(content)
	})
	return pid
}

func TestBackup_RestartedAfterKill(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	c, _ := b.connect()
	pid := b.waitForBackup(c)
	signalPid(t, pid, syscall.SIGKILL)
	b.wait("new backup fencer", func() (bool, string) {
		now := b.state(c).BackupPID
		return now != 0 && now != pid, fmt.Sprint(now)
	})
	b.waitForBackup(c)
}

func TestRestore_EnforcesMissedDeadline(t *testing.T) {
	t.Parallel()
	b := newFixture(t, "--no-backup")
	c, st := b.connect()
	_, until := b.primary(c, 3, 2*time.Second)
	signalPid(t, st.PID, syscall.SIGKILL)
	b.expect(c, fencer.EventClosed)
	b.wait("deadline", func() (bool, string) { return fencer.Now() > until, "" })
	if len(b.serverProcesses()) == 0 {
		t.Fatal("invalid test: the server exited too early")
	}
	began := fencer.Now()
	c, _ = b.connect()
	at := b.waitDown()
	t.Logf("down %s after the deadline", at-until)
	if at-began > 5*time.Second {
		t.Errorf("down only %s after the new fencer was requested", at-began)
	}
	b.wait("epoch has ended", func() (bool, string) {
		st := b.state(c)
		return !st.Armed && st.FencedAt != 0, fmt.Sprintf("%+v", st)
	})
}

func TestAdopt_WritableServerKilledAfterGrace(t *testing.T) {
	t.Parallel()
	b := newFixture(t, "--no-backup", "--adopt-grace", "1500ms")
	c, st := b.connect()
	b.arm(c, 1, time.Minute)
	pid := b.startFake(c, 2, true, 1)
	signalPid(t, st.PID, syscall.SIGKILL)
	b.expect(c, fencer.EventClosed)
	must(t, os.Remove(filepath.Join(b.run, sys.StateName)))
	began := fencer.Now()
	c, st = b.connect()
	// Without the state file, the server is recognized only by postmaster.pid and its executable's name.
	if st.Postmaster != pid || !st.Adopted || st.Armed || !st.StateLost {
		t.Fatalf("unexpected state %+v", st)
	}
	killed := b.expect(c, fencer.EventKilled)
	b.expect(c, fencer.EventDown)
	t.Logf("killed after %s", killed.At-began)
	if killed.At-began < 1400*time.Millisecond {
		t.Error("killed too early for an agent to arm")
	}
	if left := b.serverProcesses(); len(left) > 0 {
		t.Errorf("alive after Down: %v", left)
	}
}

func TestAdopt_WritableServerSurvivesOnceArmed(t *testing.T) {
	t.Parallel()
	b := newFixture(t, "--no-backup", "--adopt-grace", "1500ms")
	c, st := b.connect()
	b.arm(c, 1, time.Minute)
	pid := b.startFake(c, 2, true, 1)
	signalPid(t, st.PID, syscall.SIGKILL)
	b.expect(c, fencer.EventClosed)
	must(t, os.Remove(filepath.Join(b.run, sys.StateName)))
	c, _ = b.connect()
	b.expect(c, fencer.EventObserved)
	b.arm(c, 1, time.Minute)
	sys.Sleep(2 * time.Second)
	if !alive(pid) {
		t.Fatal("killed although armed")
	}
	wantErr(t, c.Disarm(b.ctx(), 1), fencer.ErrWritable)
}

func TestAdopt_KillsOrphans(t *testing.T) {
	b := newFixture(t, "--no-backup")
	c, st := b.connect()
	b.arm(c, 1, time.Minute)
	pid := b.startFake(c, 3, true, 1)
	signalPid(t, st.PID, syscall.SIGKILL)
	b.expect(c, fencer.EventClosed)
	signalPid(t, pid, syscall.SIGKILL)
	c, _ = b.connect()
	b.wait("orphans in the data directory have exited", func() (bool, string) {
		pids := cwdProcesses(b.data)
		return len(pids) == 0, "alive: " + join(pids)
	})
	b.wait("fencer is not busy", func() (bool, string) {
		st := b.state(c)
		return !st.Busy && st.Postmaster == 0, fmt.Sprintf("%+v", st)
	})
}

// This test is mainly a measurement. It asserts only bounds that every machine should meet.
func TestDeadline_UnderLoad(t *testing.T) {
	for range 4 {
		cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "hog")
		must(t, cmd.Start())
		t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	}
	for _, mode := range [][]string{nil, {"--scan-only"}} {
		b := newFixture(t, append(mode, "--no-backup")...)
		c, _ := b.connect()
		var late, down []time.Duration
		for arm := range uint64(8) {
			b.arm(c, 2*arm+1, time.Minute)
			b.startFake(c, 10, true, 2*arm+1)
			until := b.arm(c, 2*arm+2, 200*time.Millisecond) // a newer arm may shorten the deadline
			late = append(late, b.expect(c, fencer.EventFenced).At-until)
			down = append(down, b.expect(c, fencer.EventDown).At-until)
		}
		slices.Sort(late)
		slices.Sort(down)
		t.Logf("%v, priority %s, 4 hogs, 21 processes: fenced median %s worst %s; down median %s worst %s after the "+
			"deadline",
			mode, b.state(c).Priority, late[len(late)/2], late[len(late)-1], down[len(down)/2], down[len(down)-1])
		// The faster of the two clocks counts, and a time service can slow the other by up to 500 ppm.
		if late[0] < -100*time.Microsecond || late[len(late)-1] > 2*time.Second {
			t.Errorf("lateness %v", late)
		}
	}
}

func TestConnect_TimesOutOnFrozenFencer(t *testing.T) {
	b := newFixture(t, "--no-backup")
	c, st := b.connect()
	must(t, c.Close())
	signalPid(t, st.PID, syscall.SIGSTOP)
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	_, _, err := fencer.Connect(ctx, b.opts, fencer.Hello{})
	wantErr(t, err, context.DeadlineExceeded)
	signalPid(t, st.PID, syscall.SIGCONT)
	// The abandoned connection may count as a newer agent until the fencer reads its EOF.
	b.wait("the fencer responds again", func() (bool, string) {
		c, _, err := fencer.Connect(b.ctx(), b.opts, fencer.Hello{Name: memberName})
		if err == nil {
			err = c.Close()
		}
		return err == nil, fmt.Sprint(err)
	})
}

func TestCgroups_AreRemoved(t *testing.T) {
	b := newFixture(t, "--no-backup")
	c, st := b.connect()
	if st.KillMethod != "cgroup" {
		t.Fatalf("invalid test: cgroups are not in use: %+v", st)
	}
	left := func() []string {
		groups, err := findCgroups()
		must(t, err)
		names, err := filepath.Glob(filepath.Join(groups.base, fmt.Sprintf("pgha-%d-*", st.PID)))
		must(t, err)
		return names
	}
	b.startFake(c, 1, false, 0)
	if got := left(); len(got) != 1 {
		t.Errorf("cgroups of a running server: %v", got)
	}
	must(t, c.Kill(b.ctx()))
	b.wait("cgroup is removed", func() (bool, string) { return len(left()) == 0, fmt.Sprint(left()) })
	b.startFake(c, 1, false, 0)
	signalPid(t, st.PID, syscall.SIGKILL)
	b.expect(c, fencer.EventClosed)
	// An exiting fencer has an empty command line and would be mistaken for a server process.
	b.wait("the fencer has exited", func() (bool, string) { return !alive(st.PID), "alive" })
	for _, pid := range b.serverProcesses() {
		signalPid(t, pid, syscall.SIGKILL)
	}
	b.waitDown()
	b.connect() // the next fencer of any member cleans up
	b.wait("cgroup of a killed fencer is removed", func() (bool, string) { return len(left()) == 0, fmt.Sprint(left()) })
}

// Between fork and exec, the server process still runs a different executable.
func TestAdopt_KillsInterruptedStart(t *testing.T) {
	for _, inProgress := range []bool{true, false} {
		t.Run(fmt.Sprintf("start in progress %v", inProgress), func(t *testing.T) {
			b := newFixture(t, "--no-backup")
			c, st := b.connect()
			b.arm(c, 1, time.Minute)
			must(t, c.Disarm(b.ctx(), 1)) // creates the state file
			signalPid(t, st.PID, syscall.SIGKILL)
			b.wait("the fencer is dead", func() (bool, string) { return !alive(st.PID), "alive" })
			d := b.readState()
			if d.Server = nil; inProgress {
				d.Server = &savedServer{Primary: true}
			}
			state, err := json.Marshal(d)
			must(t, errors.Join(err, os.WriteFile(filepath.Join(b.run, sys.StateName), state, 0o600)))
			sh := exec.CommandContext(t.Context(), "setsid", "--fork", "sleep", "1000") // orphaned immediately
			sh.Dir = b.data
			must(t, sh.Run())
			b.wait("process is running", func() (bool, string) {
				pids := cwdProcesses(b.data)
				return len(pids) == 1,
					join(pids)
			})
			pid := cwdProcesses(b.data)[0]
			c, _ = b.connect()
			if inProgress {
				b.wait("process has exited", func() (bool, string) { return !alive(pid), "alive" })
			}
			b.wait("fencer is not busy", func() (bool, string) { st := b.state(c); return !st.Busy, fmt.Sprintf("%+v", st) })
			if alive(pid) == inProgress {
				t.Errorf("process %d alive: %t", pid, alive(pid))
			}
			if !inProgress {
				signalPid(t, pid, syscall.SIGKILL)
			}
		})
	}
}
