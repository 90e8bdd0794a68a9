package restapi

import (
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/admission"
)

// Limits on what clients without credentials can cause.
const (
	loginBurst    = 10              // failed logins of one source that meet no delay
	loginInterval = 3 * time.Second // between further attempts
	// maxLoginSources bounds the memory of the login limit.
	maxLoginSources = 4096

	refusalsPerMinute = 10  // that are logged
	maxLoggedText     = 200 // bytes of a path or a user name

	maxReadsPerRoute    = 8 // that run concurrently; further ones wait
	maxReadsPerSource   = maxReadsPerRoute / 2
	maxStreams          = 64
	maxStreamsPerSource = 16
	// streamWait lets a browser replace a stream whose end the server has not noticed yet.
	streamWait = 100 * time.Millisecond
)

// loginLimiter limits failed logins per source.
type loginLimiter struct {
	mu      sync.Mutex
	sources map[netip.Addr]*rate.Limiter
}

// attempt returns ErrTooManyLogins if source is over its limit, even for the correct password, which a guess could
// otherwise be told from. It counts an incorrect password and returns ErrWrongPassword.
func (l *loginLimiter) attempt(source netip.Addr, correct bool, now time.Time) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	limiter := l.sources[source]
	if limiter != nil && limiter.TokensAt(now) < 1 {
		return api.ErrTooManyLogins
	}
	if correct {
		return nil
	}
	if limiter == nil {
		limiter = l.add(source, now)
	}
	limiter.AllowN(now, 1)
	return api.ErrWrongPassword
}

// add returns a new limiter for source. At maxLoginSources, it first forgets the sources that have recovered, and
// enough others.
func (l *loginLimiter) add(source netip.Addr, now time.Time) *rate.Limiter {
	if l.sources == nil {
		l.sources = map[netip.Addr]*rate.Limiter{}
	}
	if len(l.sources) >= maxLoginSources {
		maps.DeleteFunc(l.sources, func(_ netip.Addr, limiter *rate.Limiter) bool {
			return limiter.TokensAt(now) >= loginBurst || len(l.sources) > maxLoginSources*3/4
		})
	}
	l.sources[source] = rate.NewLimiter(rate.Every(loginInterval), loginBurst)
	return l.sources[source]
}

// logLimiter limits the log entries about refused requests.
type logLimiter struct {
	mu              sync.Mutex
	since           time.Time
	logged, omitted int
}

// allow reports whether to log a refusal, and how many were omitted since the last one that was logged.
func (l *logLimiter) allow(now time.Time) (omitted int, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now.Sub(l.since) >= time.Minute {
		l.since, l.logged = now, 0
	}
	if l.logged == refusalsPerMinute {
		l.omitted++
		return 0, false
	}
	l.logged++
	omitted, l.omitted = l.omitted, 0
	return omitted, true
}

// clip shortens a client's text for the log.
func clip(text string) string {
	if len(text) <= maxLoggedText {
		return text
	}
	return strings.ToValidUTF8(text[:maxLoggedText], "") + "…"
}

type readSlotKey struct{}

// limitReads returns a handler that runs at most maxReadsPerRoute requests at a time. It is for reads that query the
// consensus store or do other work, which must not compete with the lease or with other routes.
func (s *Server) limitReads(next http.HandlerFunc) http.HandlerFunc {
	slots := newQuota(maxReadsPerRoute, maxReadsPerSource)
	return func(w http.ResponseWriter, r *http.Request) {
		// Reads need no body. Discard it now, because net/http would otherwise wait for it while the slot is held.
		if _, err := io.Copy(io.Discard, http.MaxBytesReader(w, r.Body, s.settings.Load().MaxBody)); err != nil {
			s.writeError(w, http.StatusBadRequest, "bad_request", "the request body is incomplete or too large",
				"send GET without a body")
			return
		}
		waiting, cancel := context.WithTimeout(r.Context(), queryTimeout)
		defer cancel()
		release, ok := slots.acquire(waiting, admission.SourceOf(r.RemoteAddr))
		if !ok {
			s.writeBusy(w, "too many requests are in progress")
			return
		}
		defer release()
		next(w, r.WithContext(context.WithValue(r.Context(), readSlotKey{}, release)))
	}
}

// quota limits running requests. A client that does not read its response holds a slot until the write timeout, so one
// source gets only a share of them.
type quota struct {
	all       chan struct{}
	perSource int

	mu       sync.Mutex
	bySource map[netip.Addr]*sourceSlots
}

func newQuota(total, perSource int) *quota {
	return &quota{all: make(chan struct{}, total), perSource: perSource, bySource: map[netip.Addr]*sourceSlots{}}
}

