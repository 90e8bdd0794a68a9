// Package admission keeps the work for unauthenticated clients from delaying the rest of a process.
//
// Go's scheduler gives every runnable goroutine an equal share. With hundreds of busy connections, each step of a lease
// renewal would wait for all of them. A connection therefore computes only during its turn, which lasts from the end of
// one read or write to the beginning of the next. There is one turn for TLS handshakes and one for requests, so at most
// two such connections compete with other work, and a plain health check never waits for a handshake.
//
// The next turn goes to the source that has recently used the least time. No request is refused.
package admission

import (
	"cmp"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A turn that lasts longer passes to the next connection, because its holder may be waiting and not computing. Only a
// stalled disk makes a handshake wait, but a false certificate chain can make it compute for a long time.
const (
	maxRequestTurn   = 10 * time.Millisecond
	maxHandshakeTurn = 2 * time.Second
)

// HandshakeRecord is the first byte that a TLS client sends. No HTTP method begins with it.
const HandshakeRecord = 0x16

// SourceOf returns the unit to which limits apply: an IPv4 address, or an IPv6 /64, all of which one host can use.
func SourceOf(remote string) netip.Addr {
	address, _ := netip.ParseAddrPort(remote) // anything else shares the zero source
	a := address.Addr().Unmap().WithZone("")
	if a.Is6() {
		return netip.PrefixFrom(a, 64).Masked().Addr()
	}
	return a
}

// Limiter schedules the connections of one server. The zero value is ready to use.
type Limiter struct{ handshakes, requests queue }

// Conn is a connection whose Read and Write return only when it is its turn.
type Conn struct {
	net.Conn
	limiter *Limiter
	source  netip.Addr
	phase   atomic.Int32
}

// The phases of a connection, in order.
const (
	opened int32 = iota
	handshaking
	requesting
	trusted
	closed
)

// Wrap limits conn. It must be below any TLS layer.
func (l *Limiter) Wrap(conn net.Conn) *Conn {
	return &Conn{Conn: conn, limiter: l, source: SourceOf(conn.RemoteAddr().String())}
}

// Established reports that the TLS handshake, if any, is complete. The server calls it before it handles a request.
func (c *Conn) Established() { c.advance(requesting) }

// Trust ends the limits, because the client has been authenticated.
func (c *Conn) Trust() { c.advance(trusted) }

// Close closes the connection. A Read or Write that waits for its turn fails with net.ErrClosed, so that the server
// does not process the data of many closed connections at once.
func (c *Conn) Close() error {
	c.advance(closed)
	return c.Conn.Close()
}

func (c *Conn) Read(p []byte) (int, error) {
	c.queue(c.phase.Load()).endTurn(c)
	n, err := c.Conn.Read(p)
	if n > 0 {
		if p[0] == HandshakeRecord {
			c.advance(handshaking)
		} else if c.phase.Load() == opened {
			c.advance(requesting)
		}
		if err := c.awaitTurn(); err != nil {
			return 0, err
		}
	}
	return n, err
}

// Write waits for a turn afterwards, because the server may already have read its next work: further requests, or a
// certificate chain that a TLS 1.2 client sent together with its first message.
func (c *Conn) Write(p []byte) (int, error) {
	c.queue(c.phase.Load()).endTurn(c)
	n, err := c.Conn.Write(p)
	if err == nil {
		err = c.awaitTurn()
	}
	return n, err
}

// queue returns nil in the phases without turns.
func (c *Conn) queue(phase int32) *queue {
	switch phase {
	case handshaking:
		return &c.limiter.handshakes
	case requesting:
		return &c.limiter.requests
	}
	return nil
}

func (c *Conn) advance(to int32) {
	for from := c.phase.Load(); from < to; from = c.phase.Load() {
		if c.phase.CompareAndSwap(from, to) {
			c.queue(from).remove(c)
		}
	}
}

func (c *Conn) awaitTurn() error {
	switch phase := c.phase.Load(); phase {
	case handshaking:
		c.limiter.handshakes.await(c, phase, maxHandshakeTurn)
	case requesting:
		c.limiter.requests.await(c, phase, maxRequestTurn)
	case opened, trusted:
		return nil
	}
	// Other busy connections must find the turn taken, or they would stay runnable and never queue. On a single thread
	// they otherwise run only while this one is in a system call, between its turns.
	runtime.Gosched()
	if c.phase.Load() == closed {
		return net.ErrClosed
	}
	return nil
}

// queue gives a turn to one connection at a time, by start-time fair queuing over the sources.
type queue struct {
	mu      sync.Mutex
	holder  *Conn
	since   time.Time
	waiters []waiter
	// used is the time that each source has held the turn while others waited. A source that is missing or below floor
	// counts as floor, so that being idle earns no credit.
	used    map[netip.Addr]time.Duration
	floor   time.Duration
	maxTurn time.Duration
	overdue *time.Timer // runs only while there are waiters
}

type waiter struct {
	conn  *Conn
	ready chan struct{}
}

func (q *queue) await(c *Conn, phase int32, maxTurn time.Duration) {
	q.mu.Lock()
	if c.phase.Load() != phase || q.holder == c {
		q.mu.Unlock()
		return
	}
	q.maxTurn = maxTurn
	if q.holder == nil {
		q.holder, q.since = c, time.Now()
		q.mu.Unlock()
		return
	}
	if q.used == nil {
		q.used = map[netip.Addr]time.Duration{}
	}
	w := waiter{c, make(chan struct{})}
	q.used[c.source] = max(q.used[c.source], q.floor)
	q.waiters = append(q.waiters, w)
	q.watchHolder()
	q.mu.Unlock()
	<-w.ready
}

func (q *queue) endTurn(c *Conn) {
	if q == nil {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.holder == c {
		q.pass()
	}
}

// remove ends the turn and the waits of c.
func (q *queue) remove(c *Conn) {
	if q == nil {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.wake(c)
	if q.holder == c {
		q.pass()
	}
}

// wake ends the waits of c, which may be both reading and writing. The caller must hold the lock.
func (q *queue) wake(c *Conn) {
	q.waiters = slices.DeleteFunc(q.waiters, func(w waiter) bool {
		if w.conn == c {
			close(w.ready)
		}
		return w.conn == c
	})
}

// pass gives the turn to the next waiter. The caller must hold the lock.
func (q *queue) pass() {
	if q.overdue != nil {
		q.overdue.Stop()
		q.overdue = nil
	}
	if len(q.waiters) == 0 {
		q.holder = nil
		q.used = nil
		q.floor = 0
		return
	}
	q.used[q.holder.source] = max(q.used[q.holder.source], q.floor) + time.Since(q.since)
	next := slices.MinFunc(q.waiters, func(a, b waiter) int {
		return cmp.Compare(q.used[a.conn.source], q.used[b.conn.source])
	})
	q.wake(next.conn)
	q.holder = next.conn
	q.since = time.Now()
	q.floor = max(q.floor, q.used[next.conn.source])
	// Addresses that come and go must not fill the map during a long flood.
	if len(q.used) > 2*len(q.waiters)+1024 {
		clear(q.used)
		q.floor = 0
	}
	q.watchHolder()
}

// watchHolder passes the turn on when it has lasted for maxTurn. The caller must hold the lock.
func (q *queue) watchHolder() {
	if q.overdue != nil || len(q.waiters) == 0 {
		return
	}
	var timer *time.Timer
	timer = time.AfterFunc(q.maxTurn-time.Since(q.since), func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		if q.overdue == timer {
			q.pass()
		}
	})
	q.overdue = timer
}
