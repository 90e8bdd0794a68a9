package daemon

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
	"github.com/pgha/pgha/internal/fencer/netfence"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// netFixture is a fixture in a new network namespace. A plain listener provides the server's port, because the kernel
// does not care which process listens.
type netFixture struct {
	*fixture
	conn *netfence.Conn
	l    net.Listener
	e    netfence.Endpoint
}

func newNetFixture(t *testing.T, extra ...string) *netFixture {
	t.Helper()
	runtime.LockOSThread() // never unlocked: the thread ends with the test's goroutine
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Fatalf("the network fence tests need root and nftables: could not create a network namespace: %v", err)
	}
	raiseLoopback(t)
	b := &netFixture{fixture: newFixture(t, extra...)}
	var err error
	b.l, err = net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { _ = b.l.Close() })
	b.e = fencer.ListenEndpoint([]string{"127.0.0.1"}, b.l.Addr().(*net.TCPAddr).Port)
	b.opts.NetFence = b.e
	b.conn, err = netfence.Dial()
	must(t, err)
	t.Cleanup(func() { _ = b.conn.Close() })
	return b
}

// listenAs replaces the listener by one that belongs to the user.
func (b *netFixture) listenAs(uid int) {
	b.t.Helper()
	must(b.t, b.l.Close())
	must(b.t, unix.Setfsuid(uid))
	l, err := net.Listen("tcp", b.l.Addr().String())
	must(b.t, errors.Join(err, unix.Setfsuid(0)))
	b.l = l
}

func raiseLoopback(t *testing.T) {
	t.Helper()
	s, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	defer func() { _ = unix.Close(s) }()
	ifr, err := unix.NewIfreq("lo")
	must(t, err)
	ifr.SetUint16(unix.IFF_UP)
	must(t, unix.IoctlIfreq(s, unix.SIOCSIFFLAGS, ifr))
}

// open reports whether the port accepts a connection. The kernel responds immediately, but the timeout allows for this
// process being descheduled on a busy machine.
func (b *netFixture) open() bool {
	d := net.Dialer{Timeout: time.Second}
	c, err := d.Dial("tcp", b.l.Addr().String())
	if err == nil {
		_ = c.Close()
	}
	return err == nil
}

func (b *netFixture) up() bool {
	b.t.Helper()
	up, err := b.conn.Exists(b.e)
	must(b.t, err)
	return up
}

// startServer starts the fake postmaster with the fixture's endpoint.
func (b *netFixture) startServer(c *fencer.Client, primary bool, arm uint64) int {
	b.t.Helper()
	_ = os.Remove(filepath.Join(b.data, "ready"))
	pid, err := c.Start(b.ctx(), fencer.StartSpec{
		Bin: b.fakePostgres(), Args: []string{"postgres", "fake-postmaster", b.data, "1"},
		Env:     append(os.Environ(), "PGHA_TEST_ROOT="+b.root),
		LogFile: filepath.Join(b.run, "server.log"), Primary: primary, Arm: arm, NetFence: b.e,
	})
	must(b.t, err)
	b.wait("fake postmaster is ready", func() (bool, string) {
		_, err := os.Stat(filepath.Join(b.data, "ready"))
		return err == nil, fmt.Sprint(err)
	})
	return pid
}

func (b *netFixture) want(c *fencer.Client, want fencer.NetFenceState) {
	b.t.Helper()
	if st := b.state(c); st.NetFence != want {
		b.t.Fatalf("network fence is %q, want %q; problems %q", st.NetFence, want, st.Problems)
	}
}

func TestNetFence_FollowsToken(t *testing.T) {
	b := newNetFixture(t)
	c, st := b.connect()
	if st.NetFence != fencer.NetFenceReady || b.up() {
		t.Fatalf("before a token: %q, up %v, problems %q", st.NetFence, b.up(), st.Problems)
	}
	b.startServer(c, false, 0)
	if b.up() || !b.open() {
		t.Fatal("a standby is fenced")
	}
	b.arm(c, 1, time.Minute)
	b.want(c, fencer.NetFenceUp)
	if !b.up() || !b.open() {
		t.Fatalf("armed: up %v, open %v", b.up(), b.open())
	}
	must(t, c.Disarm(b.ctx(), 1))
	b.want(c, fencer.NetFenceReady)
	if b.up() || !b.open() {
		t.Fatalf("disarmed: up %v, open %v", b.up(), b.open())
	}
	b.arm(c, 2, time.Minute)
	b.arm(c, 3, 300*time.Millisecond) // shortens the deadline
	b.expect(c, fencer.EventDown)
	b.want(c, fencer.NetFenceReady)
	if b.up() || !b.open() {
		t.Fatalf("proven down: up %v, open %v", b.up(), b.open())
	}
	must(t, c.Shutdown(b.ctx()))
}

