package netfence

import (
	"errors"
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// dialAsOther connects from a socket of another user.
func dialAsOther(t *testing.T, s *echo) (*net.TCPConn, error) {
	t.Helper()
	ok(t, unix.Setfsuid(65534))
	c, err := net.DialTimeout("tcp", s.l.Addr().String(), 500*time.Millisecond)
	ok(t, unix.Setfsuid(0))
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { _ = c.Close() })
	return c.(*net.TCPConn), nil
}

func TestSetHold_ResetsCancelRequests(t *testing.T) {
	const request = "\x00\x00\x00\x10\x04\xd2\x16\x2e12345678"
	inNamespace(t)
	s, c := newEcho(t, "127.0.0.1"), dial(t)
	ok(t, c.SetHold(s.e, Hold{})) // a missing fence holds nothing
	ok(t, c.Install(s.e, Secret{}, long))
	ok(t, c.SetHold(s.e, Hold{Cancels: true}))
	client, err := dialAsOther(t, s)
	ok(t, err)
	server := <-s.served
	if !delivers(t, server, client, "\x00\x00\x00\x08\x04\xd2\x16\x2f") {
		t.Error("an SSLRequest was held")
	}
	if delivers(t, server, client, request) {
		t.Fatal("a cancel request arrived")
	}
	if own, ownServer := s.pair(t); !delivers(t, ownServer, own, request) {
		t.Error("a cancel request of the fence's own user was held")
	}
	ok(t, c.SetHold(s.e, Hold{}))
	ok(t, client.SetReadDeadline(time.Now().Add(5*time.Second)))
	if _, err = client.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("got %v, want a reset, which ends the retransmission", err)
	}
	client, err = dialAsOther(t, s)
	ok(t, err)
	if !delivers(t, <-s.served, client, request) {
		t.Error("a cancel request was rejected after the hold")
	}
}

func TestSetHold_DelaysNewConnections(t *testing.T) {
	for _, host := range []string{"127.0.0.1", "::1"} {
		t.Run(host, func(t *testing.T) {
			inNamespace(t)
			s, c := newEcho(t, host), dial(t)
			e := NewEndpoint([]string{host}, int(s.e.Port))
			ok(t, c.Install(e, Secret{1}, long))
			client, err := dialAsOther(t, s)
			ok(t, err)
			server := <-s.served
			others := []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("fd00::1")}
			ok(t, c.SetHold(e, Hold{Connections: true, Except: others}))
			var failure net.Error
			if _, err = dialAsOther(t, s); !errors.As(err, &failure) || !failure.Timeout() {
				t.Fatalf("got %v, want a timeout", err)
			}
			if !delivers(t, server, client, "query") || !delivers(t, client, server, "result") {
				t.Error("an open connection was held")
			}
			s.pair(t) // the fence's own user
			ok(t, c.SetHold(e, Hold{Connections: true, Except: e.Addresses}))
			_, err = dialAsOther(t, s)
			ok(t, err)
			ok(t, errors.Join(c.SetHold(e, Hold{Connections: true}), Bypass(e, Secret{1})))
			_, err = dialAsOther(t, s)
			ok(t, err)
			ok(t, c.Remove(e))
		})
	}
}

func TestCheckListener_RejectsPortsOfOtherUsers(t *testing.T) {
	inNamespace(t)
	own := newEcho(t, "::1")
	ok(t, unix.Setfsuid(65534))
	foreign := newEcho(t, "127.0.0.1")
	ok(t, unix.Setfsuid(0))
	ok(t, CheckListener(own.e))
	if CheckListener(foreign.e) == nil || CheckListener(Endpoint{Port: 22}) == nil {
		t.Error("a port without a listener of this user was accepted")
	}
}

func TestCheckListener_IgnoresOtherAddresses(t *testing.T) {
	for _, host := range []string{"127.0.0.1", "::1"} {
		t.Run(host, func(t *testing.T) {
			inNamespace(t)
			port := newEcho(t, host).e.Port
			ok(t, unix.Setfsuid(65534))
			proxy, err := net.Listen("tcp", netip.AddrPortFrom(netip.MustParseAddr("127.0.0.2"), port).String())
			ok(t, errors.Join(err, unix.Setfsuid(0)))
			defer func() { _ = proxy.Close() }()
			ok(t, CheckListener(NewEndpoint([]string{host}, int(port))))
			for _, addresses := range [][]string{nil, {host, "127.0.0.2"}} {
				if CheckListener(NewEndpoint(addresses, int(port))) == nil {
					t.Errorf("%q: the listener of another user was accepted", addresses)
				}
			}
		})
	}
}
