package postgres

import (
	"errors"
	"net"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// listenAs opens a listener that belongs to the given user.
func listenAs(t *testing.T, uid int, network, address string) net.Listener {
	t.Helper()
	result := make(chan net.Listener)
	go func() {
		runtime.LockOSThread() // the thread has another user, so it must end with this goroutine
		const unchanged = ^uintptr(0)
		if _, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, unchanged, uintptr(uid), unchanged); errno != 0 {
			t.Errorf("could not change the user: %v", errno)
		}
		listener, err := net.Listen(network, address)
		if err != nil {
			t.Error(err)
		}
		result <- listener
	}()
	listener := <-result
	if t.Failed() {
		t.FailNow()
	}
	return listener
}

// Any local user can take the server's address while it restarts.
func TestLocalSession_WithholdsLoginFromOtherUser(t *testing.T) {
	const nobody = 65534
	sockets := pgtest.Dir(t)
	if err := unix.Chmod(sockets, 0o777); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		uid              int
		network, address string
		want             string
	}{
		{nobody, "tcp4", "127.0.0.1:0", "a process of user 65534 listens"},
		{nobody, "tcp", ":0", "a process of user 65534 listens"},
		{nobody, "unix", filepath.Join(sockets, ".s.PGSQL.5432"), "a process of user 65534 listens"},
		{unix.Geteuid(), "tcp4", "127.0.0.1:0", "require_auth"},
	} {
		listener, stolen := listenAs(t, c.uid, c.network, c.address), make(chan string)
		go func() {
			var got string
			for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
				got += stealPassword(conn, nil)
			}
			stolen <- got
		}()
		roles := Roles{Superuser: Credentials{Username: "postgres", Password: "hunter2"}}
		s, err := New(Options{Name: "a", DataDir: t.TempDir(), StateDir: t.TempDir(), Roles: roles}, zap.NewNop())
		if err != nil {
			t.Fatal(err)
		}
		at := address{sockets, "5432"}
		if c.network != "unix" {
			at.Host = "127.0.0.1"
			_, at.Port, _ = net.SplitHostPort(listener.Addr().String())
		}
		cfg, err := s.conns.localConfig(at, "postgres", time.Minute)
		if err == nil {
			_, err = Connect(t.Context(), cfg)
		}
		listener.Close()
		s.Close()
		if got := <-stolen; got != "" || !strings.Contains(errorText(err), c.want) ||
			errors.Is(err, ErrOtherServer) != (c.uid == nobody) {
			t.Errorf("%s %s of user %d received %q; got error %v, want %q", c.network, c.address, c.uid, got, err, c.want)
		}
	}
}

func TestCheckListener_FailsIfListenerHasClosed(t *testing.T) {
	listener := listenAs(t, 65534, "tcp4", "127.0.0.1:0")
	conn, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	accepted, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()
	listener.Close()
	if err := checkListener(conn, t.TempDir()); err == nil {
		t.Error("the connection was accepted")
	}
}
