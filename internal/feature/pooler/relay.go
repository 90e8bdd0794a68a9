package pooler

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/wait"
)

// missingDatabaseDelay spaces the logins to a database that does not exist. PgBouncer before 1.22 repeats them
// after each server_login_retry for minutes, for any client that has named the database, even without a password.
const missingDatabaseDelay = 10 * time.Second

// relay carries PgBouncer's server connections from a loopback port to the route. It does what PgBouncer has no setting
// for: see guard, and missingDatabaseDelay. It is on this side so that PgBouncer alone faces the clients.
type relay struct {
	route  endpoint
	dialer net.Dialer
	log    *zap.Logger
	// guarded is false in session mode, where no other client shares a session, and on request.
	guarded  bool
	tracking tracking
	// sessionAddress completes "connect to" in the remedies for clients.
	sessionAddress string
	// loginDelay is missingDatabaseDelay, or zero if PgBouncer does not need it.
	loginDelay time.Duration
	// lastFailure is the text of the last failure to connect, which is logged only once.
	lastFailure atomic.Value
}

// newRelay returns nil if PgBouncer is to connect to the route directly.
func (s *Supervisor) newRelay() *relay {
	settings, version := row(s.settings), versionNumber(s.config.Version)
	seconds := func(name string) time.Duration { return time.Duration(settings.number(name) * float64(time.Second)) }
	r := &relay{
		route: s.route, log: s.log, guarded: s.config.PoolMode != sessionMode && !s.config.Unguarded,
		tracking: newTracking(settings, version), sessionAddress: s.config.sessionAddress(),
		dialer: net.Dialer{
			Timeout: seconds("server_connect_timeout"), KeepAlive: -1,
			KeepAliveConfig: net.KeepAliveConfig{
				Enable: settings["tcp_keepalive"] != "0", Idle: seconds("tcp_keepidle"),
				Interval: seconds("tcp_keepintvl"), Count: int(settings.number("tcp_keepcnt")),
			},
			Control: func(_, _ string, c syscall.RawConn) error {
				return c.Control(func(fd uintptr) {
					// Some sandboxes lack this option, and the connection also works without it.
					_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT,
						int(settings.number("tcp_user_timeout")))
				})
			},
		},
	}
	if version < 122 {
		r.loginDelay = missingDatabaseDelay
	}
	if !r.guarded && r.loginDelay == 0 {
		return nil
	}
	// The relay would ignore these settings, or lend a client certificate to every local user.
	for name := range settings {
		if strings.HasPrefix(name, "server_tls") && name != "server_tls_sslmode" && name != "server_tls_ca_file" {
			s.log.Warn("pooled clients are not protected from dumps and from each other's session state; "+
				"remove the setting to enable that", zap.String("setting", name))
			return nil
		}
	}
	return r
}

// start relays connections until ctx ends, and returns the host:port for PgBouncer.
func (r *relay) start(ctx context.Context, wg *sync.WaitGroup) (string, error) {
	// On a Unix socket, SHOW SERVERS would report the ID of this process instead of the backend's.
	listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return "", fmt.Errorf("could not listen on a loopback port for PgBouncer: %w", err)
	}
	context.AfterFunc(ctx, func() { _ = listener.Close() })
	wg.Go(func() {
		for {
			if conn, err := listener.Accept(); err == nil {
				wg.Go(func() { r.serve(ctx, conn) })
			} else if !wait.Sleep(ctx, idleInterval) {
				return
			}
		}
	})
	return listener.Addr().String(), nil
}

// serve relays one session or cancel request. PgBouncer logs a connection that ends unexpectedly.
func (r *relay) serve(ctx context.Context, pool net.Conn) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = pool.Close() })
	server, err := r.connect(ctx)
	if text := fmt.Sprint(err); r.lastFailure.Swap(text) != text && err != nil && ctx.Err() == nil {
		r.log.Warn("could not connect to the server", zap.String("server", r.route.Address), zap.Error(err))
	}
	if err != nil {
		return
	}
	context.AfterFunc(ctx, func() { _ = server.Close() })
	g := newGuard(r, pool, server)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() {
		if err := g.forwardRequests(); !errors.Is(err, errDump) {
			cancel()
		}
	})
	g.forwardResponses(ctx)
}

// connect opens a connection to the route, with TLS as server_tls_sslmode specifies.
func (r *relay) connect(ctx context.Context) (_ net.Conn, err error) {
	cfg, err := r.route.config(consoleDatabase) // reads the CA again, which may have been renewed
	if err != nil {
		return nil, err
	}
	conn, err := r.dialer.DialContext(ctx, "tcp", r.route.Address)
	if err != nil || cfg.TLSConfig == nil {
		return conn, err
	}
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(r.dialer.Timeout, abandonedTimeout))
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	request, _ := (&pgproto3.SSLRequest{}).Encode(nil) // it has a fixed length
	var response [1]byte
	if _, err = conn.Write(request); err == nil {
		_, err = io.ReadFull(conn, response[:])
	}
	cfg.TLSConfig.Certificates = nil // pgx loads one from ~/.postgresql, but every local user can connect to the relay
	secure := tls.Client(conn, cfg.TLSConfig)
	switch {
	case err != nil:
	case response[0] == 'S':
		err = secure.HandshakeContext(ctx)
	case response[0] == 'N' && slices.Contains([]string{"", "prefer"}, r.route.SSLMode):
		return conn, nil
	default:
		err = errors.New("the server does not support TLS")
	}
	if err != nil {
		_ = conn.Close() // nothing was sent that matters
		return nil, briefError{err}
	}
	return secure, nil
}