// The port must stay open while a short deadline is renewed many times.
func TestNetFence_NeverBlocksBeforeDeadline(t *testing.T) {
	b := newNetFixture(t)
	c, _ := b.connect()
	const lease = 3 * time.Second
	b.arm(c, 1, time.Minute)
	b.startServer(c, true, 1)
	until := b.arm(c, 2, lease)
	for end := fencer.Now() + 3*lease; fencer.Now() < end; sys.Sleep(20 * time.Millisecond) {
		if open := b.open(); !open && fencer.Now() < b.earliest(until) {
			t.Fatalf("closed %s before the deadline", until-fencer.Now())
		}
		until = fencer.Now() + lease
		must(t, c.Renew(b.ctx(), 2, 12, until))
	}
}

// This is the hazard that no process can cover: the agent, the fencer and the backup fencer are all killed, and the
// server survives.
func TestNetFence_BlocksAfterAllFencersDie(t *testing.T) {
	for _, fenced := range []bool{true, false} {
		t.Run(fmt.Sprintf("fenced %v", fenced), func(t *testing.T) {
			b := newNetFixture(t)
			if !fenced {
				b.opts.NetFence, b.e = netfence.Endpoint{}, netfence.Endpoint{}
			}
			c, _ := b.connect()
			b.wait("backup fencer", func() (bool, string) { st := b.state(c); return st.BackupPID != 0, "none" })
			b.arm(c, 1, time.Minute)
			pid := b.startServer(c, true, 1)
			until := b.arm(c, 2, 2*time.Second)
			st := b.state(c)
			for _, p := range []int{st.PID, st.BackupPID} {
				signalPid(t, p, syscall.SIGSTOP)
			}
			for _, p := range []int{st.BackupPID, st.PID} {
				signalPid(t, p, syscall.SIGKILL)
			}
			closed := func() (bool, string) {
				if !alive(pid) {
					t.Fatal("invalid test: the server has exited")
				}
				if fencer.Now() < b.earliest(until) && !b.open() && fencer.Now() < b.earliest(until) {
					t.Fatal("closed before the deadline")
				}
				return !b.open(), "open"
			}
			if !fenced {
				// A single probe can time out on a busy machine, so retry until the unfenced port is found open.
				b.wait("the deadline to pass", func() (bool, string) { return fencer.Now() > until+time.Second, "" })
				b.wait("the unfenced port to be open", func() (bool, string) { shut, _ := closed(); return !shut, "closed" })
				return
			}
			b.wait("the port to be closed", closed)
			if late := fencer.Now() - until; late > 20*time.Second {
				t.Errorf("closed %s after the deadline", late)
			}
			// The next fencer kills the server before it reopens the port.
			c, _ = b.connect()
			b.wait("the server to be down", func() (bool, string) {
				st := b.state(c)
				return st.Postmaster == 0 && !st.Busy && !st.Armed, fmt.Sprintf("%+v", st)
			})
			if alive(pid) {
				t.Fatal("the server is still running")
			}
			b.wait("the port to be open again", func() (bool, string) { return !b.up() && b.open(), "closed" })
			b.wait("the fencer to report the fence as ready",
				func() (bool, string) {
					st := b.state(c)
					return st.NetFence == fencer.NetFenceReady, string(st.NetFence)
				})
		})
	}
}

// In pause mode the server must stay reachable even if all fencer processes die. After the pause, a valid token gets
// its fence back.
func TestNetFence_DisabledInPause(t *testing.T) {
	b := newNetFixture(t)
	c, _ := b.connect()
	b.arm(c, 1, time.Minute)
	b.startServer(c, true, 1)
	b.want(c, fencer.NetFenceUp)
	must(t, c.SetPolicy(b.ctx(), fencer.PolicyObserve))
	if b.up() {
		t.Fatal("fenced during a pause")
	}
	must(t, c.Renew(b.ctx(), 1, 12, fencer.Now()+2*time.Minute))
	if b.up() {
		t.Fatal("fenced by a renewal during a pause")
	}
	c, _ = b.connect() // a restarted agent
	if b.up() {
		t.Fatal("fenced by a hello during a pause")
	}
	must(t, c.SetPolicy(b.ctx(), fencer.PolicyKill))
	if !b.up() || !b.open() {
		t.Fatalf("after the pause: up %v, open %v", b.up(), b.open())
	}
	must(t, c.SetPolicy(b.ctx(), fencer.PolicyObserve))
	b.arm(c, 2, 300*time.Millisecond)
	b.expect(c, fencer.EventExpired)
	if b.up() || !b.open() {
		t.Fatalf("expired: up %v, open %v", b.up(), b.open())
	}
}

