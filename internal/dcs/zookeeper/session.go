package zookeeper

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/pgha/pgha/internal/dcs"
)

const (
	// sessionTimeout only bounds the detection of a dead idle connection. pgha creates no ephemeral znodes.
	sessionTimeout = 10 * time.Second
	// connectTimeout limits the connection to one server, and requestTimeout one request.
	connectTimeout, requestTimeout = time.Second, 3 * time.Second
	// suspectAfter is how long a request must have waited in vain before its connection is replaced.
	suspectAfter = 250 * time.Millisecond
)

// Options holds the settings of Patroni's zookeeper section.
type Options struct {
	// Servers lists host:port addresses.
	Servers []string
	// TLS is nil for unencrypted connections.
	TLS *tls.Config
	// Dial opens a connection. The default is a net.Dialer.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// Auth maps authentication schemes to credentials, such as "digest" to "user:password".
	Auth map[string]string
	// ACL maps principals to permissions for the znodes that pgha creates. A principal is "scheme:id" or, without a
	// scheme, the subject of a client certificate. The default is "auth:" with Auth, and else "world:anyone".
	ACL map[string][]string
}

func (o Options) acl() (list []zk.ACL, err error) {
	switch {
	case len(o.ACL) > 0:
	case len(o.Auth) > 0:
		return zk.AuthACL(zk.PermAll), nil
	default:
		return zk.WorldACL(zk.PermAll), nil
	}
	permissions := map[string]int32{
		"CREATE": zk.PermCreate, "READ": zk.PermRead, "WRITE": zk.PermWrite, "DELETE": zk.PermDelete,
		"ADMIN": zk.PermAdmin, "ALL": zk.PermAll,
	}
	for _, principal := range slices.Sorted(maps.Keys(o.ACL)) {
		entry := zk.ACL{Scheme: "x509", ID: principal}
		if scheme, id, ok := strings.Cut(principal, ":"); ok {
			entry.Scheme, entry.ID = scheme, id
		}
		for _, name := range o.ACL[principal] {
			permission, ok := permissions[strings.ToUpper(name)]
			if !ok {
				return nil, fmt.Errorf("set_acls: unknown permission %q; use CREATE, READ, WRITE, DELETE, ADMIN or ALL",
					name)
			}
			entry.Perms |= permission
		}
		list = append(list, entry)
	}
	return list, nil
}

// session is a connection to one server. It is never reconnected, so the client library cannot send a request late or
// to another server.
type session struct {
	conn   *zk.Conn
	ctx    context.Context //nolint:containedctx // ends with the connection
	cancel context.CancelFunc
}

// sessions provides the current session, and moves to the next server when it has ended.
type sessions struct {
	opts    Options
	running sync.WaitGroup

	mu      sync.Mutex
	current *session
	next    int // index of the server to try next
	closed  bool
}

func (s *sessions) close() {
	s.mu.Lock()
	s.closed = true
	if s.current != nil {
		s.current.cancel()
	}
	s.mu.Unlock()
	s.running.Wait()
}

// spawn starts a goroutine that close waits for. It returns false after close.
func (s *sessions) spawn(run func()) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed {
		s.running.Go(run)
	}
	return !s.closed
}

// get returns a connected session. It tries each server at most once.
func (s *sessions) get(ctx context.Context) (_ *session, err error) {
	for range s.opts.Servers {
		s.mu.Lock()
		current := s.current
		closed := s.closed
		server := s.opts.Servers[s.next]
		if current != nil && current.ctx.Err() == nil {
			s.mu.Unlock()
			return current, nil
		}
		s.mu.Unlock()
		if closed {
			return nil, zk.ErrClosing
		}
		var opened *session
		if opened, err = s.connect(ctx, server); err == nil {
			return s.adopt(opened, server), nil
		}
		s.mu.Lock()
		if s.opts.Servers[s.next] == server { // otherwise a concurrent request has moved on
			s.next = (s.next + 1) % len(s.opts.Servers)
		}
		s.mu.Unlock()
		if err = fmt.Errorf("could not connect to ZooKeeper at %s: %w", server, err); ctx.Err() != nil {
			break
		}
	}
	return nil, err
}

// adopt makes a new session the current one, unless a concurrent request was faster.
func (s *sessions) adopt(opened *session, server string) *session {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || s.current != nil && s.current.ctx.Err() == nil {
		opened.cancel()
		if s.current != nil {
			return s.current
		}
	}
	s.current, s.next = opened, (slices.Index(s.opts.Servers, server)+1)%len(s.opts.Servers)
	return opened
}

