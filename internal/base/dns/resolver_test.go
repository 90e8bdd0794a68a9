package dns

import (
	"errors"
	"net"
	"os"
	"testing"
	"time"
)

// nameServer returns the address of a server that echoes each message after a delay.
func nameServer(t *testing.T, delay time.Duration) string {
	t.Helper()
	server, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = server.Close() })
	go func() {
		for {
			b := make([]byte, 512)
			n, from, err := server.ReadFrom(b)
			if err != nil {
				return
			}
			time.AfterFunc(delay, func() { _, _ = server.WriteTo(b[:n], from) })
		}
	}()
	return server.LocalAddr().String()
}

// A dead name server must leave time for the next one in every lookup, and a slow one must work in the second round.
func TestResolver_ShortensOnlyFirstRound(t *testing.T) {
	slow, fast := nameServer(t, 2*ServerTimeout), nameServer(t, 0)
	resolver := Resolver()
	for i, step := range []struct {
		server string
		want   error
	}{{slow, os.ErrDeadlineExceeded}, {fast, nil}, {slow, os.ErrDeadlineExceeded}, {slow, nil}} {
		conn, err := resolver.Dial(t.Context(), "udp", step.server)
		if err != nil {
			t.Fatal(err)
		}
		if _, ok := conn.(net.PacketConn); !ok {
			t.Error("the resolver would use TCP framing on it")
		}
		if err := conn.SetDeadline(time.Now().Add(time.Minute)); err != nil {
			t.Fatal(err)
		}
		if _, err := conn.Write([]byte{0, byte(i), 1, 0, 'q'}); err != nil {
			t.Fatal(err)
		}
		if _, err := conn.Read(make([]byte, 512)); !errors.Is(err, step.want) {
			t.Errorf("attempt %d: got %v, want %v", i, err, step.want)
		}
		_ = conn.Close()
	}
}
