package postgres

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
)

// readyTimeout bounds one try. A local server answers within a millisecond or is in trouble.
const readyTimeout = 500 * time.Millisecond

// Ready connects to the local server and reads its first answer, and goes away again: no
// authentication, no SQL, so it tells what the server does even where SQL would fail. It may be
// called every few milliseconds. The error says why when the answer is not Accepting.
func (s *Server) Ready(ctx context.Context) (Readiness, error) {
	addrs, err := s.localAddresses()
	if errors.Is(err, ErrNotRunning) {
		return NoAnswer, err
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
		return NoAnswer, fmt.Errorf("%w: %w", ErrNotRunning, err)
	}
	defer func() { _ = conn.Close() }()
	end, _ := ctx.Deadline()
	if err := conn.SetDeadline(end); err != nil {
		return ReadyUnknown, err
	}
	client := pgproto3.NewFrontend(conn, conn)
	client.SetMaxBodyLen(1 << 16) // another protocol's first bytes may read as any length
	client.Send(&pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: map[string]string{
		"user": s.now.Load().Superuser.Username, "database": s.opt.Database, "application_name": applicationName,
	}})
	err = client.Flush()
	var answer pgproto3.BackendMessage
	if err == nil {
		answer, err = client.Receive()
	}
	if _, network := errors.AsType[net.Error](err); network || errors.Is(err, io.ErrUnexpectedEOF) {
		return NoAnswer, fmt.Errorf("%w: %w", ErrNotRunning, err)
	}
	switch m := answer.(type) {
	case pgproto3.AuthenticationResponseMessage, *pgproto3.NegotiateProtocolVersion:
		return Accepting, nil
	case *pgproto3.ErrorResponse:
		return readinessOf(map[byte]string{'C': m.Code, 'M': m.Message, 'D': m.Detail})
	}
	return ReadyUnknown, errors.Join(fmt.Errorf("startup answer: %T: is this PostgreSQL?", answer), err)
}

// readinessOf reads a refusal. The messages are translated by lc_messages, so the state code
// decides where it can; only what 57P03 has in common is told apart by words, and an unknown
// wording counts as starting.
func readinessOf(f map[byte]string) (Readiness, error) {
	err := fmt.Errorf("the server answers: %s (%s)", f['M'], f['C'])
	switch f['C'] {
	case codeCannotConnectNow:
	case codeAdminShutdown:
		return ShuttingDown, err
	default:
		// Any other refusal comes from a server that is up: too many connections, pg_hba, no such role.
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

// Readiness is the startup answer of the local server.
type Readiness uint8

// What a server answers to a new connection.
const (
	// ReadyUnknown is an answer that could not be read as any of the others.
	ReadyUnknown Readiness = iota
	// NoAnswer: nobody listens, or nobody answered in time.
	NoAnswer
	// Starting: the server starts up or recovers and takes no connections yet.
	Starting
	// NotConsistent: a standby that has not reached a consistent state yet.
	NotConsistent
	// ShuttingDown: the server refuses because it stops.
	ShuttingDown
	// Accepting: the server asks for credentials or lets in.
	Accepting
)

func (r Readiness) String() string {
	return [...]string{"unknown", "no answer", "starting up", "not yet consistent", "shutting down", "accepting connections"}[r]
}

// Ask asks the server at an address (see net.Dial) whether it would encrypt, to which a server that
// lives answers with one byte before anything else, whatever its pg_hba.conf says and even when it has
// no connection left to give. A kernel alone, under a server that stands still, does not answer. It
// returns nil for an answer, and otherwise what is wrong, when ctx ends at the latest.
func Ask(ctx context.Context, network, addr string) error {
	dialer := net.Dialer{KeepAlive: -1}
	conn, err := dialer.DialContext(ctx, network, addr)
	if err != nil {
		return fmt.Errorf("ask server: %w", err)
	}
	defer conn.Close() //nolint:errcheck // nothing is owed to the other side
	// The end of ctx, by time or by hand, ends the wait.
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	if _, err := conn.Write([]byte{0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f}); err != nil {
		return fmt.Errorf("ask server: %w", errors.Join(err, ctx.Err()))
	}
	var answer [1]byte
	if _, err := io.ReadFull(conn, answer[:]); err != nil {
		return fmt.Errorf("ask server: %w", errors.Join(err, ctx.Err()))
	}
	switch answer[0] {
	case 'S', 'N', 'E': // it would encrypt, would not, or has an error to report
		return nil
	}
	return fmt.Errorf("ask server: %s answers with byte %#x, which is no PostgreSQL server", addr, answer[0])
}
