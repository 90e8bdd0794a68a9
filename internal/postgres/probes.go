package postgres

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// readyTimeout limits one probe. A healthy local server responds within a millisecond.
const readyTimeout = 500 * time.Millisecond

// Ready sends a startup packet to the local server and classifies the first response. It neither authenticates nor runs
// SQL, so it works where queries would fail, and is cheap enough to call every few milliseconds. The error explains any
// result other than Accepting.
func (s *Status) Ready(ctx context.Context) (Readiness, error) {
	addrs, err := s.conns.localAddresses()
	if errors.Is(err, ErrNotRunning) {
		return NoResponse, err
	}
	if err != nil {
		return ReadyUnknown, err
	}
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	var d net.Dialer
	network, addr := addrs[0].network()
	conn, err := d.DialContext(ctx, network, addr)
	if err != nil {
		return NoResponse, fmt.Errorf("%w: %w", ErrNotRunning, err)
	}
	defer func() { _ = conn.Close() }()
	end, _ := ctx.Deadline()
	if err := conn.SetDeadline(end); err != nil {
		return ReadyUnknown, err
	}
	client := pgproto3.NewFrontend(conn, conn)
	client.SetMaxBodyLen(1 << 16) // the first bytes of a different protocol can look like any length
	client.Send(&pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: map[string]string{
		"user": s.now.Load().Superuser.Username, "database": s.opt.Database, "application_name": applicationName,
	}})
	err = client.Flush()
	var response pgproto3.BackendMessage
	if err == nil {
		response, err = client.Receive()
	}
	if _, network := errors.AsType[net.Error](err); network || errors.Is(err, io.ErrUnexpectedEOF) {
		return NoResponse, fmt.Errorf("%w: %w", ErrNotRunning, err)
	}
	switch m := response.(type) {
	case pgproto3.AuthenticationResponseMessage, *pgproto3.NegotiateProtocolVersion:
		return Accepting, nil
	case *pgproto3.ErrorResponse:
		return readinessOf(map[byte]string{'C': m.Code, 'M': m.Message, 'D': m.Detail})
	}
	return ReadyUnknown, errors.Join(fmt.Errorf("unexpected startup response %T: the server may not be PostgreSQL",
		response), err)
}

// readinessOf classifies an error response. Messages are localized, so it relies on the SQLSTATE. Only the variants of
// 57P03 are distinguished by text, and unknown text counts as Starting.
func readinessOf(f map[byte]string) (Readiness, error) {
	err := fmt.Errorf("PostgreSQL rejected the connection: %s (%s)", f['M'], f['C'])
	switch f['C'] {
	case codeCannotConnectNow:
	case codeAdminShutdown:
		return ShuttingDown, err
	default:
		// Any other error, such as too many connections, pg_hba.conf or an unknown role, means that the server is up.
		return Accepting, nil
	}
	words := f['M'] + " " + f['D']
	switch {
	case strings.Contains(words, "shutting down"):
		return ShuttingDown, err
	case strings.Contains(words, "not yet accepting connections"), strings.Contains(words, "onsistent recovery state"):
		return NotConsistent, err
	default:
		return Starting, err
	}
}

// Readiness is the local server's response to a new connection.
type Readiness uint8

// Readiness values.
const (
	// ReadyUnknown means that the response could not be classified.
	ReadyUnknown Readiness = iota
	// NoResponse means that the connection failed or timed out.
	NoResponse
	// Starting means that the server is starting up or recovering and does not accept connections yet.
	Starting
	// NotConsistent means that a standby has not reached a consistent state yet.
	NotConsistent
	// ShuttingDown means that the server rejects connections because it is shutting down.
	ShuttingDown
	// Accepting means that the server requests credentials or accepts the connection.
	Accepting
)

func (r Readiness) String() string {
	return [...]string{
		"unknown", "no response", "starting up", "not yet consistent", "shutting down", "accepting connections",
	}[r]
}

// Ping sends an SSLRequest to the server at an address (see net.Dial). A live postmaster responds with one byte,
// regardless of pg_hba.conf and max_connections. A stalled server does not, even though the kernel accepts the
// connection. Ping returns nil on a response, and an error no later than when ctx is done.
func Ping(ctx context.Context, network, addr string) error {
	return PingNotify(ctx, network, addr, func() {})
}

// PingNotify is like Ping, and calls accepted as soon as the kernel has accepted the connection.
func PingNotify(ctx context.Context, network, addr string, accepted func()) error {
	dialer := net.Dialer{KeepAlive: -1}
	conn, err := dialer.DialContext(ctx, network, addr)
	if err != nil {
		return fmt.Errorf("could not ping PostgreSQL: %w", err)
	}
	defer conn.Close() //nolint:errcheck // the probe has nothing to flush
	accepted()
	if _, err := requestTLS(ctx, conn); err != nil {
		return fmt.Errorf("could not ping PostgreSQL: %w", err)
	}
	return nil
}

