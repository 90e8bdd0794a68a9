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

	"github.com/pgha/pgha/internal/postgres/conf"
)

const (
	localConnectTimeout  = 1 * time.Second
	remoteConnectTimeout = 3 * time.Second
	applicationName      = "pgha"
)

// address is one way to reach a server.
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

// localAddresses lists how the local server may be reached, the Unix socket first. The running
// postmaster's own file is believed before the configuration.
func (s *Server) localAddresses() ([]address, error) {
	pm, err := s.Data.ReadPIDFile()
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w: no postmaster.pid", ErrNotRunning)
	}
	if err != nil {
		return nil, err
	}
	port := cmp.Or(pm.Port, fmt.Sprint(s.now.Load().Port))
	var out []address
	if strings.HasPrefix(pm.SocketDir, "/") {
		out = append(out, address{pm.SocketDir, port})
	}
	if pm.Host != "" {
		out = append(out, address{localHost(pm.Host), port})
	}
	if len(out) == 0 {
		// The postmaster has not written its addresses yet: it is about to start.
		return nil, fmt.Errorf("%w: it has no address yet", ErrNotRunning)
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

// driverConfig makes the settings of a connection of our own. Every keyword is given, so that
// PG* variables of the agent's environment decide nothing.
func (s *Server) driverConfig(a address, database string, cred Credentials, timeout time.Duration) (*pgx.ConnConfig, error) {
	kv := map[string]string{
		"host": a.Host, "port": a.Port, "user": cred.Username, "password": cred.Password,
		"dbname": database, "sslmode": "prefer",
	}
	// Those that the Go driver understands: it would send others to the server as settings.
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
		// The driver's message may hold the password.
		return nil, errors.New("connection settings: the driver does not take them: check the ssl files")
	}
	if cred.Password != "" { // else the driver has looked into the password file of this user, as PostgreSQL's own programs do
		cfg.Password = cred.Password
	}
	cfg.ConnectTimeout = timeout
	cfg.LookupFunc = lookUp
	cfg.RuntimeParams = sessionSettings(s.major(), connectionSettings(), transactionSettings())
	cfg.RuntimeParams["application_name"] = applicationName
	// A database of another encoding answers in its own unless asked; the driver takes UTF-8 only.
	cfg.RuntimeParams["client_encoding"] = "UTF8"
	return cfg, nil
}

// lookUp finds the addresses of a name, for as long as somebody waits for them: the driver's own way goes on until the name servers
// have had their time, and a job that is called off would not end before.
func lookUp(ctx context.Context, host string) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, remoteConnectTimeout)
	defer cancel()
	found, err := net.DefaultResolver.LookupIPAddr(ctx, host)
	addrs := make([]string, len(found))
	for i, a := range found {
		addrs[i] = a.String()
	}
	return addrs, err
}

// connectLocal opens a connection to the local server as the superuser and makes sure that it
// is the server of this data directory. first is tried before the other addresses.
func (s *Server) connectLocal(ctx context.Context, database string, settings map[string]string, first *address) (*pgx.Conn, address, error) {
	addrs, err := s.localAddresses()
	if err != nil {
		return nil, address{}, err
	}
	if first != nil {
		addrs = append([]address{*first}, slices.DeleteFunc(addrs, func(a address) bool { return a == *first })...)
	}
	var errs []error
	for _, a := range addrs {
		cfg, err := s.driverConfig(a, database, s.now.Load().Superuser, localConnectTimeout)
		if err != nil {
			return nil, address{}, err
		}
		maps.Copy(cfg.RuntimeParams, sessionSettings(s.major(), readingSettings(), superuserSettings()))
		maps.Copy(cfg.RuntimeParams, settings)
		conn, err := openSession(ctx, cfg)
		if err == nil {
			if err = s.verifyOwn(ctx, conn); err == nil {
				return conn, a, nil
			}
			closeConn(conn)
		}
		errs = append(errs, err)
		if ctx.Err() != nil {
			break
		}
	}
	return nil, address{}, connectError(errors.Join(errs...))
}

