package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgconn/ctxwatch"

	"github.com/pgha/pgha/internal/base/dns"
	"github.com/pgha/pgha/internal/postgres/conf"
)

const (
	localConnectTimeout  = 1 * time.Second
	slowConnectTimeout   = 5 * time.Second // for local sessions that an overloaded server cannot do without
	remoteConnectTimeout = 3 * time.Second
	applicationName      = "pgha"
)

// address is a socket on which a server listens.
type address struct {
	Host string // directory of a Unix socket if it begins with a slash
	Port string
}

func (a address) network() (network, addr string) {
	if strings.HasPrefix(a.Host, "/") {
		return "unix", filepath.Join(a.Host, ".s.PGSQL."+a.Port)
	}
	return "tcp", net.JoinHostPort(a.Host, a.Port)
}

// connector opens sessions on the local server, and applies the rules that all connections share.
type connector struct{ *instance }

// localAddresses returns the addresses of the local server, the Unix socket first. postmaster.pid takes precedence over
// the configuration.
func (c *connector) localAddresses() ([]address, error) {
	pm, err := c.Data.ReadPIDFile()
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w: postmaster.pid does not exist", ErrNotRunning)
	}
	if err != nil {
		return nil, err
	}
	port := cmp.Or(pm.Port, fmt.Sprint(c.now.Load().Port))
	var out []address
	if strings.HasPrefix(pm.SocketDir, "/") {
		out = append(out, address{pm.SocketDir, port})
	}
	if pm.Host != "" {
		out = append(out, address{localHost(pm.Host), port})
	}
	if len(out) == 0 {
		// The postmaster is starting and has not written its addresses yet.
		return nil, fmt.Errorf("%w: it is not listening yet", ErrNotRunning)
	}
	return out, nil
}

// localHost turns a listen address into one to connect to.
func localHost(listen string) string {
	switch listen {
	case "*", "0.0.0.0":
		return "127.0.0.1"
	case "::":
		return "::1"
	}
	return listen
}

// ParseKeywords is like pgx.ParseConfig for libpq keywords and their values.
func ParseKeywords(keywords map[string]string) (*pgx.ConnConfig, error) {
	dsn, err := conf.RenderConnInfo(keywords)
	if err != nil {
		return nil, err
	}
	return pgx.ParseConfig(dsn)
}

// driverConfig returns the driver configuration for one of the agent's connections. Every keyword is explicit, so PG*
// environment variables have no effect.
func (c *connector) driverConfig(
	a address, database string, cred Credentials, timeout time.Duration,
) (*pgx.ConnConfig, error) {
	kv := map[string]string{
		"host": a.Host, "port": a.Port, "user": cred.Username, "password": cred.Password,
		"dbname": database, "sslmode": "prefer",
	}
	// Pass only the keywords that pgx supports. It would send the rest to the server as parameters.
	for _, k := range []string{"sslmode", "sslcert", "sslkey", "sslpassword", "sslrootcert"} {
		if v := cred.Extra[k]; v != "" {
			kv[k] = v
		}
	}
	dsn, err := conf.RenderConnInfo(kv)
	if err != nil {
		return nil, err
	}
	cfg, err := pgx.ParseConfig(dsn)
	if err != nil {
		// The driver's error may contain the password.
		return nil, errors.New(
			"invalid connection settings: check the SSL certificate and key files in postgresql.authentication",
		)
	}
	// otherwise keep the password that the driver found in the user's password file, as libpq would
	cfg.Password = cmp.Or(cred.Password, cfg.Password)
	cfg.ConnectTimeout = timeout
	cfg.LookupFunc = resolveHost
	cfg.RuntimeParams = sessionSettings(c.major(), connectionSettings, transactionSettings)
	cfg.RuntimeParams["application_name"] = applicationName
	// pgx requires UTF-8, but the default is the encoding of the database.
	cfg.RuntimeParams["client_encoding"] = "UTF8"
	return cfg, nil
}

