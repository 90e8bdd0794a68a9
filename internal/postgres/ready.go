package postgres

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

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
