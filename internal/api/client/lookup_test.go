package client

import (
	"context"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/errhint"
)

func TestTimeout_NamesUnresponsiveDNS(t *testing.T) {
	nameServer, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer nameServer.Close()
	agent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer agent.Close()
	_, port, _ := net.SplitHostPort(agent.Addr().String())
	const short = 500 * time.Millisecond
	for name, c := range map[string]struct {
		host          string
		dial, request time.Duration
		want, hint    string
	}{
		"request ends first": {"a.db.test", time.Minute, short, "DNS lookup of a.db.test timed out", "resolv.conf"},
		"dial ends first":    {"a.db.test", short, time.Minute, "DNS lookup of a.db.test timed out", "resolv.conf"},
		"hung agent":         {"localhost", time.Minute, short, "request timed out", "pghactl list"},
	} {
		dialer := newDialer(c.dial)
		dial := dialer.Resolver.Dial
		dialer.Resolver.Dial = func(ctx context.Context, network, _ string) (net.Conn, error) {
			conn, err := dial(ctx, network, nameServer.LocalAddr().String())
			if err == nil { // an abandoned lookup would otherwise outlive the test
				context.AfterFunc(t.Context(), func() { _ = conn.Close() })
			}
			return conn, err
		}
		client := newClient(t, Options{Timeout: c.request})
		client.http.Transport.(*http.Transport).DialContext = dialer.DialContext
		_, err := client.Do(t.Context(), http.MethodGet, AnyMemberAt("http://"+net.JoinHostPort(c.host, port)), "/patroni", nil)
		if err == nil || !strings.HasSuffix(err.Error(), c.want) || !strings.Contains(errhint.Of(err), c.hint) {
			t.Errorf("%s: got %v (%s), want %q", name, err, errhint.Of(err), c.want)
		}
	}
}
