package etcdserver

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	stdlog "log"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/etcdhttp"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"go.uber.org/zap"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	"github.com/pgha/pgha/internal/base/admission"
)

// With TLS, this package serves both ports itself, using etcd's handlers, TLS settings and timeouts. etcd's own
// listeners run any number of handshakes at once, so a client without a certificate could starve the lease renewals.
// Its peer listener also extends the handshake deadline with every byte, and never accepts again after one error.

const (
	// handshakeTimeout is the same as etcd's.
	handshakeTimeout = 10 * time.Second
	// maxHandshakes, per port, leaves file descriptors for the members and for etcd's files.
	maxHandshakes = 64
	// acceptRetryInterval is the pause after a failed accept.
	acceptRetryInterval = 50 * time.Millisecond
	// maxClientStreams is per connection. etcd has no limit, and net/http allows only 250.
	maxClientStreams = 1 << 16
)

// startEtcd starts etcd and its ports. The caller must call stop in place of the server's Close.
func startEtcd(settings *embed.Config, log *zap.Logger) (e *embed.Etcd, stop func(), err error) {
	var peerPort, clientPort *port
	defer func() {
		if err != nil {
			clientPort.close(0)
			peerPort.close(0)
		}
	}()
	if peer := settings.ListenPeerUrls[0]; peer.Scheme == "https" {
		peerPort, err = listen(peer.Host, settings.PeerTLSInfo, log.With(zap.String("port", "peer")),
			transport.WithTimeout(rafthttp.ConnReadTimeout, rafthttp.ConnWriteTimeout), withPeerTimeout)
		if err != nil {
			return nil, nil, err
		}
		settings.ListenPeerUrls = nil
	}
	if client := settings.ListenClientUrls[0]; client.Scheme == "https" {
		if clientPort, err = listen(client.Host, settings.ClientTLSInfo,
			log.With(zap.String("port", "client"))); err != nil {
			return nil, nil, err
		}
		settings.ListenClientUrls = nil
	}
	if e, err = embed.StartEtcd(settings); err != nil {
		return nil, nil, err
	}
	if peerPort != nil {
		peerPort.serving.Go(func() { peerPort.serve(etcdhttp.NewPeerHandler(e.GetLogger(), e.Server), false) })
	}
	if clientPort != nil {
		clientPort.serving.Go(func() { serveClients(clientPort, e, settings.GRPCAdditionalServerOptions) })
	}
	return e, func() {
		clientPort.close(e.Server.Cfg.ReqTimeout())
		e.Close()
		// The server has stopped, so only a response that is being written can still complete.
		peerPort.close(100 * time.Millisecond)
	}, nil
}

// withPeerTimeout makes the kernel close an accepted connection whose data is not acknowledged. etcd otherwise keeps
// writing to a lost member until the buffer is full. If that member is removed meanwhile, etcd waits for the blocked
// write, and serves no request for seconds.
func withPeerTimeout(o *transport.ListenerOptions) {
	o.ListenConfig.Control = func(_, _ string, socket syscall.RawConn) error {
		var optionErr error
		err := socket.Control(func(fd uintptr) { // accepted sockets inherit it
			timeout := int(rafthttp.DefaultConnWriteTimeout.Milliseconds())
			optionErr = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, timeout)
		})
		return errors.Join(err, optionErr)
	}
}

// serveClients serves gRPC, /version, /metrics and /health from the time when e is ready until p is closed.
func serveClients(p *port, e *embed.Etcd, options []grpc.ServerOption) {
	select {
	case <-e.Server.ReadyNotify():
	case <-p.closing:
		return
	}
	rpc, mux := v3rpc.Server(e.Server, nil, nil, options...), http.NewServeMux()
	etcdhttp.HandleVersion(mux, e.Server)
	etcdhttp.HandleMetrics(mux)
	etcdhttp.HandleHealth(e.GetLogger(), mux, e.Server)
	p.serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ProtoMajor == 2 && strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc") {
			rpc.ServeHTTP(w, r)
		} else {
			mux.ServeHTTP(w, r)
		}
	}), true)
	<-p.drained
	rpc.Stop()
}

// port is an HTTPS server that accepts only members.
type port struct {
	tcp    net.Listener
	info   transport.TLSInfo
	log    *zap.Logger
	server http.Server
	// closing is closed when close begins, and drained when the requests have ended.
	closing, drained chan struct{}
	serving          sync.WaitGroup
}