// localConfig is driverConfig for the superuser on the local server.
func (c *connector) localConfig(a address, database string, timeout time.Duration) (*pgx.ConnConfig, error) {
	superuser := c.now.Load().Superuser
	cfg, err := c.driverConfig(a, database, superuser, timeout)
	if err != nil {
		return nil, err
	}
	dial := cfg.DialFunc
	cfg.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		if err := checkListener(conn, c.opt.DataDir); err != nil {
			return nil, errors.Join(err, conn.Close())
		}
		return conn, nil
	}
	// The owner of a Unix socket is always known. That of a TCP port is not in some sandboxes.
	if network, _ := a.network(); network == "unix" ||
		c.withAuthPolicy(superuser).Extra["require_auth"] != noClearText {
		cfg.RequireAuth = AnyAuthMethod
	}
	return cfg, nil
}

// resolveHost resolves a host name and returns as soon as ctx is done. The driver's default waits for the DNS timeout,
// which would delay the cancellation of a job.
func resolveHost(ctx context.Context, host string) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, remoteConnectTimeout)
	defer cancel()
	found, err := dns.Resolver().LookupIPAddr(ctx, host)
	addrs := make([]string, len(found))
	for i, a := range found {
		addrs[i] = a.String()
	}
	return addrs, err
}

// connectLocal connects to the local server as the superuser and verifies that it serves this data directory. If first
// is not nil, that address is tried first.
func (c *connector) connectLocal(
	ctx context.Context, database string, settings map[string]string, first *address,
) (*pgx.Conn, address, error) {
	return c.connectLocalWithin(ctx, localConnectTimeout, database, settings, first)
}

// connectLocalWithin is like connectLocal, with the given timeout for each address.
func (c *connector) connectLocalWithin(
	ctx context.Context, timeout time.Duration, database string, settings map[string]string, first *address,
) (*pgx.Conn, address, error) {
	addrs, err := c.localAddresses()
	if err != nil {
		return nil, address{}, err
	}
	if first != nil {
		addrs = append([]address{*first}, slices.DeleteFunc(addrs, func(a address) bool { return a == *first })...)
	}
	var errs []error
	for _, a := range addrs {
		cfg, err := c.localConfig(a, database, timeout)
		if err != nil {
			return nil, address{}, err
		}
		maps.Copy(cfg.RuntimeParams, sessionSettings(c.major(), querySettings, superuserSettings))
		maps.Copy(cfg.RuntimeParams, settings)
		cfg.BuildContextWatcherHandler = newGracefulCancel
		conn, err := c.openLocalSession(ctx, cfg)
		if err == nil {
			if err = c.verifyDataDir(ctx, conn); err == nil {
				return conn, a, nil
			}
			closeConn(conn)
		}
		errs = append(errs, err)
		if ctx.Err() != nil || sqlState(err) == codeCannotConnectNow { // the other address would give the same response
			break
		}
	}
	return nil, address{}, connectError(errors.Join(errs...))
}

// connectError wraps errors that mean "down or not ready" in ErrNotRunning, so that callers do not depend on the
// driver.
func connectError(err error) error {
	if state := sqlState(err); state != "" && state != codeCannotConnectNow || errors.Is(err, ErrOtherServer) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrNotRunning, err)
}

const (
	codeCannotConnectNow  = "57P03"
	codeTooManyConns      = "53300"
	codeUndefinedObject   = "42704"
	codeObjectInUse       = "55006"
	codeDuplicateObject   = "42710"
	codeAdminShutdown     = "57P01"
	codeUndefinedDatabase = "3D000"
	codeWrongState        = "55000" // for a database: it does not allow connections
	codeNoPrivilege       = "42501"
	codeInvalidValue      = "22023"
	codeProtocol          = "08P01"
	codeWrongPassword     = "28P01"
	codeUndefinedFile     = "58P01"
)

// sqlState returns the SQLSTATE of a server error, or "" for any other error.
func sqlState(err error) string {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pg.Code
	}
	return ""
}

// verifyDataDir checks that the connected server uses this data directory.
func (c *connector) verifyDataDir(ctx context.Context, conn *pgx.Conn) error {
	var dir string
	if err := conn.QueryRow(ctx, "SELECT pg_catalog.current_setting('data_directory')",
		pgx.QueryExecModeSimpleProtocol).Scan(&dir); err != nil {
		return fmt.Errorf("could not identify the server: %w", err)
	}
	if !sameFile(dir, c.opt.DataDir) {
		return fmt.Errorf("%w: its data directory is %s, not %s", ErrOtherServer, dir, c.opt.DataDir)
	}
	return nil
}

