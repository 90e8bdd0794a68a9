package postgres

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// Source is another server to clone, compare with or follow. Connections use the replication and rewind roles in
// Options.
type Source struct {
	Name string // member name, for messages only
	Host string
	Port string
	// Database is used for SQL connections. The default is Options.Database.
	Database string
	// Slot is the physical replication slot to use on the source, if any.
	Slot string
	// StreamName is the application_name to stream with. The default is the member name.
	StreamName string
}

// ParseSource parses the conn_url that a member publishes (row D-26).
func ParseSource(name, connURL string) (Source, error) {
	u, err := url.Parse(connURL)
	if err != nil {
		// The parser's error would include the URL, which may contain a password.
		return Source{}, fmt.Errorf("conn_url of %s is not a valid URL", name)
	}
	if u.Scheme != "postgres" && u.Scheme != "postgresql" {
		return Source{}, fmt.Errorf("conn_url of %s has scheme %q, expected postgres", name, u.Scheme)
	}
	src := Source{Name: name, Host: u.Hostname(), Port: cmp.Or(u.Port(), "5432")}
	if src.Host == "" {
		return Source{}, fmt.Errorf("conn_url of %s has no host", name)
	}
	if len(u.Path) > 1 {
		src.Database = u.Path[1:]
	}
	return src, nil
}

// String returns the address, preceded by the member name if there is one.
func (s Source) String() string {
	addr := net.JoinHostPort(s.Host, s.Port)
	if s.Name == "" {
		return addr
	}
	return s.Name + " (" + addr + ")"
}

// SourceInfo is the state that a source reports over a replication connection.
type SourceInfo struct {
	SystemID uint64
	Timeline pgstate.Timeline
	// LSN is the flushed position of a primary, or the replayed or received position of a standby.
	LSN        pgstate.LSN
	History    pgstate.History
	InRecovery pgstate.Tristate
}

// Sources connects to the other servers that this one may clone, rewind from or follow.
type Sources struct {
	*instance
	conns *connector

	remote adaptiveTimeout
}

// IdentifySource returns the system identifier, timeline, position and history of a source. It uses the replication
// role and needs no SQL privileges.
func (s *Sources) IdentifySource(ctx context.Context, src Source) (SourceInfo, error) {
	remote := &sourceConn{sources: s, src: src}
	defer remote.close(ctx)
	return remote.identify(ctx)
}

func identify(ctx context.Context, conn *pgconn.PgConn) (info SourceInfo, err error) {
	row, err := replicationRow(ctx, conn, "IDENTIFY_SYSTEM", 3)
	if err != nil {
		return info, err
	}
	system, err1 := strconv.ParseUint(row[0], 10, 64)
	tl, err2 := strconv.ParseUint(row[1], 10, 32)
	lsn, err3 := pgstate.ParseLSN(row[2])
	if err := errors.Join(err1, err2, err3); err != nil {
		return info, fmt.Errorf("invalid IDENTIFY_SYSTEM response: %w", err)
	}
	info = SourceInfo{SystemID: system, Timeline: pgstate.Timeline(tl), LSN: lsn}
	if role := conn.ParameterStatus("in_hot_standby"); role != "" {
		info.InRecovery = pgstate.KnownBool(role == "on")
	}
	if tl > 1 {
		row, err = replicationRow(ctx, conn, fmt.Sprintf("TIMELINE_HISTORY %d", tl), 2)
		if err == nil {
			info.History, err = wal.ParseHistory(info.Timeline, row[1])
		}
	}
	return info, err
}

// replicationRow runs a replication command and returns its single result row.
func replicationRow(ctx context.Context, conn *pgconn.PgConn, command string, columns int) ([]string, error) {
	results, err := conn.Exec(ctx, command).ReadAll()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", command, err)
	}
	if len(results) != 1 || len(results[0].Rows) != 1 || len(results[0].Rows[0]) < columns {
		return nil, fmt.Errorf("%s: expected one row with %d columns", command, columns)
	}
	out := make([]string, len(results[0].Rows[0]))
	for i, v := range results[0].Rows[0] {
		out[i] = string(v)
	}
	return out, nil
}