func (s *sessions) dial(ctx context.Context, server string) (net.Conn, error) {
	dial := s.opts.Dial
	if dial == nil {
		dial = (&net.Dialer{}).DialContext
	}
	socket, err := dial(ctx, "tcp", server)
	if err != nil || s.opts.TLS == nil {
		return socket, err
	}
	config := s.opts.TLS.Clone()
	config.ServerName, _, _ = net.SplitHostPort(server) // the dialer has accepted the address
	secure := tls.Client(socket, config)
	if err := secure.HandshakeContext(ctx); err != nil {
		return nil, errors.Join(err, socket.Close())
	}
	return secure, nil
}

func (s *sessions) connect(ctx context.Context, server string) (*session, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	socket, err := s.dial(ctx, server)
	if err != nil {
		return nil, err
	}
	n := &session{}
	n.ctx, n.cancel = context.WithCancel(context.Background())
	once := &oneConnection{server: server, socket: socket, lost: n.cancel}
	var events <-chan zk.Event
	n.conn, events, err = zk.Connect([]string{server}, sessionTimeout, zk.WithLogger(noLog{}),
		zk.WithHostProvider(once), zk.WithDialer(once.dial))
	if err != nil {
		n.cancel()
		return nil, errors.Join(err, socket.Close())
	}
	end := func() {
		<-n.ctx.Done()
		n.conn.Close() // takes at most a second
		_ = socket.Close()
		for range events { // waits until the library's goroutines have ended
		}
	}
	if !s.spawn(end) {
		n.cancel()
		end()
		return nil, zk.ErrClosing
	}
	_, err = await(ctx, s, n, func(conn *zk.Conn) (bool, error) {
		for scheme, credential := range s.opts.Auth {
			if err := conn.AddAuth(scheme, []byte(credential)); err != nil {
				return false, err
			}
		}
		return exists(conn, "/") // a server without a quorum closes the connection
	})
	if err != nil {
		n.cancel()
		return nil, err
	}
	return n, nil
}

// exists reports whether a znode exists, even if the session may not read it. Since ZOOKEEPER-2590 (3.8.4 and 3.9.2),
// the server refuses the request for such a znode, but not for a missing one.
func exists(conn *zk.Conn, path string) (bool, error) {
	found, _, err := conn.Exists(path)
	if errors.Is(err, zk.ErrNoAuth) {
		return true, nil
	}
	return found, err
}

// await runs calls of the client library, which take no context.
func await[T any](ctx context.Context, s *sessions, n *session, call func(*zk.Conn) (T, error)) (zero T, _ error) {
	type result struct {
		value T
		err   error
	}
	done := make(chan result, 1)
	if !s.spawn(func() {
		value, err := call(n.conn)
		done <- result{value, err}
	}) {
		return zero, zk.ErrClosing
	}
	select {
	case r := <-done:
		return r.value, r.err
	case <-n.ctx.Done():
		return zero, zk.ErrConnectionClosed
	case <-ctx.Done():
		return zero, ctx.Err()
	}
}

// request runs call on the current session. Its error wraps dcs.ErrUnavailable if nothing was sent or the server
// refused the request.
func request[T any](ctx context.Context, s *sessions, call func(*zk.Conn) (T, error)) (value T, err error) {
	n, err := s.get(ctx)
	if err == nil {
		err = ctx.Err()
	}
	if err != nil {
		return value, fmt.Errorf("%w: %w", dcs.ErrUnavailable, explain(err))
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	sent := time.Now()
	value, err = await(ctx, s, n, call)
	switch {
	case errors.Is(err, context.DeadlineExceeded) && time.Since(sent) >= suspectAfter:
		n.cancel()
	case errors.Is(err, zk.ErrNoAuth), errors.Is(err, zk.ErrInvalidACL):
		err = fmt.Errorf("%w: %w", dcs.ErrUnavailable, explain(err))
	}
	return value, err
}

func explain(err error) error {
	if errors.Is(err, zk.ErrNoAuth) || errors.Is(err, zk.ErrAuthFailed) || errors.Is(err, zk.ErrInvalidACL) {
		return fmt.Errorf("%w: %w; check zookeeper.auth_data and zookeeper.set_acls", dcs.ErrAuth, err)
	}
	return err
}

// oneConnection is a zk.HostProvider and dialer that gives the library one open connection and never another.
type oneConnection struct {
	server string
	socket net.Conn // nil once the library has it
	lost   func()
}

func (*oneConnection) Init([]string) error { return nil }
func (*oneConnection) Len() int            { return 1 }
func (*oneConnection) Connected()          {}

// Next is called before each connection attempt. Its second result makes the library wait, and notice a call of Close.
func (c *oneConnection) Next() (server string, wait bool) {
	if c.socket == nil {
		c.lost()
	}
	return c.server, c.socket == nil
}

func (c *oneConnection) dial(string, string, time.Duration) (socket net.Conn, err error) {
	socket, c.socket = c.socket, nil
	if socket == nil {
		err = zk.ErrConnectionClosed
	}
	return socket, err
}

type noLog struct{}

func (noLog) Printf(string, ...any) {}
