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

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// Source is another server to copy from, to compare with or to follow. The credentials are
// those of Options (replication, rewind).
type Source struct {
	Name string // member name, for messages only
	Host string
	Port string
	// Database of SQL connections; default Options.Database.
	Database string
	// Slot is the name of the physical slot to use there, or empty.
	Slot string
	// CallMe is the name to stream under, where it is not the member's own.
	CallMe string
}

// ParseSource reads the conn_url that a member publishes (row D-26).
func ParseSource(name, connURL string) (Source, error) {
	u, err := url.Parse(connURL)
	if err != nil {
		// The parser's own message would repeat the URL, and with it what may be a password.
		return Source{}, fmt.Errorf("conn_url of %s: not a URL", name)
	}
	if u.Scheme != "postgres" && u.Scheme != "postgresql" {
		return Source{}, fmt.Errorf("conn_url of %s: scheme %q: want postgres", name, u.Scheme)
	}
	src := Source{Name: name, Host: u.Hostname(), Port: u.Port()}
	if src.Host == "" {
		return Source{}, fmt.Errorf("conn_url of %s: no host in it", name)
	}
	if src.Port == "" {
		src.Port = "5432"
	}
	if len(u.Path) > 1 {
		src.Database = u.Path[1:]
	}
	return src, nil
}

// String is the address for messages, with the name where there is one.
func (s Source) String() string {
	addr := net.JoinHostPort(s.Host, s.Port)
	if s.Name == "" {
		return addr
	}
	return s.Name + " (" + addr + ")"
}

// SourceInfo is what a source says about itself over a replication connection.
type SourceInfo struct {
	SystemID uint64
	Timeline election.Timeline
	// LSN is the end of flushed WAL on a primary, of what it replayed or received on a standby.
	LSN        election.LSN
	History    election.History
	InRecovery election.Tristate
}

// IdentifySource asks a source for its system identifier, timeline, position and history, with
// the replication role. It needs no SQL rights there.
func (s *Server) IdentifySource(ctx context.Context, src Source) (SourceInfo, error) {
	its := &sourceLog{s: s, src: src}
	defer its.close(ctx)
	return its.identify(ctx)
}

func identify(ctx context.Context, conn *pgconn.PgConn) (info SourceInfo, err error) {
	row, err := replicationRow(ctx, conn, "IDENTIFY_SYSTEM", 3)
	if err != nil {
		return info, err
	}
	system, err1 := strconv.ParseUint(row[0], 10, 64)
	tl, err2 := strconv.ParseUint(row[1], 10, 32)
	lsn, err3 := election.ParseLSN(row[2])
	if err := errors.Join(err1, err2, err3); err != nil {
		return info, fmt.Errorf("IDENTIFY_SYSTEM: %w", err)
	}
	info = SourceInfo{SystemID: system, Timeline: election.Timeline(tl), LSN: lsn}
	if role := conn.ParameterStatus("in_hot_standby"); role != "" {
		info.InRecovery = election.KnownBool(role == "on")
	}
	if tl > 1 {
		if row, err = replicationRow(ctx, conn, fmt.Sprintf("TIMELINE_HISTORY %d", tl), 2); err == nil {
			info.History, err = wal.ParseHistory(info.Timeline, row[1])
		}
	}
	return info, err
}

// replicationRow runs a replication command and gives the one row of its answer.
func replicationRow(ctx context.Context, conn *pgconn.PgConn, command string, columns int) ([]string, error) {
	results, err := conn.Exec(ctx, command).ReadAll()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", command, err)
	}
	if len(results) != 1 || len(results[0].Rows) != 1 || len(results[0].Rows[0]) < columns {
		return nil, fmt.Errorf("%s: want one row of %d columns", command, columns)
	}
	out := make([]string, len(results[0].Rows[0]))
	for i, v := range results[0].Rows[0] {
		out[i] = string(v)
	}
	return out, nil
}

// sourceLog asks a source for its history and its log over one replication connection: commits may be waiting for the
// answers, and a server that has just been promoted takes long to open each.
type sourceLog struct {
	s    *Server
	src  Source
	conn *pgconn.PgConn
}

// with runs fn over the connection, which is given up after an error.
func (l *sourceLog) with(ctx context.Context, fn func(*pgconn.PgConn) error) error {
	if l.conn == nil {
		conn, err := l.s.connectReplication(ctx, l.src)
		if err != nil {
			return err
		}
		l.conn = conn
	}
	err := fn(l.conn)
	if err != nil {
		l.close(ctx)
	}
	return err
}

func (l *sourceLog) close(ctx context.Context) {
	if l.conn != nil {
		_ = l.conn.Close(ctx)
	}
	l.conn = nil
}

// identify is IdentifySource.
func (l *sourceLog) identify(ctx context.Context) (info SourceInfo, err error) {
	err = l.with(ctx, func(conn *pgconn.PgConn) error {
		if info, err = identify(ctx, conn); err != nil {
			return fmt.Errorf("source %s: %w", l.src, err)
		}
		return nil
	})
	return info, err
}

