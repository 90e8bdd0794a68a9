// Package pooler integrates PgBouncer. A Manager in each agent pauses the poolers around a planned change of the
// primary, and a Supervisor runs PgBouncer with a generated configuration.
//
// PgBouncer's admin console is the only protocol between them. A pause is recorded in the paused PgBouncer itself, as a
// marker that its holder renews. A resumer, which runs outside the agent, watches the marker and resumes the pools when
// the holder has released it or stopped renewing it.
//
// See docs/how-to/pooling.md.
package pooler

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/postgres"
)

const (
	// commandTimeout bounds one console command other than PAUSE, including the login.
	commandTimeout = 3 * time.Second
	// consoleDatabase is the name under which PgBouncer serves its console.
	consoleDatabase = "pgbouncer"
	// maxValue is the longest quoted value of a setting. PgBouncer replaces a longer one with an empty one.
	maxValue = 250
	// maxMessage and maxResponse bound what a pooler can make this process read, in bytes.
	maxMessage, maxResponse = 64 << 10, 16 << 20
	// maxValues bounds the memory for one result, which is about 100 bytes per value.
	maxValues = 500_000
)

// endpoint is the address and the login of a console or of a route to the primary.
type endpoint struct {
	// Address is host:port. The host may be the directory of a Unix socket.
	Address, User, Password string
	// SSLMode defaults to prefer. CAFile is needed for the modes that verify.
	SSLMode, CAFile string
	// current, if it holds a value, replaces Password in all copies of the endpoint.
	current *atomic.Pointer[string]
}

func (e endpoint) password() string {
	if e.current != nil && e.current.Load() != nil {
		return *e.current.Load()
	}
	return e.Password
}

func (e endpoint) config(database string) (*pgx.ConnConfig, error) {
	host, port, err := net.SplitHostPort(e.Address)
	if err != nil {
		return nil, err
	}
	params := url.Values{
		"host": {host}, "port": {port}, "user": {e.User}, "dbname": {database}, "application_name": {"pgha"},
		"sslmode": {"prefer"},
	}
	if e.SSLMode != "" {
		params.Set("sslmode", e.SSLMode)
	}
	// Given a CA, pgx also verifies in the mode require. PgBouncer does not.
	if e.CAFile != "" && strings.HasPrefix(e.SSLMode, "verify-") {
		params.Set("sslrootcert", e.CAFile)
	}
	cfg, err := pgx.ParseConfig("postgres:///?" + strings.ReplaceAll(params.Encode(), "+", "%20"))
	if err != nil {
		return nil, err
	}
	cfg.Password = e.password()
	cfg.RequireAuth = "!password"
	cfg.MaxProtocolMessageBodyLen = maxMessage
	cfg.RuntimeParams = map[string]string{"application_name": "pgha"}
	return cfg, nil
}

// row is one row of a SHOW command, by column name. Columns differ between versions of PgBouncer.
type row map[string]string

func (r row) number(column string) float64 {
	n, _ := strconv.ParseFloat(r[column], 64) // a column that this version lacks counts as zero
	return n
}

// console is a connection to the admin console of one PgBouncer. It connects on demand, and again after a failure. It
// is not safe for concurrent use.
type console struct {
	endpoint
	conn    *pgconn.PgConn
	limited *limitedConn // below conn
}

// errTooLarge means that a response exceeds maxResponse or maxValues.
var errTooLarge = errors.New("the response is too large")

// limitedConn fails when more than maxResponse bytes have been read since received was reset.
type limitedConn struct {
	net.Conn
	received atomic.Int64
}

func (c *limitedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.received.Add(int64(n)) > maxResponse {
		return 0, errTooLarge
	}
	return n, err
}

func (c *console) connect(ctx context.Context) error {
	if c.conn != nil && !c.conn.IsClosed() {
		return nil
	}
	cfg, err := c.config(consoleDatabase)
	if err != nil {
		return err
	}
	// After a timeout the driver sends a cancel request, on which PgBouncer ends any pause, whoever has made it.
	var connected atomic.Bool
	cfg.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		if connected.Load() {
			return nil, errors.New("cancel requests are disabled")
		}
		conn, err := dialConsole(ctx, network, address)
		if err != nil {
			return nil, err
		}
		c.limited = &limitedConn{Conn: conn}
		return c.limited, nil
	}
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	conn, err := postgres.Open(ctx, cfg)
	if err != nil {
		return fmt.Errorf("could not log in to the console: %w", briefError{err})
	}
	c.conn = conn.PgConn()
	connected.Store(true)
	return nil
}

// dialConsole opens a connection that discards unacknowledged data when it is closed, and after commandTimeout.
// Otherwise the kernel could retransmit a PAUSE after the resumer has ended that pause, and nothing would resume it.
func dialConsole(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := (&net.Dialer{}).DialContext(ctx, network, address)
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return conn, err
	}
	raw, err := tcp.SyscallConn()
	if err == nil {
		err = raw.Control(func(fd uintptr) {
			// Some sandboxes lack this option, and the connection also works without it.
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(commandTimeout.Milliseconds()))
		})
	}
	if err = errors.Join(err, tcp.SetLinger(0)); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}

func (c *console) close() {
	if c.conn != nil {
		_ = c.conn.Conn().Close() // nothing is buffered
		c.conn = nil
	}
}

