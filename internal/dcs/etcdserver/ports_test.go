package etcdserver

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"syscall"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pki"
)

func dialTCP(t *testing.T, address string) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func TestPeerPort_ClosesOnlyUnfinishedHandshakes(t *testing.T) {
	t.Parallel()
	cfg := withSecret(t, separate(configs(t, "a"))[0], pki.NewSecret())
	start(t, cfg).wait(t)
	member := tls.Client(dialTCP(t, cfg.ListenPeer), cfg.peerTransport().TLSClientConfig)
	if _, err := io.WriteString(member, "GET /version HTTP/1.1\r\nHost: a\r\nPadding: "); err != nil {
		t.Fatal(err)
	}
	slow := dialTCP(t, cfg.ListenPeer)
	if _, err := io.WriteString(slow, "\x16\x03\x01\x3f\x00"); err != nil { // announces a record of 16 kB
		t.Fatal(err)
	}
	eventually(t, "the unfinished handshake is closed", func() (bool, string) {
		if _, err := io.WriteString(member, "a"); err != nil {
			t.Fatalf("the member's connection was closed: %v", err)
		}
		_, err := io.WriteString(slow, "a")
		return err != nil, "open"
	})
	_ = member.SetDeadline(time.Now().Add(20 * time.Second))
	_, _ = io.WriteString(member, "\r\n\r\n")
	want := fmt.Sprint("HTTP/1.1 ", http.StatusOK)
	got := make([]byte, len(want))
	if _, err := io.ReadFull(member, got); err != nil || string(got) != want {
		t.Errorf("response to the member: %q, %v", got, err)
	}
}

// exhaustedListener fails its first accepts like a process without free file descriptors.
type exhaustedListener struct {
	net.Listener
	failures int
}

func (l *exhaustedListener) Accept() (net.Conn, error) {
	if l.failures > 0 {
		l.failures--
		return nil, syscall.EMFILE
	}
	return l.Listener.Accept()
}

func TestHandshakeLimiter_RetriesAndEvictsFromBusiestHost(t *testing.T) {
	t.Parallel()
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer tcp.Close()
	limiter := &handshakeLimiter{Listener: &exhaustedListener{tcp, 2}, timeout: time.Hour, log: zap.NewNop()}
	accepted := make([]net.Conn, maxHandshakes+2)
	for i := range accepted {
		var dialer net.Dialer
		if i == 0 {
			dialer.LocalAddr = &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}
		}
		conn, err := dialer.Dial("tcp", tcp.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if accepted[i], err = limiter.Accept(); err != nil {
			t.Fatal(err)
		}
		defer accepted[i].Close()
	}
	for i, conn := range accepted {
		_, err := conn.Write([]byte{0})
		if closed, want := errors.Is(err, net.ErrClosed), i == 1 || i == 2; closed != want {
			t.Errorf("connection %d: closed is %v, want %v", i, closed, want)
		}
	}
	_ = tcp.Close()
	if _, err := limiter.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Accept after Close: %v", err)
	}
}