// sourceConn reads a source's history and WAL over a single replication connection. Commits may be waiting for the
// result, and a newly promoted server is slow to accept connections.
type sourceConn struct {
	sources *Sources
	src     Source
	conn    *pgconn.PgConn
}

// with runs fn on the connection, and closes it after an error.
func (l *sourceConn) with(ctx context.Context, fn func(*pgconn.PgConn) error) error {
	if l.conn == nil {
		conn, err := l.sources.connectReplication(ctx, l.src)
		if err != nil {
			return err
		}
		l.conn = conn
	}
	err := fn(l.conn)
	if err != nil {
		l.close(ctx)
	}
	return markUnreachable(err)
}

func (l *sourceConn) close(ctx context.Context) {
	if l.conn != nil {
		_ = l.conn.Close(ctx)
	}
	l.conn = nil
}

// identify implements IdentifySource.
func (l *sourceConn) identify(ctx context.Context) (info SourceInfo, err error) {
	err = l.with(ctx, func(conn *pgconn.PgConn) error {
		if info, err = identify(ctx, conn); err != nil {
			return fmt.Errorf("could not query source %s: %w", l.src, err)
		}
		return nil
	})
	return info, err
}

// fetch reads raw WAL.
func (l *sourceConn) fetch(ctx context.Context, w walWindow) (out []byte, err error) {
	ctx, cancel := context.WithTimeout(ctx, l.sources.remote.current())
	defer cancel()
	err = l.with(ctx, func(conn *pgconn.PgConn) error {
		out, err = streamWAL(ctx, conn, w)
		if err == nil && endStream(ctx, conn) != nil {
			l.close(ctx)
		}
		return err
	})
	return out, err
}

// endStreamTimeout limits how long WAL sent beyond a window is drained. On a slow link, reconnecting is faster.
const endStreamTimeout = 50 * time.Millisecond

// endStream stops streaming and drains the connection until it is ready for the next command.
func endStream(ctx context.Context, conn *pgconn.PgConn) error {
	ctx, cancel := context.WithTimeout(ctx, endStreamTimeout)
	defer cancel()
	conn.Frontend().Send(&pgproto3.CopyDone{})
	if err := conn.Frontend().Flush(); err != nil {
		return err
	}
	for {
		msg, err := conn.ReceiveMessage(ctx)
		if err != nil {
			return err
		}
		switch m := msg.(type) {
		case *pgproto3.ReadyForQuery:
			return nil
		case *pgproto3.ErrorResponse:
			return pgconn.ErrorResponseToPgError(m)
		}
	}
}

func streamWAL(ctx context.Context, conn *pgconn.PgConn, w walWindow) ([]byte, error) {
	command := fmt.Sprintf("START_REPLICATION PHYSICAL %s TIMELINE %d", w.Start, uint32(w.Timeline))
	conn.Frontend().SendQuery(&pgproto3.Query{String: command})
	if err := conn.Frontend().Flush(); err != nil {
		return nil, err
	}
	out := make([]byte, 0, w.End-w.Start)
	for uint64(len(out)) < uint64(w.End-w.Start) {
		msg, err := conn.ReceiveMessage(ctx)
		if err != nil {
			return nil, err
		}
		switch m := msg.(type) {
		case *pgproto3.CopyData:
			if out, err = appendWAL(out, m.Data, w); err != nil {
				return nil, err
			}
		case *pgproto3.ErrorResponse:
			return nil, fmt.Errorf("%s: %w", command, pgconn.ErrorResponseToPgError(m))
		case *pgproto3.CopyDone, *pgproto3.CommandComplete, *pgproto3.ReadyForQuery:
			return nil, fmt.Errorf("%s: the stream ended early", command)
		}
	}
	return out, nil
}

// appendWAL appends the payload of an XLogData message: 'w', the start LSN, two more 64-bit fields, then the data.
func appendWAL(out, msg []byte, w walWindow) ([]byte, error) {
	const header = 1 + 3*8
	if len(msg) == 0 || msg[0] != 'w' {
		return out, nil // a keepalive
	}
	if len(msg) < header || binary.BigEndian.Uint64(msg[1:]) != uint64(w.Start)+uint64(len(out)) {
		return nil, errors.New("the source sent WAL from an unexpected position")
	}
	data := msg[header:]
	return append(out, data[:min(len(data), int(w.End-w.Start)-len(out))]...), nil
}

