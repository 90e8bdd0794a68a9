package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/scaled"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// initTimeout is how long initdb may be idle. It is limited because the other members are waiting for it.
const initTimeout = 5 * scaled.Minute

// Bootstrap creates the data directory and the roles of a new cluster, with initdb or a custom method.
type Bootstrap struct {
	*instance
	conns  *connector
	cloner *Cloner
	config *ConfigFiles

	// recovery holds extra arguments for the first start of a restored cluster.
	recovery []string
}

// CheckInit has initdb validate its options and the agent's locale before the bootstrap begins. There is no fallback
// locale, because the locale of a database cannot be changed later. wantMajor is the required major version of initdb,
// or zero for any.
func (b *Bootstrap) CheckInit(ctx context.Context, options []Option, wantMajor int) error {
	major, err := b.programMajor(ctx, "initdb")
	if err != nil {
		return err
	}
	if wantMajor != 0 && wantMajor != major {
		return fmt.Errorf("pgha.postgres_version is %[1]d, but %[2]s is version %[3]d: declare %[3]d, point "+
			"postgresql.bin_dir at version %[1]d, or use an image built with PG_MAJOR=%[1]d", wantMajor,
			b.bin("initdb"), major)
	}
	opt := b.opt
	opt.DataDir = "/" // initdb checks the directory last, and fails because it is not empty
	args, err := initArgs(options, opt, major)
	if err != nil {
		return err
	}
	_, err = b.runner.Run(ctx, proc.Cmd{
		Name: "initdb", Path: b.bin("initdb"), Args: append(args, "--auth-local=trust", "--auth-host=trust"),
	})
	h, failed := errors.AsType[*proc.ExitError](err)
	switch {
	case failed && h.Kind == proc.FailureNotEmpty:
		return nil
	case failed && h.Kind == proc.FailureLocale:
		_, logged, _ := strings.Cut(proc.LastLines(h.Output, 1), "error: ")
		return fmt.Errorf("initdb failed: %s (the agent runs with LC_ALL=%q, LANG=%q): %s", logged, os.Getenv("LC_ALL"),
			os.Getenv("LANG"), h.Hint)
	case err == nil:
		return errors.New("initdb unexpectedly accepted / as an empty data directory")
	}
	return err
}

// localeOf extracts the chosen locale from the output of initdb.
func localeOf(output string) string {
	_, logged, _ := strings.Cut(output, "initialized with ")
	logged, _, _ = strings.Cut(logged, "The default text")
	return strings.Join(strings.Fields(strings.TrimPrefix(logged, "this locale configuration:")), " ")
}

// InitDB creates a cluster in the missing or empty data directory, with the configured superuser and password. Data
// checksums are enabled unless the options (row C-042) specify otherwise. The directory is datadir.Partial until
// FinishInit, because creating the roles and publishing the cluster are part of the bootstrap. progress receives the
// number of bytes written so far.
func (b *Bootstrap) InitDB(ctx context.Context, options []Option, progress Progress) error {
	major, err := b.programMajor(ctx, "initdb")
	if err != nil {
		return err
	}
	args, err := initArgs(options, b.Options(), major)
	if err != nil {
		return err
	}
	if err := b.Data.PrepareEmpty(); err != nil {
		return fmt.Errorf("could not initialize the data directory: %w", err)
	}
	if err := b.cloner.preserveOrphans(ctx, Source{}, b.cloner.targets(nil, options)); err != nil {
		return fmt.Errorf("could not initialize the data directory: %w", err)
	}
	if err := b.Data.Begin(datadir.Marker{Operation: datadir.OpInit}); err != nil {
		return fmt.Errorf("could not initialize the data directory: %w", err)
	}
	if pw := b.now.Load().Superuser.Password; pw != "" {
		path := filepath.Join(b.opt.StateDir, "initdb.pw")
		if err := b.Data.WriteFile(path, []byte(pw+"\n"), 0o600); err != nil {
			return fmt.Errorf("could not initialize the data directory: %w", err)
		}
		defer func() { _ = os.Remove(path) }()
		args = append(args, "--pwfile="+path)
	}
	stop := watchSize(b.opt.DataDir, progress)
	output, err := b.runner.Run(ctx, proc.Cmd{
		Name:        "initdb",
		Path:        b.bin("initdb"),
		Args:        args,
		IdleTimeout: initTimeout,
	})
	if failed, ok := errors.AsType[*proc.ExitError](err); ok && failed.Stalled {
		err = fmt.Errorf("initdb timed out after %s without progress", initTimeout) // let another member bootstrap
	}
	stop()
	if err != nil {
		if st, derr := b.Data.State(); derr == nil && (st == datadir.Empty || st == datadir.Missing) {
			// initdb has cleaned up, so files that appear later are not leftovers
			err = errors.Join(err, b.Data.Finish())
		}
		return err
	}
	b.log.Info("initialized the data directory; the locale comes from bootstrap.initdb or the agent's environment",
		zap.String("locale", localeOf(output)))
	if err := b.Data.SyncAll(); err != nil {
		return fmt.Errorf("could not initialize the data directory: %w", err)
	}
	return b.cloner.markUnpublished()
}

