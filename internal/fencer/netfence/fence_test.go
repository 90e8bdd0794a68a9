package netfence

import (
	"bufio"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// inNamespace moves the test into a new network namespace. Like the fence, this needs root; without it the test fails
// instead of being skipped.
func inNamespace(t *testing.T) {
	t.Helper()
	runtime.LockOSThread() // never unlocked: the thread ends with the test's goroutine
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Fatalf("the network fence tests need root and nftables: could not create a network namespace: %v", err)
	}
	s, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	ok(t, err)
	defer func() { _ = unix.Close(s) }()
	ifr, err := unix.NewIfreq("lo")
	ok(t, err)
	ifr.SetUint16(unix.IFF_UP)
	ok(t, unix.IoctlIfreq(s, unix.SIOCSIFFLAGS, ifr))
}

func ok(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// echo is a TCP listener that hands its accepted connections to the test.
type echo struct {
	l      *net.TCPListener
	e      Endpoint
	served chan *net.TCPConn
}

func newEcho(t *testing.T, host string) *echo {
	t.Helper()
	l, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
	ok(t, err)
	t.Cleanup(func() { _ = l.Close() })
	s := &echo{l: l.(*net.TCPListener), served: make(chan *net.TCPConn, 16)}
	s.e = Endpoint{Port: uint16(l.Addr().(*net.TCPAddr).Port)}
	go func() {
		for {
			c, err := s.l.AcceptTCP()
			if err != nil {
				return
			}
			s.served <- c
		}
	}()
	return s
}

// pair returns both ends of a new connection.
func (s *echo) pair(t *testing.T) (client, server *net.TCPConn) {
	t.Helper()
	c, err := net.Dial("tcp", s.l.Addr().String())
	ok(t, err)
	server = <-s.served
	t.Cleanup(func() { _ = c.Close(); _ = server.Close() })
	return c.(*net.TCPConn), server
}

// delivers sends a line from the server to the client and reports whether it arrived.
func delivers(t *testing.T, client, server *net.TCPConn, line string) bool {
	t.Helper()
	if _, err := server.Write([]byte(line)); err != nil {
		return false
	}
	ok(t, client.SetReadDeadline(time.Now().Add(200*time.Millisecond)))
	got := make([]byte, len(line))
	_, err := io.ReadFull(client, got)
	return err == nil && string(got) == line
}

// waitBlocked waits until new connections to the server fail.
func (s *echo) waitBlocked(t *testing.T) {
	t.Helper()
	until := time.Now().Add(20 * time.Second)
	for time.Now().Before(until) {
		d := net.Dialer{Timeout: 100 * time.Millisecond}
		c, err := d.Dial("tcp", s.l.Addr().String())
		if err != nil {
			return
		}
		_ = c.Close()
		_ = (<-s.served).Close()
		time.Sleep(10 * time.Millisecond)
	}
	t.Fatal("the port stays open")
}

func dial(t *testing.T) *Conn {
	t.Helper()
	c, err := Dial()
	ok(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

const long = time.Hour

func TestFence_InstallBlockRemove(t *testing.T) {
	for _, host := range []string{"127.0.0.1", "::1"} {
		t.Run(host, func(t *testing.T) {
			inNamespace(t)
			s, c := newEcho(t, host), dial(t)
			client, server := s.pair(t)
			other, otherServer := newEcho(t, host).pair(t)
			if !delivers(t, client, server, "before") {
				t.Fatal("no traffic without a fence")
			}
			ok(t, c.Install(s.e, Secret{1}, long))
			if !delivers(t, client, server, "open") {
				t.Fatal("no traffic while the fence is open")
			}
			ok(t, c.Block(s.e))
			if delivers(t, client, server, "closed") {
				t.Fatal("data passed through a blocking fence")
			}
			if !delivers(t, other, otherServer, "other port") {
				t.Fatal("the fence blocked another port")
			}
			ok(t, c.Remove(s.e))
			if up, err := c.Exists(s.e); up || err != nil {
				t.Fatalf("after Remove: exists %v, %v", up, err)
			}
			// The socket was reset, so its pending data is not retransmitted.
			if delivers(t, client, server, "after") {
				t.Fatal("the connection survived")
			}
			ok(t, client.SetReadDeadline(time.Now().Add(time.Second)))
			if got, _ := io.ReadAll(client); len(got) > 0 {
				t.Fatalf("%q arrived after the fence was removed", got)
			}
			client, server = s.pair(t)
			if !delivers(t, client, server, "again") {
				t.Fatal("no traffic after the fence was removed")
			}
		})
	}
}

// The process that installed the fence has exited by the time the port is blocked.
func TestFence_ExpiresWithoutProcess(t *testing.T) {
	inNamespace(t)
	s := newEcho(t, "127.0.0.1")
	client, server := s.pair(t)
	// If the machine stalls between the two steps, retry with a longer timeout.
	for left := time.Second; ; left *= 2 {
		helper := exec.CommandContext(t.Context(), "/proc/self/exe", "put-up", strconv.Itoa(int(s.e.Port)), left.String())
		if out, err := helper.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		if delivers(t, client, server, "open") {
			break
		}
		if left > 10*time.Second {
			t.Fatal("the fence never opens")
		}
		ok(t, dial(t).Remove(s.e))
		client, server = s.pair(t)
	}
	s.waitBlocked(t)
	if delivers(t, client, server, "late") {
		t.Fatal("data arrived after the timeout")
	}
}

func TestRenew_ExtendsTimeout(t *testing.T) {
	inNamespace(t)
	s, c := newEcho(t, "127.0.0.1"), dial(t)
	client, server := s.pair(t)
	ok(t, c.Install(s.e, Secret{}, 2*time.Second))
	first := time.Now()
	ok(t, c.Renew(s.e, long))
	for time.Since(first) < 3*time.Second {
		if !delivers(t, client, server, "x") {
			t.Fatal("the fence expired although it was renewed")
		}
		time.Sleep(50 * time.Millisecond)
	}
	ok(t, c.Renew(s.e, time.Millisecond)) // a renewal can also shorten the timeout
	s.waitBlocked(t)
}

// A process that stalled just before it sent a renewal must not reopen the port.
func TestRenew_DoesNotReopenExpiredFence(t *testing.T) {
	inNamespace(t)
	s, c := newEcho(t, "127.0.0.1"), dial(t)
	ok(t, c.Install(s.e, Secret{}, time.Millisecond))
	s.waitBlocked(t)
	if err := c.Renew(s.e, long); !errors.Is(err, ErrExpired) {
		t.Fatalf("renewal of a blocked port: %v", err)
	}
	s.waitBlocked(t)
	if err := c.Renew(Endpoint{Port: 1}, long); !errors.Is(err, ErrExpired) {
		t.Fatalf("renewal without a fence: %v", err)
	}
	ok(t, c.Install(s.e, Secret{}, long))
	client, server := s.pair(t)
	if !delivers(t, client, server, "new leader epoch") {
		t.Fatal("a new fence does not open")
	}
}

func TestFence_RestrictedToAddresses(t *testing.T) {
	inNamespace(t)
	s, c := newEcho(t, "127.0.0.1"), dial(t)
	l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.2:%d", s.e.Port))
	ok(t, err)
	defer func() { _ = l.Close() }()
	neighbor := &echo{l: l.(*net.TCPListener), e: s.e, served: make(chan *net.TCPConn, 1)}
	go func() {
		if conn, err := neighbor.l.AcceptTCP(); err == nil {
			neighbor.served <- conn
		}
	}()
	narrow := NewEndpoint([]string{"127.0.0.1"}, int(s.e.Port))
	nc, ns := neighbor.pair(t)
	ok(t, c.Install(narrow, Secret{}, 0))
	s.waitBlocked(t)
	if !delivers(t, nc, ns, "neighbour") {
		t.Fatal("the same port on another address was blocked")
	}
}

// Only the correct secret disables the fence.
func TestBypass_WorksWithoutPrivileges(t *testing.T) {
	inNamespace(t)
	s, c := newEcho(t, "127.0.0.1"), dial(t)
	secret := Secret{7, 8, 9}
	ok(t, c.Install(s.e, secret, 0))
	s.waitBlocked(t)
	if err := Bypass(s.e, Secret{7, 8}); !errors.Is(err, ErrNoFence) {
		t.Fatalf("bypass with a wrong secret: %v", err)
	}
	s.waitBlocked(t)
	if out, err := asNobody(t, "probe", s.e, secret); err == nil {
		t.Fatalf("an unprivileged process can install a fence: %s", out)
	}
	if out, err := asNobody(t, "knock", s.e, secret); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	client, server := s.pair(t)
	if !delivers(t, client, server, "lifted") {
		t.Fatal("the bypass had no effect")
	}
	ok(t, c.Install(s.e, secret, 0)) // a new fence cancels the bypass
	s.waitBlocked(t)
}

func asNobody(t *testing.T, mode string, e Endpoint, secret Secret) (string, error) {
	t.Helper()
	exe, err := os.Open("/proc/self/exe")
	ok(t, err)
	defer func() { _ = exe.Close() }()
	cmd := exec.CommandContext(t.Context(), "/proc/self/fd/3", mode, strconv.Itoa(int(e.Port)), hex.EncodeToString(secret[:]))
	cmd.ExtraFiles = []*os.File{exe}
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func TestProbe_LeavesNoTable(t *testing.T) {
	inNamespace(t)
	c := dial(t)
	e := Endpoint{Port: 5432, Addresses: []netip.Addr{netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("fd00::1")}}
	ok(t, c.Probe(e))
	if up, err := c.Exists(e); up || err != nil {
		t.Fatalf("exists %v, %v", up, err)
	}
	ok(t, c.Remove(e)) // a missing fence is not an error
}

func TestNewEndpoint_TableName(t *testing.T) {
	for _, row := range []struct {
		addresses []string
		want      string
	}{
		{nil, "pgha_5432"},
		{[]string{"*"}, "pgha_5432"},
		{[]string{"10.0.0.1", "0.0.0.0"}, "pgha_5432"},
		{[]string{"10.0.0.1", "localhost"}, "pgha_5432_10.0.0.1_127.0.0.1_--1"},
		{[]string{"10.0.0.1", "db.example"}, "pgha_5432"},
		{[]string{"10.0.0.2", "10.0.0.1"}, "pgha_5432_10.0.0.1_10.0.0.2"},
		{[]string{"fd00::1", "::ffff:10.0.0.1"}, "pgha_5432_10.0.0.1_fd00--1"},
	} {
		if e := NewEndpoint(row.addresses, 5432); e.Table() != row.want {
			t.Errorf("%v: %s; want %s", row.addresses, e.Table(), row.want)
		}
	}
	if e := NewEndpoint(nil, 0); !e.IsZero() {
		t.Errorf("port 0: got %+v", e)
	}
}

func BenchmarkRenew(b *testing.B) {
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		b.Fatal(err)
	}
	c, err := Dial()
	if err != nil {
		b.Fatal(err)
	}
	e := Endpoint{Port: 5432}
	if err := c.Install(e, Secret{}, long); err != nil {
		b.Fatal(err)
	}
	b.ReportAllocs()
	for b.Loop() {
		if err := c.Renew(e, long); err != nil {
			b.Fatal(err)
		}
	}
}

// TestMain lets the test binary act as the unprivileged and short-lived helper processes.
func TestMain(m *testing.M) {
	if len(os.Args) != 4 || strings.HasPrefix(os.Args[1], "-") {
		pgtest.PackageNeedsSystem()
		os.Exit(m.Run())
	}
	if err := runHelper(os.Args[1], os.Args[2], os.Args[3]); err != nil {
		w := bufio.NewWriter(os.Stderr)
		fmt.Fprintln(w, err)
		_ = w.Flush()
		os.Exit(1)
	}
}

func runHelper(mode, port, arg string) error {
	n, err := strconv.Atoi(port)
	if err != nil {
		return err
	}
	e := Endpoint{Port: uint16(n)}
	if mode == "knock" {
		var s Secret
		if _, err := hex.Decode(s[:], []byte(arg)); err != nil {
			return err
		}
		return Bypass(e, s)
	}
	c, err := Dial()
	if err != nil {
		return err
	}
	if mode == "probe" {
		return c.Probe(e)
	}
	left, err := time.ParseDuration(arg)
	if err != nil {
		return err
	}
	return c.Install(e, Secret{}, left)
}

// Any process of the PostgreSQL user can name a port to the fencer.
func TestFence_SparesSocketsOfOtherUsers(t *testing.T) {
	inNamespace(t)
	ok(t, unix.Setfsuid(65534))
	l, err := net.Listen("tcp", "127.0.0.1:0")
	ok(t, errors.Join(err, unix.Setfsuid(0)))
	defer l.Close()
	conn, err := Dial()
	ok(t, err)
	defer conn.Close()
	ok(t, conn.Install(Endpoint{Port: uint16(l.Addr().(*net.TCPAddr).Port)}, Secret{1}, 0))

	// The server's socket has no owner while it acknowledges the request, and again when it sends the last data.
	client, err := net.DialTimeout("tcp", l.Addr().String(), 5*time.Second)
	ok(t, err)
	defer client.Close()
	_, err = client.Write([]byte("?"))
	ok(t, errors.Join(err, client.SetDeadline(time.Now().Add(20*time.Second)), unix.Setfsuid(65534)))
	server, err := l.Accept()
	ok(t, errors.Join(err, unix.Setfsuid(0)))
	response := make([]byte, 1<<20)
	go func() {
		_, _ = server.Read(make([]byte, 1))
		_, _ = server.Write(response)
		_ = server.Close()
	}()
	if got, err := io.ReadAll(client); err != nil || len(got) != len(response) {
		t.Errorf("received %d bytes, %v", len(got), err)
	}
}