// adaptiveTimeout is the login timeout for other members' servers. Each timeout doubles it, up to a factor of eight.
// With a fixed timeout, a member might never rejoin while the hosts are under heavy load.
type adaptiveTimeout struct{ late atomic.Int32 }

func (p *adaptiveTimeout) current() time.Duration {
	return remoteConnectTimeout << min(p.late.Load(), 3)
}

func (p *adaptiveTimeout) record(err error) {
	switch {
	case err == nil:
		p.late.Store(0)
	case pgconn.Timeout(err):
		p.late.Add(1)
	}
}

// remoteConfig is driverConfig for another member's server. The TCP connect timeout does not grow, so an unreachable
// host is retried soon.
func (s *Sources) remoteConfig(src Source, database string, cred Credentials) (*pgx.ConnConfig, error) {
	cred = withoutGSS(s.conns.credentialsFor(src, cred))
	cfg, err := s.conns.driverConfig(address{src.Host, src.Port}, database, cred, s.remote.current())
	if err != nil {
		return nil, err
	}
	if err := protect(&cfg.Config, cred); err != nil {
		return nil, err
	}
	cfg.DialFunc = (&net.Dialer{Timeout: remoteConnectTimeout}).DialContext
	return cfg, nil
}

// connectReplication opens a replication connection to a source, as the replication user.
func (s *Sources) connectReplication(ctx context.Context, src Source) (*pgconn.PgConn, error) {
	cfg, err := s.remoteConfig(src, "replication", s.now.Load().Replication)
	if err != nil {
		return nil, err
	}
	cfg.RuntimeParams["replication"] = "true"
	conn, err := Connect(ctx, cfg)
	s.remote.record(err)
	if err != nil {
		return nil, fmt.Errorf("could not query source %s: %w", src, markUnreachable(lastTryError{err}))
	}
	return conn.PgConn(), nil
}

// lastTryError shows only the last connection attempt. The driver reports each attempt, with and without TLS, on a
// separate line.
type lastTryError struct{ error }

func (e lastTryError) Unwrap() error { return e.error }

func (e lastTryError) Error() string {
	text := strings.TrimSpace(e.error.Error())
	return strings.TrimSpace(text[strings.LastIndexByte(text, '\n')+1:])
}

// Connect opens an SQL connection to a source, as the rewind user. If no connection is left for that role, it
// connects as the superuser, for whom PostgreSQL reserves some.
func (s *Sources) Connect(ctx context.Context, src Source) (*pgx.Conn, error) {
	now := s.now.Load()
	conn, err := s.connectSourceAs(ctx, src, now.Rewind)
	if sqlState(err) == codeTooManyConns && now.Rewind.Username != now.Superuser.Username {
		if conn, again := s.connectSourceAs(ctx, src, now.Superuser); again == nil {
			return conn, nil
		}
	}
	return conn, err
}

func (s *Sources) connectSourceAs(ctx context.Context, src Source, cred Credentials) (*pgx.Conn, error) {
	cfg, err := s.remoteConfig(src, cmp.Or(src.Database, s.opt.Database), cred)
	if err != nil {
		return nil, err
	}
	maps.Copy(cfg.RuntimeParams, sessionSettings(s.major(), querySettings))
	conn, err := openSession(ctx, cfg)
	s.remote.record(err)
	if err != nil {
		return nil, fmt.Errorf("could not query source %s: %w", src, markUnreachable(lastTryError{err}))
	}
	return conn, nil
}