// initArgs validates the user's options and adds pgha's (row C-042).
func initArgs(options []Option, opt Options, major int) ([]string, error) {
	args := []string{"--pgdata=" + opt.DataDir, "--username=" + opt.Superuser.Username, "--no-sync"}
	out := pgoptions.InitDB().Filter(options, major)
	for _, r := range out.Refused { // ignoring an option would permanently change the cluster
		return nil, fmt.Errorf("invalid initdb option %s: %s", r.Name, r.Why)
	}
	for _, op := range out.Pass {
		args = append(args, op.String())
	}
	if !pgoptions.Has(out.Pass, "data-checksums") && !pgoptions.Has(out.Pass, "no-data-checksums") {
		args = append(args, "--data-checksums")
	}
	auth := slices.ContainsFunc(out.Pass, func(op Option) bool { return strings.HasPrefix(op.Name, "auth") })
	if !auth && opt.Superuser.Password != "" {
		// By default initdb trusts all local users and only prints a warning.
		args = append(args, "--auth=scram-sha-256")
	}
	if strings.ContainsAny(opt.Superuser.Password, "\r\n\x00") {
		return nil, errors.New("the superuser password must not contain a line break or a zero byte")
	}
	return args, nil
}

// watchSize periodically reports the size of a directory until stop is called.
func watchSize(dir string, progress Progress) (stop func()) {
	if progress == nil {
		return func() {}
	}
	quit, gone := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(gone)
		tick := time.NewTicker(500 * time.Millisecond)
		defer tick.Stop()
		for {
			progress(datadir.TreeSize(context.Background(), dir), 0)
			select {
			case <-tick.C:
			case <-quit:
				return
			}
		}
	}()
	return func() { close(quit); <-gone }
}

// AppendHBA appends lines to the pg_hba.conf that initdb created (row C-044).
func (b *Bootstrap) AppendHBA(lines []string) error {
	f := b.RuleFile(false, lines, nil)
	f.Lines = f.Prefix(len(lines))
	if rejection := b.config.JudgeRules(context.Background(), f); rejection != nil {
		return fmt.Errorf("invalid bootstrap.pg_hba: %w", rejection)
	}
	path := filepath.Join(b.opt.ConfigDir, "pg_hba.conf")
	made, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) { // config_dir differs from the data directory
		made, err = os.ReadFile(b.Data.Path("pg_hba.conf"))
	}
	if err != nil {
		return fmt.Errorf("could not update pg_hba.conf: %w", err)
	}
	text, err := conf.RenderLines([]string{"From bootstrap.pg_hba."}, lines)
	if err != nil {
		return fmt.Errorf("invalid bootstrap.pg_hba: %w", err)
	}
	if _, err := b.Data.WriteIfChanged(path, append(made, "\n"+text...), b.Data.FileMode()); err != nil {
		return fmt.Errorf("could not update pg_hba.conf: %w", err)
	}
	return nil
}

// Execute runs statements on a new cluster over a local connection, each in its own transaction. Like all of the
// agent's statements, they are not logged.
func (b *Bootstrap) Execute(ctx context.Context, statements []string) error {
	conn, err := b.conns.adminConnect(ctx, b.opt.Database)
	if err != nil {
		return err
	}
	defer closeConn(conn)
	for _, sql := range statements {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return err
		}
	}
	return nil
}