// The token survives the fencer, and so does the fence.
func TestNetFence_RenewedByNextFencer(t *testing.T) {
	b := newNetFixture(t)
	c, st := b.connect()
	b.arm(c, 1, time.Minute)
	b.startServer(c, true, 1)
	signalPid(t, st.PID, syscall.SIGKILL)
	b.expect(c, fencer.EventClosed)
	c, _ = b.connect()
	b.want(c, fencer.NetFenceUp)
	must(t, c.Renew(b.ctx(), 1, 12, fencer.Now()+2*time.Minute))
	if !b.up() || !b.open() {
		t.Fatalf("up %v, open %v", b.up(), b.open())
	}
	// Imitate a firewall reload.
	must(t, b.conn.Remove(b.e))
	must(t, c.Renew(b.ctx(), 1, 12, fencer.Now()+3*time.Minute))
	if !b.up() || !b.open() {
		t.Fatalf("after external removal: up %v, open %v", b.up(), b.open())
	}
}

// The state file is lost while a fence is installed.
func TestNetFence_KeptUntilServerRoleIsKnown(t *testing.T) {
	for _, writable := range []bool{true, false} {
		t.Run(fmt.Sprintf("writable %v", writable), func(t *testing.T) {
			b := newNetFixture(t, "--no-backup", "--adopt-grace", "1s")
			c, st := b.connect()
			if writable {
				b.arm(c, 1, time.Minute)
			}
			pid := b.startServer(c, writable, 1)
			signalPid(t, st.PID, syscall.SIGKILL)
			b.expect(c, fencer.EventClosed)
			must(t, os.Remove(filepath.Join(b.run, sys.StateName)))
			must(t, b.conn.Install(b.e, netfence.Secret{}, 0))
			c, st = b.connect()
			if st.Postmaster != pid || !st.StateLost {
				t.Fatalf("unexpected state %+v", st)
			}
			for b.up() {
				sys.Sleep(5 * time.Millisecond)
			}
			if alive(pid) == writable {
				t.Fatalf("the port was opened with the server alive %v", alive(pid))
			}
			b.wait("the fencer to report the fence as ready",
				func() (bool, string) {
					st := b.state(c)
					return st.NetFence == fencer.NetFenceReady, string(st.NetFence)
				})
		})
	}
}

// An agent that has dropped its capabilities starts an unprivileged fencer. That fencer cannot renew the existing fence, so it
// bypasses the fence and reports a problem.
func TestNetFence_UnprivilegedSuccessor(t *testing.T) {
	b := newNetFixture(t)
	const unprivilegedUID = 65534
	b.runAs(unprivilegedUID, unprivilegedUID)
	b.listenAs(unprivilegedUID)
	c, st := b.connect()
	if st.NetFence != fencer.NetFenceReady {
		t.Fatalf("network fence is %q: %q", st.NetFence, st.Problems)
	}
	b.wait("backup fencer", func() (bool, string) { st = b.state(c); return st.BackupPID != 0, "none" })
	b.arm(c, 1, time.Minute)
	b.startServer(c, true, 1)
	for _, p := range []int{st.BackupPID, st.PID} {
		signalPid(t, p, syscall.SIGKILL)
	}
	b.expect(c, fencer.EventClosed)
	b.startAs(unprivilegedUID)
	c, st = b.connect()
	if st.NetFence != fencer.NetFenceFailed || !strings.Contains(strings.Join(st.Problems, "\n"), "CAP_NET_ADMIN") {
		t.Fatalf("network fence is %q: %q", st.NetFence, st.Problems)
	}
	must(t, c.Renew(b.ctx(), 1, 12, fencer.Now()+2*time.Minute))
	// Expire the previous fencer's fence.
	if err := b.conn.Renew(b.e, 0); err != nil {
		t.Fatal(err)
	}
	if !b.open() {
		t.Fatal("the port is blocked although the token is valid")
	}
	// A restarted agent replaces that fencer, and the bypassed fence is reinstalled.
	b.wait("backup fencer", func() (bool, string) { st = b.state(c); return st.BackupPID != 0, "none" })
	for _, p := range []int{st.BackupPID, st.PID} {
		signalPid(t, p, syscall.SIGKILL)
	}
	b.expect(c, fencer.EventClosed)
	c, _ = b.connect()
	b.want(c, fencer.NetFenceUp)
	must(t, c.Renew(b.ctx(), 1, 12, fencer.Now()+3*time.Minute))
	if !b.up() || !b.open() {
		t.Fatalf("privileged again: up %v, open %v", b.up(), b.open())
	}
	must(t, c.Kill(b.ctx()))
}