// requestTLS sends an SSLRequest, and reports whether the server has accepted it.
func requestTLS(ctx context.Context, conn net.Conn) (accepted bool, err error) {
	// Interrupt the read when ctx expires or is canceled.
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	if _, err := conn.Write([]byte{0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f}); err != nil {
		return false, errors.Join(err, ctx.Err())
	}
	var response [1]byte
	if _, err := io.ReadFull(conn, response[:]); err != nil {
		return false, errors.Join(err, ctx.Err())
	}
	switch response[0] {
	case 'S', 'N', 'E': // SSL accepted, SSL refused, or an error message
		return response[0] == 'S', nil
	}
	return false, fmt.Errorf("%s responded with byte %#x and is not a PostgreSQL server", conn.RemoteAddr(), response[0])
}

// CheckNetwork returns an error if the server at host:port cannot be used because of the network: no connection can be
// made, or small packets pass and large ones do not. The latter is tested only if the server offers TLS. The timeout
// applies to each of the two tests.
//
// CheckNetwork does not log in. A server that is slow, hung or full passes, and so does a name that does not resolve.
func CheckNetwork(ctx context.Context, addr string, timeout time.Duration) error {
	small, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := (&net.Dialer{KeepAlive: -1}).DialContext(small, "tcp", addr)
	if _, unresolved := errors.AsType[*net.DNSError](err); unresolved {
		return nil
	}
	if err != nil {
		return err
	}
	// The unused protocol names make the first message of the handshake larger than an Ethernet frame.
	session := tls.Client(conn, &tls.Config{
		NextProtos:         append(slices.Repeat([]string{strings.Repeat("x", 255)}, 8), "postgresql"),
		InsecureSkipVerify: true, //nolint:gosec // no data is exchanged
	})
	defer session.Close() //nolint:errcheck // the probe has nothing to flush
	if accepted, _ := requestTLS(small, conn); !accepted || small.Err() != nil {
		return nil
	}
	large, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if errors.Is(session.HandshakeContext(large), context.DeadlineExceeded) {
		return fmt.Errorf("%s responds to small packets, but the TLS handshake timed out", addr)
	}
	return nil
}

// SessionResult classifies an attempt to open a new session.
type SessionResult uint8

// Results of SessionProbe.Try.
const (
	// SessionUnknown means that the server did not respond in time, or is starting or stopping.
	SessionUnknown SessionResult = iota
	// SessionOpened means that clients can connect.
	SessionOpened
	// SessionNoConnections means that all connection slots, or all that are not reserved, are in use.
	SessionNoConnections
	// SessionLoginRejected means that the server rejected the agent's role, which implies nothing about other roles.
	SessionLoginRejected
	// SessionFailed means any other error that may be temporary, or limited to one database.
	SessionFailed
	// SessionMisconfigured means that the server cannot load a library that its configuration requires in all sessions.
	SessionMisconfigured
	// SessionServerFault means that an internal or system error prevents all sessions.
	SessionServerFault
)

// sessionTimeout limits one attempt to open a test session and to query it.
const sessionTimeout = 3 * time.Second

// SessionProbe tests whether the local server accepts new sessions. An existing session does not reveal faults in the
// startup of a backend. It is not safe for concurrent use.
type SessionProbe struct {
	conns *connector
	// socketOnly is set once pg_hba.conf has rejected the superuser over TCP, because the server logs every attempt.
	socketOnly bool
}

// NewSessionProbe returns a SessionProbe for s.
func NewSessionProbe(s *Server) *SessionProbe { return &SessionProbe{conns: s.conns} }

// Try opens a new session, as a client does, and closes it again. The error explains every result except SessionOpened.
func (p *SessionProbe) Try(ctx context.Context) (SessionResult, error) {
	var used, available int
	err := p.query(ctx, p.conns.opt.Database, true, freeConnectionsQuery, &used, &available)
	switch state := sqlState(err); {
	case err == nil && used >= available:
		return SessionNoConnections, fmt.Errorf("all %d connection slots that are not reserved are in use", available)
	case err == nil:
		return SessionOpened, nil
	case errors.Is(err, ErrOtherServer):
		return SessionFailed, lastTryError{err}
	case state == "" || strings.HasPrefix(state, "57"):
		return SessionUnknown, err
	case state == codeTooManyConns:
		return SessionNoConnections, serverMessage(err)
	case strings.HasPrefix(state, "28"):
		return SessionLoginRejected, serverMessage(err)
	case !isServerFault(err):
		return SessionFailed, serverMessage(err)
	}
	return p.locateFault(ctx, serverMessage(err))
}