// query runs a command that PgBouncer responds to immediately.
func (c *console) query(ctx context.Context, command string) ([]row, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	return c.exec(ctx, command)
}

// exec runs a command for as long as ctx allows.
func (c *console) exec(ctx context.Context, command string) ([]row, error) {
	return c.execFiltered(ctx, command, "")
}

// execFiltered is like exec. Unless key is empty, it returns only the rows that have it in their first column.
func (c *console) execFiltered(ctx context.Context, command, key string) ([]row, error) {
	if err := c.connect(ctx); err != nil {
		return nil, err
	}
	c.limited.received.Store(0)
	rows, err := readRows(c.conn.Exec(ctx, command), key)
	if err != nil {
		verb, _, _ := strings.Cut(command, " ")
		return nil, fmt.Errorf("could not run %s: %w", verb, briefError{err})
	}
	return rows, nil
}

func readRows(results *pgconn.MultiResultReader, key string) (rows []row, _ error) {
	count := 0
	for results.NextResult() {
		result := results.ResultReader()
		for result.NextRow() {
			fields, values := result.FieldDescriptions(), result.Values()
			if count += len(values) + 1; count > maxValues {
				return nil, cmp.Or(results.Close(), errTooLarge)
			}
			if key != "" && (len(values) == 0 || string(values[0]) != key) {
				continue
			}
			r := make(row, len(values))
			for i, field := range fields[:min(len(values), len(fields))] {
				r[field.Name] = string(values[i])
			}
			rows = append(rows, r)
		}
	}
	return rows, results.Close()
}

// settings returns the result of SHOW CONFIG.
func (c *console) settings(ctx context.Context) (row, error) {
	rows, err := c.query(ctx, "SHOW CONFIG")
	settings := row{}
	for _, r := range rows {
		settings[r["key"]] = r["value"]
	}
	return settings, err
}

// set changes a setting until PgBouncer is reloaded.
func (c *console) set(ctx context.Context, name, value string) error {
	quoted := quote(value)
	if len(quoted) > maxValue {
		return fmt.Errorf("could not set %s: the console accepts at most %d characters", name, maxValue)
	}
	_, err := c.query(ctx, "SET "+name+" = "+quoted)
	return err
}

func quote(value string) string { return "'" + strings.ReplaceAll(value, "'", "''") + "'" }

// commands returns the commands that apply verb to the given databases, or to the whole pooler if there are none.
func commands(verb string, databases []string) []string {
	if len(databases) == 0 {
		return []string{verb}
	}
	var list []string
	for _, name := range databases {
		list = append(list, verb+" "+pgx.Identifier{name}.Sanitize())
	}
	return list
}

// resume ends a pause. It is no error if someone else has ended it.
func (c *console) resume(ctx context.Context, databases []string) error {
	var rejection error
	for _, command := range commands("RESUME", databases) {
		if _, err := c.query(ctx, command); rejected(err, "") {
			rejection = err
		} else if err != nil {
			return err
		}
	}
	if rejection == nil {
		return nil
	}
	paused, err := c.paused(ctx, databases)
	if paused {
		return rejection
	}
	return err
}

// paused reports whether one of the databases is paused, or the whole pooler if there are none.
func (c *console) paused(ctx context.Context, databases []string) (bool, error) {
	if len(databases) > 0 {
		rows, err := c.query(ctx, "SHOW DATABASES")
		return slices.ContainsFunc(rows,
			func(r row) bool { return r["paused"] == "1" && slices.Contains(databases, r["name"]) }), err
	}
	rows, err := c.query(ctx, "SHOW STATE")
	if i := slices.IndexFunc(rows, func(r row) bool { return r["key"] == "paused" }); i >= 0 {
		return rows[i]["value"] == "yes", nil
	}
	if err != nil && !rejected(err, "") {
		return false, err
	}
	// Version 1.18 has no SHOW STATE. It always rejects a pause of the console, but first checks for a pause in effect.
	switch _, err = c.query(ctx, "PAUSE "+consoleDatabase); {
	case rejected(err, "already"):
		return true, nil
	case rejected(err, "cannot pause admin db"):
		return false, nil
	}
	return false, err
}

// reconnect has PgBouncer close its server connections as soon as they are released.
func (c *console) reconnect(ctx context.Context, databases []string) error {
	for _, command := range commands("RECONNECT", databases) {
		if _, err := c.query(ctx, command); err != nil {
			return err
		}
	}
	return nil
}

// rejected reports whether PgBouncer has responded with an error that contains text. All its errors have the same code,
// and their texts differ between versions.
func rejected(err error, text string) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && strings.Contains(e.Message, text)
}

// briefError shortens an error of the driver, which repeats the address and lists the attempts with and without TLS.
type briefError struct{ error }

func (e briefError) Unwrap() error { return e.error }

func (e briefError) Error() string {
	if server, ok := errors.AsType[*pgconn.PgError](e.error); ok {
		return printable(server.Message)
	}
	if errors.Is(e.error, context.DeadlineExceeded) {
		return "timeout"
	}
	if network, ok := errors.AsType[*net.OpError](e.error); ok {
		return network.Err.Error()
	}
	text := strings.TrimSpace(e.error.Error())
	return printable(strings.TrimSpace(text[strings.LastIndexByte(text, '\n')+1:]))
}

// printable makes text from a pooler or its clients safe for messages.
func printable(text string) string { return safetext.Truncate(safetext.Line(text), 200) }
