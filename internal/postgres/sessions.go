package postgres

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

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
	case err == nil:
		return SessionMisconfigured, fault
	}
	return SessionServerFault, fault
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
		maps.Copy(cfg.RuntimeParams, sessionSettings(c.major(), querySettings(), superuserSettings()))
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