func listen(
	address string, info transport.TLSInfo, log *zap.Logger, options ...transport.ListenerOption,
) (*port, error) {
	if _, err := info.ServerConfig(); err != nil {
		return nil, fmt.Errorf("could not load the certificates: %w", err)
	}
	tcp, err := transport.NewListenerWithOpts(address, "http", options...)
	if err != nil {
		return nil, err
	}
	info.HandshakeFailure = func(conn *tls.Conn, err error) {
		// Port checks, idle connections and those that the limiter has closed would flood the log.
		if !errors.Is(err, io.EOF) && !errors.Is(err, net.ErrClosed) && !errors.Is(err, os.ErrDeadlineExceeded) {
			log.Warn("rejected connection", zap.Stringer("remote-addr", conn.RemoteAddr()), zap.Error(err))
		}
	}
	return &port{
		tcp: tcp, info: info, log: log, closing: make(chan struct{}), drained: make(chan struct{}),
		server: http.Server{ //nolint:gosec // only members can send a request, so it needs no timeout
			ErrorLog: stdlog.New(io.Discard, "", 0),
			HTTP2:    &http.HTTP2Config{MaxConcurrentStreams: maxClientStreams},
		},
	}, nil
}

// serve returns when close has begun.
func (p *port) serve(handler http.Handler, http2 bool) {
	secure, err := transport.NewTLSListener(&handshakeLimiter{Listener: p.tcp, timeout: handshakeTimeout, log: p.log},
		&p.info)
	if err != nil {
		p.log.Error("could not load the certificates", zap.Error(err))
		return
	}
	p.server.Handler = handler
	_ = p.server.Serve(verifiedListener{secure, http2}) // returns only after Shutdown
}

// close waits at most timeout for running requests. p may be nil.
func (p *port) close(timeout time.Duration) {
	if p == nil {
		return
	}
	close(p.closing)
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if p.server.Shutdown(ctx) != nil {
		_ = p.server.Close()
	}
	_ = p.tcp.Close() // the server has closed it, unless it never started
	close(p.drained)
	p.serving.Wait()
}

// verifiedListener wraps a listener that returns connections after their TLS handshake, and lifts their limits.
type verifiedListener struct {
	net.Listener
	http2 bool
}

func (l verifiedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	if secure, ok := conn.(*tls.Conn); ok {
		if limited, ok := secure.NetConn().(*limitedConn); ok {
			limited.release()
		}
	}
	if l.http2 {
		return conn, nil
	}
	// Hiding the type keeps net/http at HTTP/1.1, as on etcd's own peer port.
	return struct{ net.Conn }{conn}, nil
}

// handshakeLimiter closes connections that are not released within timeout, and keeps at most maxHandshakes of them.
type handshakeLimiter struct {
	net.Listener
	timeout time.Duration
	log     *zap.Logger
	turns   admission.Limiter

	mu      sync.Mutex
	pending []*limitedConn // oldest first
}

// Accept returns the next connection. It fails only when the listener is closed.
func (l *handshakeLimiter) Accept() (net.Conn, error) {
	for logged := false; ; logged = true {
		conn, err := l.Listener.Accept()
		if err == nil {
			limited, evicted := l.add(conn)
			if evicted != nil {
				_ = evicted.Close()
			}
			return limited, nil
		}
		if errors.Is(err, net.ErrClosed) {
			return nil, err
		}
		if !logged {
			l.log.Warn("could not accept a connection to etcd; retrying", zap.Error(err))
		}
		time.Sleep(acceptRetryInterval)
	}
}

// add starts to limit conn. If there are too many connections, it also returns the one to close: the oldest from the
// host that has the most. Refusing the new one instead would let a few slow clients lock the members out.
func (l *handshakeLimiter) add(raw net.Conn) (limited, evicted *limitedConn) {
	conn := l.turns.Wrap(raw)
	host, _, _ := net.SplitHostPort(conn.RemoteAddr().String())
	limited = &limitedConn{
		Conn:    conn,
		limiter: l,
		host:    host,
		timer:   time.AfterFunc(l.timeout, func() { _ = conn.Close() }),
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.pending = append(l.pending, limited)
	if len(l.pending) <= maxHandshakes {
		return limited, nil
	}
	count := map[string]int{}
	for _, c := range l.pending {
		count[c.host]++
	}
	return limited, slices.MaxFunc(l.pending, func(a, b *limitedConn) int { return count[a.host] - count[b.host] })
}

// limitedConn is a connection that counts against its limiter until it is released or closed.
type limitedConn struct {
	*admission.Conn
	limiter *handshakeLimiter
	host    string
	timer   *time.Timer
}

func (c *limitedConn) release() {
	c.timer.Stop()
	c.Trust()
	c.limiter.mu.Lock()
	defer c.limiter.mu.Unlock()
	c.limiter.pending = slices.DeleteFunc(c.limiter.pending, func(other *limitedConn) bool { return other == c })
}

func (c *limitedConn) Close() error {
	c.release()
	return c.Conn.Close()
}