// closeConn closes a connection without waiting long for an unresponsive server.
func closeConn(conn *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
	defer cancel()
	_ = conn.Close(ctx)
}

// Settings on the server, a database or a role are meant for applications. pgha sends explicit values in the startup
// packet, which override all of them from the start of the session. An unknown parameter would fail the connection, so
// each one has a minimum version.

// sessionSetting is a parameter that pgha sets for its sessions.
type sessionSetting struct {
	name, value string
	since       int // first major version that has it; 0 for all supported versions
}

// connectionSettings holds the parameters that could terminate or delay any session, including a WAL sender. Any role
// may set these and those of the next two tables.
var connectionSettings = []sessionSetting{
	{"idle_session_timeout", "0", 0},
	{"tcp_user_timeout", "0", 0},
	{"post_auth_delay", "0", 0},
}

// transactionSettings holds the parameters that could cancel, reject or delay a statement. synchronous_commit is
// omitted: Observe reports the server's value, and sessions that write set it explicitly.
var transactionSettings = []sessionSetting{
	{"statement_timeout", "0", 0},
	{"lock_timeout", "0", 0},
	{"idle_in_transaction_session_timeout", "0", 0},
	{"transaction_timeout", "0", 17},
	{"default_transaction_isolation", "read committed", 0}, // a standby does not support serializable
	{"default_transaction_read_only", "off", 0},
	{"default_transaction_deferrable", "off", 0},
}

// querySettings holds the parameters that affect the meaning, output format or execution of a statement.
var querySettings = []sessionSetting{
	{"search_path", searchPath, 0},
	{"role", "none", 0},
	{"row_security", "on", 0},
	{"default_tablespace", "", 0},
	{"DateStyle", "ISO", 0},
	{"IntervalStyle", "postgres", 0},
	{"TimeZone", "UTC", 0},
	{"bytea_output", "hex", 0},
	{"extra_float_digits", "1", 0},
	{"standard_conforming_strings", "on", 0},
	{"array_nulls", "on", 0},
	{"transform_null_equals", "off", 0},
	{"client_min_messages", "warning", 0},
	{"exit_on_error", "off", 0},
	{"local_preload_libraries", "", 0},
	{"jit", "off", 0},
	{"max_parallel_workers_per_gather", "0", 0},
}

// superuserSettings holds the parameters that only a superuser may set.
var superuserSettings = []sessionSetting{
	// Suppress statement, duration, plan and audit logging for the agent's sessions.
	{"log_min_messages", "fatal", 0},
	{"lc_messages", "C", 0},
	// A missing library would fail every connection, and with pgha's module the canary could not be canceled.
	{"session_preload_libraries", "", 0},
	{"event_triggers", "off", 17}, // a failing login trigger would fail every connection
	// Otherwise the agent's queries would dominate the statistics of an idle server. It has no effect without the
	// extension.
	{"pg_stat_statements.track", "none", 0},
}

// sessionSettings merges the settings from tables that exist in a major version. For version 0 (unknown), it returns
// those that all versions have.
func sessionSettings(major int, tables ...[]sessionSetting) map[string]string {
	out := map[string]string{}
	for _, t := range tables {
		for _, s := range t {
			if major >= s.since {
				out[s.name] = s.value
			}
		}
	}
	return out
}

