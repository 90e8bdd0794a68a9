// Package dns resolves host names in time for short timeouts, even if the first name server is down.
package dns

import (
	"context"
	"maps"
	"net"
	"sync"
	"time"
)

// ServerTimeout limits the first attempt of a query at a name server. The resolver's default of 5 s would leave no time
// for the second server when the first is down.
const ServerTimeout = 700 * time.Millisecond

// Resolver returns a resolver that queries the next name server after ServerTimeout. If none has answered, its second
// round uses the timeout of resolv.conf, so that a slow server still works.
func Resolver() *net.Resolver {
	pending := &attempts{unanswered: map[attempt]bool{}}
	return &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		if udp, ok := conn.(*net.UDPConn); ok {
			return &resolverConn{UDPConn: udp, attempts: pending}, err
		}
		return conn, err
	}}
}

type attempt struct{ query, server string }

// attempts records the shortened attempts whose query no server has answered.
type attempts struct {
	mu         sync.Mutex
	unanswered map[attempt]bool
}

// begin reports whether an attempt is shortened. Short and full attempts alternate, so that an abandoned lookup does
// not make all later ones wait for a server that is down.
func (a *attempts) begin(next attempt) (short bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.unanswered[next] = !a.unanswered[next]
	return a.unanswered[next]
}

func (a *attempts) answered(query string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.unanswered, func(old attempt, _ bool) bool { return old.query == query })
}

// The header of a DNS message (RFC 1035, section 4.1.1).
const (
	idSize      = 2
	rcodeOffset = 3
	rcodeMask   = 0x0f
	noError     = 0
	nameError   = 3
)

// resolverConn is a connection to a name server for one attempt.
type resolverConn struct {
	*net.UDPConn
	attempts *attempts
	query    string // the message without its ID
}

func (c *resolverConn) Write(b []byte) (int, error) {
	c.query = string(b[min(idSize, len(b)):])
	if c.attempts.begin(attempt{c.query, c.RemoteAddr().String()}) {
		if err := c.SetReadDeadline(time.Now().Add(ServerTimeout)); err != nil {
			return 0, err
		}
	}
	return c.UDPConn.Write(b)
}

func (c *resolverConn) Read(b []byte) (int, error) {
	n, err := c.UDPConn.Read(b)
	if n > rcodeOffset && (b[rcodeOffset]&rcodeMask == noError || b[rcodeOffset]&rcodeMask == nameError) {
		c.attempts.answered(c.query)
	}
	return n, err
}
