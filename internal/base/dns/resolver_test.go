package dns

import (
	"errors"
	"net"
	"os"
	"testing"
	"time"
)

// A dead name server must leave time for the next one. Go's resolver gives each the same deadline, which is later than
// the connection's.
func TestResolver_UnresponsiveNameServerTimesOut(t *testing.T) {
	unresponsive, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer unresponsive.Close()
	conn, err := dialNameServer(t.Context(), "udp", unresponsive.LocalAddr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, ok := conn.(net.PacketConn); !ok {
		t.Error("the resolver would use TCP framing on it")
	}
	late := time.Now().Add(time.Hour)
	if err := conn.SetDeadline(late); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) || !time.Now().Before(late) {
		t.Errorf("got %v", err)
	}
}
