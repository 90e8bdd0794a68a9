package restapi

import (
	"context"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgha/pgha/internal/base/admission"
)

// minPerSource is the number of connections that one source may always have, and that does not make it a preferred
// victim when the pool is full.
const minPerSource = 16

// connPool limits the open connections, in total and per source. At a limit it closes an old connection instead of the
// new one, so that no client can lock out the others by holding connections.
type connPool struct {
	mu       sync.Mutex
	limit    int
	conns    map[net.Addr]*pooledConn // by remote address, which wrappers such as TLS pass through
	bySource map[netip.Addr]int
}

// pooledConn is the pool's record of a connection.
type pooledConn struct {
	conn   *admission.Conn
	source netip.Addr
	used   atomic.Int64 // when it was accepted or last began a request, in Unix nanoseconds
	member atomic.Bool  // it has carried member credentials
	pinned atomic.Bool  // an authorized change is running on it
}

func (p *connPool) setLimit(limit int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.limit = limit
}

func (p *connPool) len() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.conns)
}

// add records c. It returns the connection that the caller must close to stay within the limits: nil, an older one, or
// c itself if all others are pinned.
func (p *connPool) add(c *admission.Conn) (excess *admission.Conn) {
	next := &pooledConn{conn: c, source: admission.SourceOf(c.RemoteAddr().String())}
	next.used.Store(time.Now().UnixNano())
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.conns == nil {
		p.conns, p.bySource = map[net.Addr]*pooledConn{}, map[netip.Addr]int{}
	}
	sourceFull := p.bySource[next.source] >= max(minPerSource, p.limit/4)
	if sourceFull || len(p.conns) >= p.limit {
		var victim *pooledConn
		for _, other := range p.conns {
			closable := !other.pinned.Load() && (!sourceFull || other.source == next.source)
			if closable && (victim == nil || p.closesBefore(other, victim)) {
				victim = other
			}
		}
		if victim == nil {
			return c
		}
		excess = victim.conn
		p.removeLocked(excess)
	}
	p.conns[c.RemoteAddr()] = next
	p.bySource[next.source]++
	return excess
}

// closesBefore orders the victims: members last, large sources first, and otherwise the least recently used.
func (p *connPool) closesBefore(a, b *pooledConn) bool {
	if isMember := a.member.Load(); isMember != b.member.Load() {
		return !isMember
	}
	if m, n := max(minPerSource, p.bySource[a.source]), max(minPerSource, p.bySource[b.source]); m != n {
		return m > n
	}
	return a.used.Load() < b.used.Load()
}

// remove forgets c. It is idempotent.
func (p *connPool) remove(c net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.removeLocked(c)
}

func (p *connPool) removeLocked(c net.Conn) {
	known := p.conns[c.RemoteAddr()]
	if known == nil {
		return
	}
	delete(p.conns, c.RemoteAddr())
	p.bySource[known.source]--
	if p.bySource[known.source] == 0 {
		delete(p.bySource, known.source)
	}
}

type connKey struct{}

// attach is the server's ConnContext. It makes the record of c available to its requests.
func (p *connPool) attach(ctx context.Context, c net.Conn) context.Context {
	p.mu.Lock()
	defer p.mu.Unlock()
	return context.WithValue(ctx, connKey{}, p.conns[c.RemoteAddr()])
}

// connOf returns the record of a request's connection, or nil if the pool has none. The methods below accept nil.
func connOf(r *http.Request) *pooledConn {
	c, _ := r.Context().Value(connKey{}).(*pooledConn)
	return c
}

// touch records the beginning of a request.
func (c *pooledConn) touch() {
	if c != nil {
		c.used.Store(time.Now().UnixNano())
		c.conn.Established()
	}
}

func (c *pooledConn) markMember() {
	if c != nil {
		c.member.Store(true)
		c.conn.Trust()
	}
}

func (c *pooledConn) pin(pinned bool) {
	if c != nil {
		c.pinned.Store(pinned)
	}
}