// sessionOptions renders settings as a libpq options string, for programs that connect on behalf of pgha.
func sessionOptions(settings map[string]string) string {
	escape := strings.NewReplacer(`\`, `\\`, " ", `\ `)
	var out []string
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		out = append(out, "-c "+name+"="+escape.Replace(settings[name]))
	}
	return strings.Join(out, " ")
}

// openSession connects to the database in cfg. If that database was dropped or does not allow connections, it uses a
// different one.
func openSession(ctx context.Context, cfg *pgx.ConnConfig) (*pgx.Conn, error) {
	conn, err := Connect(ctx, cfg)
	if !databaseGone(err) {
		return conn, err
	}
	other := cfg.Copy()
	other.Database = fallbackDatabase(ctx, cfg)
	if other.Database == "" {
		return nil, err
	}
	return Connect(ctx, other)
}

// databaseGone reports whether a login failed only because of its database.
func databaseGone(err error) bool {
	return slices.Contains([]string{codeUndefinedDatabase, codeWrongState}, sqlState(err))
}

// fallbackDatabase returns a database that accepts connections, or "". It avoids templates, because an open connection
// blocks CREATE DATABASE from that template.
func fallbackDatabase(ctx context.Context, cfg *pgx.ConnConfig) string {
	templateCfg := cfg.Copy()
	templateCfg.Database = "template1"
	conn, err := Connect(ctx, templateCfg)
	if err != nil {
		return ""
	}
	defer closeConn(conn)
	var name string
	err = conn.QueryRow(ctx,
		"SELECT datname FROM pg_catalog.pg_database WHERE datallowconn AND NOT datistemplate ORDER BY oid LIMIT 1",
		pgx.QueryExecModeSimpleProtocol).Scan(&name)
	if err != nil {
		return ""
	}
	return name
}

// plainParams returns the startup parameters that every server and pooler accepts.
func plainParams(all map[string]string) map[string]string {
	out := maps.Clone(all)
	maps.DeleteFunc(out, func(name, _ string) bool {
		return name != "application_name" && name != "client_encoding" && name != "replication"
	})
	return out
}

// settingsRefused reports whether a login failed because of its startup parameters and not its credentials.
func settingsRefused(err error) bool {
	return slices.Contains([]string{codeNoPrivilege, codeUndefinedObject, codeInvalidValue, codeProtocol},
		sqlState(err))
}

// adminConnect opens a local connection for long-running statements, which must never wait for a synchronous standby.
func (c *connector) adminConnect(ctx context.Context, database string) (*pgx.Conn, error) {
	// Its statements are slow by design, and some contain password hashes.
	settings := map[string]string{"synchronous_commit": "local", "log_min_duration_statement": "-1"}
	conn, _, err := c.connectLocal(ctx, database, settings, nil)
	return conn, err
}

// checkpoint runs CHECKPOINT on the local server.
func (c *connector) checkpoint(ctx context.Context) error {
	conn, err := c.adminConnect(ctx, c.opt.Database)
	if err != nil {
		return fmt.Errorf("could not run CHECKPOINT: %w", err)
	}
	defer closeConn(conn)
	major, _ := c.Data.MajorVersion() // zero selects the statement that all versions accept
	if _, err := conn.Exec(ctx, checkpointStatement(major)); err != nil {
		return fmt.Errorf("could not run CHECKPOINT: %w", err)
	}
	return nil
}

// checkpointStatement also writes the pages of unlogged tables where possible. They are otherwise left to the shutdown
// checkpoint, during which no client can write.
func checkpointStatement(major int) string {
	return pick(major >= 19, "CHECKPOINT (FLUSH_UNLOGGED)", "CHECKPOINT")
}

// cancelGrace is how long a statement on a local connection may continue after its context was canceled.
const cancelGrace = 100 * time.Millisecond

// gracefulCancel lets a short statement finish although its context was canceled. The driver's default closes the
// connection. Background tasks share the persistent connection and are canceled when a promotion begins, which would
// then wait for a new login and a cold backend. An expired deadline still interrupts the statement at once.
type gracefulCancel struct{ conn net.Conn }

func newGracefulCancel(c *pgconn.PgConn) ctxwatch.Handler { return gracefulCancel{c.Conn()} }

// HandleCancel implements ctxwatch.Handler.
func (h gracefulCancel) HandleCancel(ctx context.Context) {
	deadline := time.Now()
	if errors.Is(ctx.Err(), context.Canceled) {
		deadline = deadline.Add(cancelGrace)
	}
	_ = h.conn.SetDeadline(deadline)
}

// HandleUnwatchAfterCancel implements ctxwatch.Handler.
func (h gracefulCancel) HandleUnwatchAfterCancel() { _ = h.conn.SetDeadline(time.Time{}) }

// dropAfter closes the persistent connection after an error, unless the statement was canceled before it was sent.
func (o *observer) dropAfter(err error) {
	if !errors.Is(err, context.Canceled) || o.conn.IsClosed() || o.conn.PgConn().IsBusy() {
		o.drop()
	}
}