// connectError marks the errors that mean "down or not ready" so that callers need not know the driver.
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
	codeWrongState        = "55000" // of a database: it takes no connections
	codeNoPrivilege       = "42501"
	codeInvalidValue      = "22023"
	codeProtocol          = "08P01"
	codeWrongPassword     = "28P01"
	codeUndefinedFile     = "58P01"
)

// sqlState is the code of an error that a server has answered; empty: it is none of a server.
func sqlState(err error) string {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pg.Code
	}
	return ""
}

// verifyOwn compares the data directory of the server that answered with ours.
func (s *Server) verifyOwn(ctx context.Context, conn *pgx.Conn) error {
	var dir string
	if err := conn.QueryRow(ctx, "SELECT pg_catalog.current_setting('data_directory')", pgx.QueryExecModeSimpleProtocol).Scan(&dir); err != nil {
		return fmt.Errorf("which server answers: %w", err)
	}
	if !sameFile(dir, s.opt.DataDir) {
		return fmt.Errorf("%w: it serves %s, not %s", ErrOtherServer, dir, s.opt.DataDir)
	}
	return nil
}

// closeConn ends a connection without waiting long for a server that hangs.
func closeConn(conn *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
	defer cancel()
	_ = conn.Close(ctx)
}

// What server, database and role say of a session is meant for applications. A session of pgha's own is asked for with
// values of its own, which win over all of these and hold from the first moment. The names exist in every version from
// `since` on; an unknown one would keep the session from beginning.

// sessionSetting is one of them.
type sessionSetting struct {
	name, value string
	since       int // major version; 0: every one that pgha runs
}

// connectionSettings are those that could end or delay any session, a walsender's too. Any role may set these and the next two.
func connectionSettings() []sessionSetting {
	return []sessionSetting{
		{"idle_session_timeout", "0", 0},
		{"tcp_user_timeout", "0", 0},
		{"post_auth_delay", "0", 0},
	}
}

// transactionSettings are those that could end, refuse or hold up a statement. What a commit waits for is not among them: Observe
// reports what the server says of that, and whoever writes asks for it.
func transactionSettings() []sessionSetting {
	return []sessionSetting{
		{"statement_timeout", "0", 0},
		{"lock_timeout", "0", 0},
		{"idle_in_transaction_session_timeout", "0", 0},
		{"transaction_timeout", "0", 17},
		{"default_transaction_isolation", "read committed", 0}, // a standby has no serializable one
		{"default_transaction_read_only", "off", 0},
		{"default_transaction_deferrable", "off", 0},
	}
}