// fetch reads raw WAL.
func (l *sourceLog) fetch(ctx context.Context, w walWindow) (out []byte, err error) {
	ctx, cancel := context.WithTimeout(ctx, l.s.remote.now())
	defer cancel()
	err = l.with(ctx, func(conn *pgconn.PgConn) error {
		if out, err = streamWAL(ctx, conn, w); err == nil && endStream(ctx, conn) != nil {
			l.close(ctx)
		}
		return err
	})
	return out, err
}

// endPatience bounds how long what a source has sent beyond a window is read: over a slow link a new connection is sooner there.
const endPatience = 50 * time.Millisecond

// endStream has the source stop streaming, and reads on until it takes the next command.
func endStream(ctx context.Context, conn *pgconn.PgConn) error {
	ctx, cancel := context.WithTimeout(ctx, endPatience)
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

// appendWAL takes one message of the stream: 'w', where it starts, two more numbers, the bytes.
func appendWAL(out, msg []byte, w walWindow) ([]byte, error) {
	const header = 1 + 3*8
	if len(msg) == 0 || msg[0] != 'w' {
		return out, nil // a keepalive
	}
	if len(msg) < header || binary.BigEndian.Uint64(msg[1:]) != uint64(w.Start)+uint64(len(out)) {
		return nil, errors.New("wal stream: not what was asked for")
	}
	data := msg[header:]
	return append(out, data[:min(len(data), int(w.End-w.Start)-len(out))]...), nil
}

// patience is how long the server of another member may take to let us in. Each time that it was too slow doubles it, up to
// eight times: on machines under heavy load a member that always gave up after the same time would never come back.
type patience struct{ late atomic.Int32 }

func (p *patience) now() time.Duration { return remoteConnectTimeout << min(p.late.Load(), 3) }

func (p *patience) note(err error) {
	switch {
	case err == nil:
		p.late.Store(0)
	case pgconn.Timeout(err):
		p.late.Add(1)
	}
}

// remoteConfig is driverConfig for another member's server. The network has no more time than before: a machine that does not
// answer at all is asked again soon.
func (s *Server) remoteConfig(src Source, database string, cred Credentials) (*pgx.ConnConfig, error) {
	cfg, err := s.driverConfig(address{src.Host, src.Port}, database, cred, s.remote.now())
	if err != nil {
		return nil, err
	}
	cfg.DialFunc = (&net.Dialer{Timeout: remoteConnectTimeout}).DialContext
	return cfg, nil
}

// connectReplication opens a replication connection to a source, as the replication user.
func (s *Server) connectReplication(ctx context.Context, src Source) (*pgconn.PgConn, error) {
	cfg, err := s.remoteConfig(src, "replication", s.now.Load().Replication)
	if err != nil {
		return nil, err
	}
	cfg.RuntimeParams["replication"] = "true"
	conn, err := pgconn.ConnectConfig(ctx, &cfg.Config)
	s.remote.note(err)
	if err != nil && settingsRefused(err) {
		cfg.RuntimeParams = plainParams(cfg.RuntimeParams)
		conn, err = pgconn.ConnectConfig(ctx, &cfg.Config)
	}
	if err != nil {
		return nil, fmt.Errorf("source %s: %w", src, lastTryError{err})
	}
	return conn, nil
}

// lastTryError is what the last attempt to connect met. The driver names each, with TLS and without, in a line of its own.
type lastTryError struct{ error }

func (e lastTryError) Unwrap() error { return e.error }

func (e lastTryError) Error() string {
	text := strings.TrimSpace(e.error.Error())
	return strings.TrimSpace(text[strings.LastIndexByte(text, '\n')+1:])
}

// connectSource opens an SQL connection to a source, as the rewind user.
func (s *Server) connectSource(ctx context.Context, src Source) (*pgx.Conn, error) {
	cfg, err := s.remoteConfig(src, cmp.Or(src.Database, s.opt.Database), s.now.Load().Rewind)
	if err != nil {
		return nil, err
	}
	maps.Copy(cfg.RuntimeParams, sessionSettings(s.major(), readingSettings()))
	conn, err := openSession(ctx, cfg)
	s.remote.note(err)
	if err != nil {
		return nil, fmt.Errorf("source %s: %w", src, lastTryError{err})
	}
	return conn, nil
}

// reserveSlot makes the slot by which this member is to stream from a source, if there is none, with no more than the replication
// role may. Failing is no reason not to follow: the source's agent may make it yet.
func (l *sourceLog) reserveSlot(ctx context.Context) {
	err := l.with(ctx, func(conn *pgconn.PgConn) error {
		if l.s.major() >= 15 { // before, only the attempt tells, and the source logs it
			row, err := replicationRow(ctx, conn, `READ_REPLICATION_SLOT "`+l.src.Slot+`"`, 1)
			if err != nil || row[0] != "" {
				return err
			}
		}
		_, err := conn.Exec(ctx, `CREATE_REPLICATION_SLOT "`+l.src.Slot+`" PHYSICAL RESERVE_WAL`).ReadAll()
		return err
	})
	if err != nil && sqlState(err) != codeDuplicateObject {
		l.s.log.Warn("own slot at the source", zap.String("source", l.src.String()), zap.Error(err))
	}
}
