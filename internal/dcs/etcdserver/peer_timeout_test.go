package etcdserver

import (
	"errors"
	"net"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
)

// A peer that reads nothing stands for a lost one: with a closed window, the data stays unacknowledged too.
func TestPeerTimeout_EndsAnUnacknowledgedStream(t *testing.T) {
	t.Parallel()
	l, err := transport.NewListenerWithOpts("127.0.0.1:0", "http",
		transport.WithTimeout(time.Minute, time.Minute), withPeerTimeout)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	peer, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer peer.Close()
	stream, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Close()
	for message := make([]byte, 1<<20); err == nil; {
		_, err = stream.Write(message)
	}
	if !errors.Is(err, syscall.ETIMEDOUT) {
		t.Errorf("got %v, want the kernel to close the connection", err)
	}
}