// PostBootstrap sets up a new cluster over a local connection (row H-018). It sets the superuser's password, runs the
// post_bootstrap command if there is one (row C-043), and creates the replication and rewind roles. It may be repeated.
//
// Passwords are sent as SCRAM verifiers, so they cannot appear in the server log.
func (b *Bootstrap) PostBootstrap(ctx context.Context, command string) error {
	conn, err := b.conns.adminConnect(ctx, b.opt.Database)
	if err != nil {
		return fmt.Errorf("could not complete post-bootstrap setup: %w", err)
	}
	defer closeConn(conn)
	err = makeRole(ctx, conn, b.now.Load().Superuser, "SUPERUSER LOGIN")
	if err == nil && command != "" {
		err = b.runPostBootstrap(ctx, command)
	}
	if r := b.now.Load().Replication; err == nil && r.Username != "" && r.Username != b.now.Load().Superuser.Username {
		err = makeRole(ctx, conn, r, "REPLICATION LOGIN")
	}
	if r := b.now.Load().Rewind; err == nil && r.Username != b.now.Load().Superuser.Username {
		err = makeRewindRole(ctx, conn, r)
	}
	if err != nil {
		return fmt.Errorf("could not complete post-bootstrap setup: %w", err)
	}
	return nil
}

// makeRole creates or alters a role, with its password if one is configured, and lets it connect to the database.
func makeRole(ctx context.Context, conn *pgx.Conn, cred Credentials, attributes string) error {
	sql := pgx.Identifier{cred.Username}.Sanitize() + " WITH " + attributes
	var err error
	if cred.Password != "" {
		var clause string
		clause, err = PasswordClause(cred.Password)
		sql += " " + clause
	}
	exists := false
	if err == nil {
		err = conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = $1)",
			cred.Username).Scan(&exists)
	}
	if err == nil {
		_, err = conn.Exec(ctx, pick(exists, "ALTER ROLE ", "CREATE ROLE ")+sql)
	}
	var grant string // post_bootstrap may have revoked the privilege from PUBLIC
	if err == nil {
		err = conn.QueryRow(ctx, `SELECT CASE WHEN has_database_privilege($1::name, current_database(), 'CONNECT') THEN ''
			ELSE format('GRANT CONNECT ON DATABASE %I TO %I', current_database(), $1) END`, cred.Username).Scan(&grant)
	}
	if err == nil && grant != "" {
		_, err = conn.Exec(ctx, grant)
	}
	if err != nil {
		return fmt.Errorf("could not create or alter role %s: %w", cred.Username, err)
	}
	return nil
}

func makeRewindRole(ctx context.Context, conn *pgx.Conn, cred Credentials) error {
	if err := makeRole(ctx, conn, cred, "LOGIN"); err != nil {
		return err
	}
	name := pgx.Identifier{cred.Username}.Sanitize()
	for _, f := range RewindFunctions() {
		if _, err := conn.Exec(ctx, "GRANT EXECUTE ON FUNCTION pg_catalog."+f+" TO "+name); err != nil {
			return fmt.Errorf("could not grant role %s access to %s: %w", cred.Username, f, err)
		}
	}
	return nil
}

// runPostBootstrap runs the operator's command with a connection string as its last argument.
func (b *Bootstrap) runPostBootstrap(ctx context.Context, command string) error {
	words, err := proc.SplitCommand(command)
	if err != nil {
		return fmt.Errorf("invalid post_bootstrap command: %w", err)
	}
	addrs, err := b.conns.localAddresses()
	if err != nil {
		return err
	}
	src := Source{Host: addrs[0].Host, Port: addrs[0].Port}
	dsn, err := conf.RenderConnInfo(map[string]string{
		"host": src.Host, "port": src.Port, "user": b.now.Load().Superuser.Username, "dbname": b.opt.Database,
	})
	if err != nil {
		return err
	}
	env, cleanup, err := b.conns.helperPassFile(src, b.now.Load().Superuser)
	if err != nil {
		return err
	}
	defer cleanup()
	settings := sessionSettings(b.major(), connectionSettings, transactionSettings)
	settings["synchronous_commit"] = "local"
	// Also set PG* variables for commands that ignore the connection string, since the server listens only on this
	// socket.
	env = append(env, "PGOPTIONS="+sessionOptions(settings), "PGHOST="+src.Host, "PGPORT="+src.Port,
		"PGUSER="+b.now.Load().Superuser.Username)
	return b.runner.RunScript(ctx, proc.Cmd{
		Name: "post_bootstrap",
		Path: words[0],
		Args: append(words[1:], dsn),
		Env:  env,
	})
}