type sourceSlots struct {
	slots    chan struct{}
	requests int // running or waiting; guarded by quota.mu
}

// acquire waits for a slot until ctx ends. release is idempotent.
func (l *quota) acquire(ctx context.Context, source netip.Addr) (release func(), ok bool) {
	l.mu.Lock()
	own := l.bySource[source]
	if own == nil {
		own = &sourceSlots{slots: make(chan struct{}, l.perSource)}
		l.bySource[source] = own
	}
	own.requests++
	l.mu.Unlock()

	var held []chan struct{}
	release = sync.OnceFunc(func() {
		for _, slots := range held {
			<-slots
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		own.requests--
		if own.requests == 0 {
			delete(l.bySource, source)
		}
	})
	for _, slots := range []chan struct{}{own.slots, l.all} {
		select {
		case slots <- struct{}{}:
			held = append(held, slots)
		case <-ctx.Done():
			release()
			return nil, false
		}
	}
	return release, true
}

func (s *Server) writeBusy(w http.ResponseWriter, message string) {
	w.Header().Set("Retry-After", "5")
	s.writeError(w, http.StatusServiceUnavailable, "busy", message, "try again in a moment")
}

// Stream turns a GET request of a mounted handler into a long-lived response, such as server-sent events. It clears the
// connection's deadlines, so the handler must set a write deadline for each event. The handler must return when the
// request's context ends, and then call done. If there are too many streams, Stream responds with 503 and returns
// ErrTooManyStreams.
func (s *Server) Stream(w http.ResponseWriter, r *http.Request) (done func(), err error) {
	waiting, cancel := context.WithTimeout(r.Context(), streamWait)
	defer cancel()
	done, ok := s.streams.acquire(waiting, admission.SourceOf(r.RemoteAddr))
	if !ok {
		s.writeBusy(w, api.ErrTooManyStreams.Error())
		return nil, api.ErrTooManyStreams
	}
	if release, ok := r.Context().Value(readSlotKey{}).(func()); ok {
		release()
	}
	control := http.NewResponseController(w)
	_ = control.SetReadDeadline(time.Time{}) // as in runChange
	_ = control.SetWriteDeadline(time.Time{})
	return done, nil
}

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

// countingListener limits the number of open connections and starts TLS if it is enabled. The TLS setting is read per
// connection, so a reload can switch it on an open port.
type countingListener struct {
	net.Listener
	server *Server

	closing sync.Once
}

// Close is idempotent, because both a reload and the HTTP server's shutdown close the listener.
func (l *countingListener) Close() error {
	var err error
	l.closing.Do(func() { err = l.Listener.Close() })
	return err
}

// Accept makes room for a connection over the limit by closing another; see connPool.
func (l *countingListener) Accept() (net.Conn, error) {
	for {
		raw, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		s := l.server
		c := s.turns.Wrap(raw)
		if excess := s.conns.add(c); excess != nil {
			_ = excess.Close() // its client sees a reset
			if excess == c {
				continue
			}
		}
		conn := &countedConn{Conn: c, release: func() { s.conns.remove(c) }}
		if set := s.settings.Load(); set.tls != nil {
			return tls.Server(conn, &tls.Config{MinVersion: tls.VersionTLS12, GetConfigForClient: set.serverTLS}), nil
		}
		conn.Conn = s.settings.Load().acceptClusterTLS(c)
		return conn, nil
	}
}

type countedConn struct {
	net.Conn
	release func()
	started bool
}

// Read repairs HAProxy checks that Patroni accepts but net/http rejects. A check arrives in a single read.
func (c *countedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if !c.started {
		repairCheck(p[:n])
	}
	c.started = c.started || n > 0
	return n, err
}

func repairCheck(request []byte) {
	// Many configurations have "option httpchk OPTIONS/master" or "GET/master", without the space. HAProxy sends that
	// as "OPTIONS GET/master", and Patroni finds the role in it.
	const method = "OPTIONS "
	at := len(method)
	hasMethod := len(request) > at && bytes.HasPrefix(request, []byte(method))
	if hasMethod && request[at] >= 'A' && request[at] <= 'Z' {
		request[at] = '/'
	}
	// Treat an HTTP/1.1 request without a Host header as HTTP/1.0.
	head, _, whole := bytes.Cut(request, []byte("\r\n\r\n"))
	if at := bytes.Index(head, []byte(" HTTP/1.1")); whole && at > 0 &&
		!bytes.Contains(bytes.ToLower(head), []byte("\r\nhost:")) {
		request[at+len(" HTTP/1.")] = '0'
	}
}

func (c *countedConn) Close() error {
	c.release()
	return c.Conn.Close()
}