// locateFault determines whether a fault affects all clients, and whether a preloaded library causes it.
func (p *SessionProbe) locateFault(ctx context.Context, fault error) (SessionResult, error) {
	var scoped, ignored bool
	err := p.query(ctx, p.conns.opt.Database, false, scopedPreloadQuery, &scoped)
	switch {
	case err == nil && scoped:
		return SessionOpened, nil // the library is set for the agent's role or database, and not for the server
	case !isServerFault(p.query(ctx, "template1", true, "SELECT true", &ignored)):
		return SessionFailed, fault
	case err == nil && !p.programsReplaced():
		return SessionMisconfigured, fault
	}
	return SessionServerFault, fault
}

// programsReplaced reports whether a restart would run other programs, which may be able to load a library.
func (p *SessionProbe) programsReplaced() bool {
	pm, err := p.conns.Data.ReadPIDFile()
	return err == nil && ReplacedPrograms(pm.PID) != ""
}

const (
	freeConnectionsQuery = `SELECT
 (SELECT count(*)::int FROM pg_stat_get_activity(NULL) a WHERE a.backend_type = 'client backend' AND a.pid <> pg_backend_pid()),
 current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int -
  COALESCE(current_setting('reserved_connections', true)::int, 0)`
	scopedPreloadQuery = `SELECT EXISTS (SELECT FROM pg_db_role_setting d, unnest(d.setconfig) c
 WHERE c ~* '^(session|local)_preload_libraries=' AND d.setrole IN (0, (SELECT oid FROM pg_roles WHERE rolname = session_user))
  AND d.setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
  AND (d.setrole, d.setdatabase) <> (0, 0) AND pg_column_size(d.setconfig) <= 8192)`
)

// query runs a single-row query in a new session. If preload is true, the session loads the configured libraries, which
// the agent's other sessions skip.
//
// Like most clients, it connects over TCP with a password if it can. After a failure it also tries the Unix socket,
// because a rejected login may hide a fault. An internal error over TCP alone is no fault of the server: an extension
// that restricts the superuser's logins reports one unless it sets a SQLSTATE.
func (p *SessionProbe) query(ctx context.Context, database string, preload bool, query string, into ...any) error {
	c := p.conns
	addrs, err := c.localAddresses()
	if err != nil {
		return err
	}
	superuser := c.now.Load().Superuser
	overTCP := superuser.Password != "" && !p.socketOnly && len(addrs) > 1
	if overTCP {
		slices.Reverse(addrs)
	}
	var failure error
	for i, a := range addrs {
		cfg, err := c.localConfig(a, database, sessionTimeout)
		if err != nil {
			return err
		}
		maps.Copy(cfg.RuntimeParams, sessionSettings(c.major(), querySettings, superuserSettings))
		if preload {
			delete(cfg.RuntimeParams, "session_preload_libraries")
			delete(cfg.RuntimeParams, "local_preload_libraries")
		}
		switch err = c.queryOnce(ctx, cfg, query, into); {
		case isServerFault(err) && (!overTCP || i > 0):
			return err
		case err == nil && overTCP && i > 0 &&
			(sqlState(failure) == codeWrongPassword || errors.Is(failure, ErrOtherServer)):
			return failure
		case err == nil:
			p.socketOnly = p.socketOnly || overTCP && strings.HasPrefix(sqlState(failure), "28")
			return nil
		case sqlState(failure) == "":
			failure = err
		}
	}
	return failure
}

func (c *connector) queryOnce(ctx context.Context, cfg *pgx.ConnConfig, query string, into []any) error {
	ctx, cancel := context.WithTimeout(ctx, sessionTimeout)
	defer cancel()
	conn, err := c.openLocalSession(ctx, cfg)
	if err != nil {
		return err
	}
	defer closeConn(conn)
	return conn.QueryRow(ctx, query, pgx.QueryExecModeSimpleProtocol).Scan(into...)
}

// isServerFault reports whether err is an internal error, a system error, or a failure to access shared memory or a
// data file. A lack of resources (class 53) is no fault, because overload causes it and would follow the clients to
// another server. Messages are localized, so the source file tells the meanings of the other SQLSTATEs apart.
func isServerFault(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	if !ok || strings.HasPrefix(pg.Code, "53") {
		return false
	}
	return strings.HasPrefix(pg.Code, "XX") || strings.HasPrefix(pg.Code, "58") ||
		slices.Contains([]string{"dsa.c", "dsm.c", "dsm_impl.c", "dfmgr.c", "md.c", "relmapper.c"}, pg.File)
}

// serverMessage returns the server's error without the driver's description of the connection.
func serverMessage(err error) error {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pg
	}
	return err
}
