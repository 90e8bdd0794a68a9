package postgres

import (
	"net"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
	"go.uber.org/zap"
)

// Under heavy load, a login can take longer than the timeout of the first attempt.
func TestConnectReplication_ExtendsTimeoutForSlowSource(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			go acceptAfter(conn, remoteConnectTimeout+500*time.Millisecond)
		}
	}()
	s, err := New(Options{DataDir: t.TempDir()}, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	_, port, _ := net.SplitHostPort(l.Addr().String())
	src := Source{Name: "b", Host: "127.0.0.1", Port: port}
	if _, err := s.Sources.connectReplication(t.Context(), src); err == nil {
		t.Fatal("the first attempt succeeded, want a timeout")
	}
	conn, err := s.Sources.connectReplication(t.Context(), src)
	if err != nil {
		t.Fatalf("the second attempt: %v", err)
	}
	defer conn.Close(t.Context())
	if now := s.Sources.remote.current(); now != remoteConnectTimeout {
		t.Errorf("timeout is %v after a success, want the default", now)
	}
}

// acceptAfter acts as a server without TLS whose login takes d.
func acceptAfter(conn net.Conn, d time.Duration) {
	defer conn.Close()
	b := pgproto3.NewBackend(conn, conn)
	for {
		msg, err := b.ReceiveStartupMessage()
		if err != nil {
			return
		}
		if _, ok := msg.(*pgproto3.SSLRequest); !ok {
			break
		}
		if _, err := conn.Write([]byte("N")); err != nil {
			return
		}
	}
	time.Sleep(d) // the injected fault
	b.Send(&pgproto3.AuthenticationOk{})
	b.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
	if err := b.Flush(); err != nil {
		return
	}
	_, _ = b.Receive() // until the other side closes
}
