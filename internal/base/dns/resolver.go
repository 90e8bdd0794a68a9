// Package dns resolves host names in time for short timeouts, even if the first name server is down.
package dns

import (
	"context"
	"net"
	"time"
)

// Resolver returns a resolver that queries the next name server after ServerTimeout.
func Resolver() *net.Resolver { return &net.Resolver{PreferGo: true, Dial: dialNameServer} }

// ServerTimeout limits a query to one name server. The resolver's default of 5 s would leave no time for the second
// server when the first is down.
const ServerTimeout = 700 * time.Millisecond

func dialNameServer(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if udp, ok := conn.(*net.UDPConn); ok {
		return resolverConn{udp}, err
	}
	return conn, err
}

// resolverConn is a connection to a name server with a shortened deadline.
type resolverConn struct{ *net.UDPConn }

func (b resolverConn) SetDeadline(t time.Time) error {
	if soon := time.Now().Add(ServerTimeout); soon.Before(t) {
		t = soon
	}
	return b.UDPConn.SetDeadline(t)
}