// A fence that blocks before the deadline was changed externally.
func TestNetFence_ReinstalledAfterFlush(t *testing.T) {
	b := newNetFixture(t)
	c, _ := b.connect()
	b.arm(c, 1, time.Minute)
	b.startServer(c, true, 1)
	must(t, b.conn.Renew(b.e, 0))
	if b.open() {
		t.Fatal("a flushed fence is open")
	}
	must(t, c.Renew(b.ctx(), 1, 12, fencer.Now()+2*time.Minute))
	if !b.up() || !b.open() {
		t.Fatalf("renewed: up %v, open %v", b.up(), b.open())
	}
}

// startAs starts a fencer as another user and waits until it listens.
func (b *netFixture) startAs(uid int) {
	b.t.Helper()
	program := filepath.Join(b.root, "fencer.test")
	content, err := os.ReadFile("/proc/self/exe")
	must(b.t, err)
	must(b.t, pgtest.WriteProgram(program, content))
	log, err := os.OpenFile(filepath.Join(b.run, sys.LogName), os.O_APPEND|os.O_WRONLY, 0)
	must(b.t, err)
	defer func() { _ = log.Close() }()
	cmd := exec.CommandContext(b.t.Context(), program, fencer.CommandLine(b.opts)...)
	cmd.Stderr, cmd.Dir = log, "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Credential: &syscall.Credential{Uid: uint32(uid), Gid: uint32(uid)}}
	must(b.t, cmd.Start())
	b.t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	b.wait("fencer of uid "+strconv.Itoa(uid)+" listens", func() (bool, string) {
		conn, err := sys.Dial(b.ctx(), b.run)
		if err == nil {
			_ = conn.Close()
		}
		content, _ := os.ReadFile(filepath.Join(b.run, sys.LogName))
		lines := bytes.Split(bytes.TrimSpace(content), []byte("\n"))
		return err == nil, string(lines[len(lines)-1])
	})
}

// The agent has dropped root, but the backup fencer has not.
func TestBackup_RelaunchesFencerAsRoot(t *testing.T) {
	b := newNetFixture(t)
	c, st := b.connect()
	b.wait("backup fencer", func() (bool, string) { st = b.state(c); return st.BackupPID != 0, "none" })
	b.arm(c, 1, time.Minute)
	b.startServer(c, true, 1)
	signalPid(t, st.PID, syscall.SIGKILL)
	b.expect(c, fencer.EventClosed)
	b.wait("the backup fencer starts a new fencer", func() (bool, string) {
		conn, err := sys.Dial(b.ctx(), b.run)
		if err == nil {
			_ = conn.Close()
		}
		return err == nil, fmt.Sprint(err)
	})
	c, again := b.connect()
	if again.PID == st.PID || !again.Armed || again.NetFence != fencer.NetFenceUp {
		t.Fatalf("unexpected state %+v", again)
	}
	if st, ok := statOf(again.PID); !ok || st.PPID == os.Getpid() {
		t.Fatalf("the fencer is a child of the test: %+v", st)
	}
	must(t, c.Renew(b.ctx(), 1, 12, fencer.Now()+2*time.Minute))
}

// The configuration has changed since the last start, and the server is started manually.
func TestEndpointFromPidFile(t *testing.T) {
	last := fencer.ListenEndpoint([]string{"10.0.0.1", "localhost"}, 5432)
	for where, want := range map[string]netfence.Endpoint{
		"5432\n/tmp\n10.0.0.1":  last,
		"5432\n/tmp\nlocalhost": last,
		"5432\n/tmp":            last, // the address is not written yet
		"":                      last,
		"6432\n/tmp\n10.0.0.1":  {Port: 6432, Addresses: last.Addresses},
		"5432\n/tmp\n10.0.0.2":  {Port: 5432},
		"5432\n/tmp\n*":         {Port: 5432},
	} {
		if got := endpointFromPidFile(last, []byte("7\n/data\n1700000000\n"+where+"\n")); !got.Equal(want) {
			t.Errorf("%q: got %v, want %v", where, got, want)
		}
	}
	if got := endpointFromPidFile(netfence.Endpoint{}, []byte("7\n/data\n1\n6432\n")); !got.IsZero() {
		t.Errorf("with network_fence off: got %v", got)
	}
}

func TestNetFence_StandbyRetriesFailedProbe(t *testing.T) {
	b := newNetFixture(t)
	w := networkFence{endpoint: b.e, log: slog.New(slog.DiscardHandler), beforeDeadline: func() bool { return false }}
	defer w.close()
	w.enabled.Store(true)
	w.probe() // fails, because there is no netlink socket
	if before := w.state(); before != fencer.NetFenceFailed || !w.retry() || w.state() != fencer.NetFenceReady {
		t.Errorf("the network fence was %q and is %q: %s", before, w.state(), w.currentProblem())
	}
}