// LocalStartArgs is like StartArgs, but for a server that only the agent's user can reach. The server listens on a Unix
// socket in the private state directory and uses trust authentication, so that roles can be created before any password
// exists.
func (b *Bootstrap) LocalStartArgs() (bin string, args, env []string, err error) {
	const longest = 107 // maximum length of a socket path in bytes
	if socket := filepath.Join(b.opt.StateDir, fmt.Sprint(".s.PGSQL.", b.now.Load().Port)); len(socket) > longest {
		return "", nil, nil, fmt.Errorf(
			"the bootstrap socket path %s is longer than %d bytes: set a shorter pgha.state_dir",
			socket, longest,
		)
	}
	bin, args, env = b.config.StartArgs()
	hba := filepath.Join(b.opt.StateDir, "bootstrap_hba.conf")
	if err := b.Data.WriteFile(hba, []byte("local all all trust\n"), 0o600); err != nil {
		return "", nil, nil, fmt.Errorf("could not write pg_hba.conf for the bootstrap: %w", err)
	}
	args = append(localOnly(args), "--listen_addresses=", "--unix_socket_directories="+b.opt.StateDir,
		"--hba_file="+hba)
	return bin, args, env, nil
}

// localOnly removes the arguments that LocalStartArgs overrides.
func localOnly(args []string) []string {
	return slices.DeleteFunc(slices.Clone(args), func(a string) bool {
		return strings.HasPrefix(a, "--listen_addresses=") || strings.HasPrefix(a, "--unix_socket_directories=") ||
			strings.HasPrefix(a, "--hba_file=")
	})
}

// FinishInit marks the bootstrap as complete.
func (b *Bootstrap) FinishInit() error { return b.Data.Finish() }

// InitWithMethod bootstraps a cluster with a user-defined command (row H-017). Call TakeRecovery for the arguments of
// the first start. As with InitDB, the directory remains marked as unfinished.
func (b *Bootstrap) InitWithMethod(ctx context.Context, m Method, r Recovery) error {
	b.recovery = nil
	var made wal.ControlData
	started := time.Now()
	mark := datadir.Marker{Operation: datadir.OpInit}
	err := b.cloner.runMethod(ctx, Source{}, m, nil, mark, func(c wal.ControlData) error { made = c; return nil })
	if err != nil {
		return fmt.Errorf("could not bootstrap with method %s: %w", m.Name, err)
	}
	settings := lowerKeys(r.Settings)
	if r.KeepExisting { // the command's settings override the configuration, as in Patroni
		left := b.existingRecovery()
		if settings["recovery_target_timeline"] != "" && left["recovery_target_timeline"] == latest {
			delete(left, "recovery_target_timeline") // usually just the default from existingRecovery
		}
		// PostgreSQL allows only one target
		if slices.ContainsFunc(recoveryTargets, func(name string) bool { return left[name] != "" }) {
			maps.DeleteFunc(settings, func(name, _ string) bool { return slices.Contains(recoveryTargets, name) })
		}
		maps.Copy(settings, left)
	}
	err = b.removeRoleFiles()
	if len(settings) > 0 {
		b.recovery = recoveryArgs(settings)
	}
	// The upper half of a system identifier is its creation time, so an older one was not created by the command.
	if err == nil && int64(made.SystemID>>32) < started.Unix() && b.Data.Origin() == "" {
		err = b.Data.SetOrigin(datadir.UnknownOrigin)
	}
	if err == nil {
		err = fsutil.Sequence(b.Data.AlignModes, b.Data.RestoreLocalFiles, b.Data.SyncAll)
	}
	if err != nil {
		return fmt.Errorf("could not bootstrap with method %s: %w", m.Name, err)
	}
	mark.SystemID = made.SystemID
	mark.Redundant = true
	mark.Custom = true
	return b.Data.Begin(mark)
}

// existingRecovery returns the recovery settings that the command wrote, or nil if it did not request recovery.
func (b *Bootstrap) existingRecovery() map[string]string {
	if _, err := os.Stat(b.Data.Path("recovery.signal")); err != nil && !b.config.HasStandbySignal() {
		return nil
	}
	out := map[string]string{"recovery_target_timeline": latest}
	for _, name := range []string{b.opt.ConfigBaseName + ".conf", autoConf} {
		text, err := os.ReadFile(b.Data.Path(name))
		if err != nil {
			continue // the file is optional
		}
		for line := range strings.SplitSeq(string(text), "\n") {
			if set := conf.ParseLine(line); isRecoverySetting(strings.ToLower(set.Name)) {
				out[strings.ToLower(set.Name)] = set.Value
			}
		}
	}
	return out
}

// TakeRecovery returns, once, the extra arguments for the first start of a restored cluster. They are empty if no
// recovery is needed.
func (b *Bootstrap) TakeRecovery() (args []string) {
	args, b.recovery = b.recovery, nil
	return args
}
