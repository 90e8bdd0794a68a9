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
	"sync"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/etcdhttp"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admission"
)

// With TLS, this package serves the peer port itself, using etcd's handler, TLS settings and timeouts. etcd's own peer
// listener extends the handshake deadline with every byte that it receives, and never accepts again after one error,
// such as running out of file descriptors. A client without a certificate could use the first to cause the second.

const (
	// handshakeTimeout is the same as on etcd's client port.
	handshakeTimeout = 10 * time.Second
	// maxHandshakes fits into the 150 file descriptors that etcd withholds from its client port.
	maxHandshakes = 64
	// acceptRetryInterval is the pause after a failed accept.
	acceptRetryInterval = 50 * time.Millisecond
)

// startEtcd starts etcd and its peer port. The caller must call closePeerPort after it has closed etcd.
func startEtcd(settings *embed.Config, log *zap.Logger) (e *embed.Etcd, closePeerPort func(), err error) {
	peer := settings.ListenPeerUrls[0]
	if peer.Scheme != "https" {
		e, err = embed.StartEtcd(settings)
		return e, func() {}, err
	}
	tcp, err := transport.NewTimeoutListener(peer.Host, "http", nil, rafthttp.ConnReadTimeout, rafthttp.ConnWriteTimeout)
	if err != nil {
		return nil, nil, err
	}
	limiter := &handshakeLimiter{Listener: tcp, timeout: handshakeTimeout, log: log}
	info := settings.PeerTLSInfo
	info.HandshakeFailure = func(conn *tls.Conn, err error) {
		// Port checks, idle connections and those that the limiter has closed would flood the log.
		if !errors.Is(err, io.EOF) && !errors.Is(err, net.ErrClosed) && !errors.Is(err, os.ErrDeadlineExceeded) {
			log.Warn("rejected connection on peer endpoint", zap.Stringer("remote-addr", conn.RemoteAddr()), zap.Error(err))
		}
	}
	secure, err := transport.NewTLSListener(limiter, &info)
	if err != nil {
		_ = tcp.Close()
		return nil, nil, fmt.Errorf("could not load the peer port's certificates: %w", err)
	}
	settings.ListenPeerUrls = nil
	if e, err = embed.StartEtcd(settings); err != nil {
		_ = secure.Close()
		return nil, nil, err
	}
	server := &http.Server{
		Handler:     etcdhttp.NewPeerHandler(e.GetLogger(), e.Server),
		ReadTimeout: 5 * time.Minute,
		ErrorLog:    stdlog.New(io.Discard, "", 0),
	}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(verifiedListener{secure}) }) // returns only after Shutdown
	return e, func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		if server.Shutdown(ctx) != nil {
			_ = server.Close()
		}
		serving.Wait()
	}, nil
}

// verifiedListener wraps a listener that returns connections after their TLS handshake, and lifts their limits.
type verifiedListener struct{ net.Listener }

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
			l.log.Warn("could not accept a connection on the etcd peer port; retrying", zap.Error(err))
		}
		time.Sleep(acceptRetryInterval)
	}
}

// add starts to limit conn. If there are too many connections, it also returns the one to close: the oldest from the
// host that has the most. Refusing the new one instead would let a few slow clients lock the members out.
func (l *handshakeLimiter) add(raw net.Conn) (limited, evicted *limitedConn) {
	conn := l.turns.Wrap(raw)
	host, _, _ := net.SplitHostPort(conn.RemoteAddr().String())
	limited = &limitedConn{Conn: conn, limiter: l, host: host, timer: time.AfterFunc(l.timeout, func() { _ = conn.Close() })}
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