// reserveSlot creates this member's replication slot on the source if it is missing, using only the replication role. A
// failure does not prevent following the source, because its agent may still create the slot.
func (l *sourceConn) reserveSlot(ctx context.Context) {
	err := l.with(ctx, func(conn *pgconn.PgConn) error {
		// older versions lack this command, so the attempt fails there and the source logs an error
		if l.sources.major() >= 15 {
			row, err := replicationRow(ctx, conn, `READ_REPLICATION_SLOT "`+l.src.Slot+`"`, 1)
			if err != nil || row[0] != "" {
				return err
			}
		}
		_, err := conn.Exec(ctx, `CREATE_REPLICATION_SLOT "`+l.src.Slot+`" PHYSICAL RESERVE_WAL`).ReadAll()
		return err
	})
	if err != nil && sqlState(err) != codeDuplicateObject {
		l.sources.log.Warn(
			"could not create this member's replication slot on the source; the source's agent will create it",
			zap.String("source", l.src.String()), zap.Error(err),
		)
	}
}

// CanStream returns an error if the local server could not stream from src, which may still be a standby.
func (s *Sources) CanStream(ctx context.Context, src Source, slots bool) error {
	conns, err := s.openReplicationConns(ctx, src, 1, false)
	defer closeConns(conns)
	if err != nil || !slots {
		return err
	}
	_, err = s.findSlot(ctx, conns[0], src, true)
	return err
}

// WaitAdmitted waits while pg_hba.conf on src rejects replication, or until ctx ends. A former primary does that until
// its agent has observed that it streams; see WithholdWAL.
func (s *Sources) WaitAdmitted(ctx context.Context, src Source) {
	for {
		conn, err := s.connectReplication(ctx, src)
		if err == nil {
			_ = conn.Close(ctx) // it was not used
		}
		if sqlState(err) != "28000" || !wait.Sleep(ctx, 250*time.Millisecond) {
			return
		}
	}
}

// openReplicationConns opens need simultaneous replication connections. If streams is true, one fewer is enough,
// because the local server will release its connection.
func (s *Sources) openReplicationConns(
	ctx context.Context, src Source, need int, streams bool,
) (conns []*pgconn.PgConn, err error) {
	for range need {
		conn, err := s.connectReplication(ctx, src)
		if err != nil {
			kind := sourceFailure(err)
			lacksOnlyLast := len(conns) == need-1 && len(conns) > 0
			if streams && lacksOnlyLast && kind == proc.FailureTooManyConnections {
				return conns, nil
			}
			return conns, replicationError(src, err, kind)
		}
		conns = append(conns, conn)
	}
	return conns, nil
}

// findSlot returns "" if a new slot can be created on the source, which it tests with a temporary slot. Otherwise it
// returns this member's existing slot. If streams is true, that slot may be in use by the local server.
func (s *Sources) findSlot(ctx context.Context, conn *pgconn.PgConn, src Source, streams bool) (string, error) {
	trial := fmt.Sprintf("pgha_trial_%d", conn.PID())
	_, err := conn.Exec(ctx, "CREATE_REPLICATION_SLOT "+trial+" TEMPORARY PHYSICAL").ReadAll()
	if err == nil {
		_, err = conn.Exec(ctx, "DROP_REPLICATION_SLOT "+trial).ReadAll()
		return "", err
	}
	kind := sourceFailure(err)
	if kind != proc.FailureSlot {
		return "", replicationError(src, err, kind)
	}
	own := pgstate.SlotName(s.opt.Name)
	wctx, cancel := context.WithTimeout(ctx, slotReleaseTimeout)
	defer cancel()
	for {
		all, _ := s.sourceSlots(wctx, src) // empty if the query fails
		names, usable := make([]string, 0, len(all)), false
		for _, sl := range all {
			names = append(names, sl.Name)
			if sl.Name == own && sl.Physical && sl.WALStatus != "lost" {
				if !sl.Active || streams {
					return own, nil
				}
				usable = true
			}
		}
		if !usable || !wait.Sleep(wctx, 50*time.Millisecond) {
			return "", replicationError(src, fmt.Errorf("%w (%s)", err, strings.Join(names, ", ")), kind)
		}
	}
}

func (s *Sources) sourceSlots(ctx context.Context, src Source) ([]Slot, error) {
	conn, err := s.Connect(ctx, src)
	if err != nil {
		return nil, err
	}
	defer closeConn(conn)
	return readSlots(ctx, conn)
}