// readingSettings are those that change what a statement means, how its answer reads, or how it is carried out.
func readingSettings() []sessionSetting {
	return []sessionSetting{
		{"search_path", "pg_catalog", 0},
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
}

// superuserSettings are those that only a superuser may set.
func superuserSettings() []sessionSetting {
	return []sessionSetting{
		// Statements, durations, plans, audits: what a session writes to the server's log is all below this.
		{"log_min_messages", "fatal", 0},
		{"lc_messages", "C", 0},
		{"session_preload_libraries", "", 0}, // one that is missing would end every session
		{"event_triggers", "off", 17},        // as would one on login
		// Else the agent's questions are the most frequent statements of an idle server. Without the extension it means nothing.
		{"pg_stat_statements.track", "none", 0},
	}
}

// sessionSettings are those of the given tables that a version has; 0: not known, so those that all versions have.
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

// sessionOptions renders settings as libpq's options, for programs that open sessions for pgha.
func sessionOptions(settings map[string]string) string {
	escape := strings.NewReplacer(`\`, `\\`, " ", `\ `)
	var out []string
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		out = append(out, "-c "+name+"="+escape.Replace(settings[name]))
	}
	return strings.Join(out, " ")
}

// major is the version of the own data; 0: there is none.
func (s *Server) major() int {
	v, _ := s.Data.MajorVersion()
	return v
}

// openSession connects to the database of cfg, or to another one where somebody dropped or closed that.
func openSession(ctx context.Context, cfg *pgx.ConnConfig) (*pgx.Conn, error) {
	conn, err := beginSession(ctx, cfg)
	if !databaseGone(err) {
		return conn, err
	}
	other := cfg.Copy()
	if other.Database = anotherDatabase(ctx, cfg); other.Database == "" {
		return nil, err
	}
	return beginSession(ctx, other)
}

// databaseGone says that a login failed for its database alone.
func databaseGone(err error) bool {
	return slices.Contains([]string{codeUndefinedDatabase, codeWrongState}, sqlState(err))
}

// anotherDatabase finds one to stay in; empty: there is none. It is no template: while somebody is connected to a template, nobody
// can make a database from it.
func anotherDatabase(ctx context.Context, cfg *pgx.ConnConfig) string {
	look := cfg.Copy()
	look.Database = "template1"
	conn, err := beginSession(ctx, look)
	if err != nil {
		return ""
	}
	defer closeConn(conn)
	var name string
	err = conn.QueryRow(ctx, "SELECT datname FROM pg_catalog.pg_database WHERE datallowconn AND NOT datistemplate ORDER BY oid LIMIT 1",
		pgx.QueryExecModeSimpleProtocol).Scan(&name)
	if err != nil {
		return ""
	}
	return name
}

// beginSession connects, with the settings of cfg from the first moment. A role that may not set one of them, or a pooler
// that passes none on, refuses: then the session begins without, and takes over what it may.
func beginSession(ctx context.Context, cfg *pgx.ConnConfig) (*pgx.Conn, error) {
	conn, err := pgx.ConnectConfig(ctx, cfg)
	if err == nil || !settingsRefused(err) {
		return conn, err
	}
	wanted := cfg.RuntimeParams
	cfg.RuntimeParams = plainParams(wanted)
	conn, again := pgx.ConnectConfig(ctx, cfg)
	if again != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(wanted)) {
		_, err := conn.Exec(ctx, "SELECT pg_catalog.set_config($1, $2, false)", pgx.QueryExecModeSimpleProtocol, name, wanted[name])
		if err != nil && ctx.Err() != nil {
			closeConn(conn)
			return nil, err
		}
	}
	return conn, nil
}

// plainParams are what everybody lets pass.
func plainParams(all map[string]string) map[string]string {
	out := maps.Clone(all)
	maps.DeleteFunc(out, func(name, _ string) bool {
		return name != "application_name" && name != "client_encoding" && name != "replication"
	})
	return out
}

// settingsRefused says that a login failed for what it asked for, and not for who asked.
func settingsRefused(err error) bool {
	return slices.Contains([]string{codeNoPrivilege, codeUndefinedObject, codeInvalidValue, codeProtocol}, sqlState(err))
}

// adminConnect opens a local connection for statements of our own that may take long, and must
// never wait for a synchronous standby.
func (s *Server) adminConnect(ctx context.Context, database string) (*pgx.Conn, error) {
	conn, _, err := s.connectLocal(ctx, database, map[string]string{"synchronous_commit": "local"}, nil)
	return conn, err
}

// Checkpoint runs CHECKPOINT on the local server; on a standby it is a restartpoint. Under load
// it may take minutes: ctx bounds it.
func (s *Server) Checkpoint(ctx context.Context) error {
	conn, err := s.adminConnect(ctx, s.opt.Database)
	if err != nil {
		return fmt.Errorf("checkpoint: %w", err)
	}
	defer closeConn(conn)
	if _, err := conn.Exec(ctx, "CHECKPOINT"); err != nil {
		return fmt.Errorf("checkpoint: %w", err)
	}
	return nil
}
