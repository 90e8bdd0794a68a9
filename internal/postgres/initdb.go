package postgres

import (
	"context"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"
	"golang.org/x/text/secure/precis"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/pgoptions"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// initTime bounds initdb, which takes seconds: the other members wait for it.
const initTime = 10 * election.Minute

// CheckInit has initdb look at its options and at the locale of this service, before anything rests on them: databases keep
// their locale for life, so another one is not taken in its place.
func (s *Server) CheckInit(ctx context.Context, options []Option) error {
	major, err := s.programMajor(ctx, "initdb")
	if err != nil {
		return err
	}
	opt := s.opt
	opt.DataDir = "/" // which it looks at last, and refuses for not being empty
	args, err := initArgs(options, opt, major)
	if err != nil {
		return err
	}
	_, err = s.runner.Run(ctx, proc.Cmd{Name: "initdb", Path: s.bin("initdb"), Args: append(args, "--auth-local=trust", "--auth-host=trust")})
	h, failed := errors.AsType[*proc.ExitError](err)
	switch {
	case failed && h.Kind == proc.FailureNotEmpty:
		return nil
	case failed && h.Kind == proc.FailureLocale:
		_, said, _ := strings.Cut(proc.LastLines(h.Output, 1), "error: ")
		return fmt.Errorf("initdb: %s (this service has LC_ALL=%q, LANG=%q): %s", said, os.Getenv("LC_ALL"), os.Getenv("LANG"), h.Hint)
	case err == nil:
		return errors.New("initdb: takes / for an empty directory")
	}
	return err
}

// localeOf is what initdb says of the locale that it takes.
func localeOf(output string) string {
	_, said, _ := strings.Cut(output, "initialized with ")
	said, _, _ = strings.Cut(said, "The default text")
	return strings.Join(strings.Fields(strings.TrimPrefix(said, "this locale configuration:")), " ")
}

// InitDB makes a new cluster in the missing or empty data directory, with data checksums unless
// the options (row C-042) speak of them, and the superuser of Options with its password. Until FinishInit
// the directory reads as DataPartial: roles and publication belong to its making. progress is told the bytes made so far.
func (s *Server) InitDB(ctx context.Context, options []Option, progress Progress) error {
	major, err := s.programMajor(ctx, "initdb")
	if err != nil {
		return err
	}
	args, err := initArgs(options, s.Options(), major)
	if err != nil {
		return err
	}
	if err := s.Data.PrepareEmpty(); err != nil {
		return fmt.Errorf("initdb: %w", err)
	}
	if err := s.Data.Begin(datadir.Marker{Operation: "initdb"}); err != nil {
		return fmt.Errorf("initdb: %w", err)
	}
	if pw := s.now.Load().Superuser.Password; pw != "" {
		path := filepath.Join(s.opt.StateDir, "initdb.pw")
		if err := s.Data.WriteFile(path, []byte(pw+"\n"), 0o600); err != nil {
			return fmt.Errorf("initdb: %w", err)
		}
		defer func() { _ = os.Remove(path) }()
		args = append(args, "--pwfile="+path)
	}
	stop := watchSize(s.opt.DataDir, progress)
	ictx, cancel := context.WithTimeout(ctx, initTime)
	output, err := s.runner.Run(ictx, proc.Cmd{Name: "initdb", Path: s.bin("initdb"), Args: args})
	if ictx.Err() != nil && ctx.Err() == nil {
		err = fmt.Errorf("initdb has not ended within %s", initTime) // another member may make the cluster
	}
	cancel()
	stop()
	if err != nil {
		if st, derr := s.Data.State(); derr == nil && (st == datadir.Empty || st == datadir.Missing) {
			err = errors.Join(err, s.Data.Finish()) // it has cleared up; what somebody puts there now is no leftover
		}
		return err
	}
	s.log.Info("the new databases have the locale of this service, unless bootstrap.initdb names one", zap.String("locale", localeOf(output)))
	if err := s.Data.SyncAll(); err != nil {
		return fmt.Errorf("initdb: %w", err)
	}
	return s.markMade()
}

// markMade declares a directory unfinished whose cluster is made and not published yet.
func (s *Server) markMade() error {
	c, err := s.Data.Control()
	if err != nil {
		return fmt.Errorf("new cluster: %w", err)
	}
	return s.Data.Begin(datadir.Marker{Operation: "initdb", SystemID: c.SystemID})
}

// initArgs checks the options and adds ours (row C-042).
func initArgs(options []Option, opt Options, major int) ([]string, error) {
	args := []string{"--pgdata=" + opt.DataDir, "--username=" + opt.Superuser.Username, "--no-sync"}
	out := pgoptions.InitDB().Judge(options, major)
	for _, r := range out.Refused { // a cluster made without them would be another for good
		return nil, fmt.Errorf("initdb: option %s: %s", r.Name, r.Why)
	}
	for _, op := range out.Pass {
		args = append(args, op.String())
	}
	if !pgoptions.Has(out.Pass, "data-checksums") && !pgoptions.Has(out.Pass, "no-data-checksums") {
		args = append(args, "--data-checksums")
	}
	auth := slices.ContainsFunc(out.Pass, func(op Option) bool { return strings.HasPrefix(op.Name, "auth") })
	if !auth && opt.Superuser.Password != "" {
		// initdb itself would trust everybody on this machine, and only warns of it.
		args = append(args, "--auth=scram-sha-256")
	}
	if strings.ContainsAny(opt.Superuser.Password, "\r\n\x00") {
		return nil, errors.New("initdb: the superuser's password holds a line break or a zero byte")
	}
	return args, nil
}

// watchSize reports now and then how large a directory is, until stop is called.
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

// AppendHBA adds lines to the pg_hba.conf that initdb made (row C-044).
func (s *Server) AppendHBA(lines []string) error {
	path := filepath.Join(s.opt.ConfigDir, "pg_hba.conf")
	made, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) { // config_dir is another one
		made, err = os.ReadFile(s.Data.Path("pg_hba.conf"))
	}
	if err != nil {
		return fmt.Errorf("pg_hba.conf: %w", err)
	}
	text, err := conf.RenderLines([]string{"From bootstrap.pg_hba."}, lines)
	if err != nil {
		return fmt.Errorf("bootstrap.pg_hba: %w", err)
	}
	if _, err := s.Data.WriteIfChanged(path, append(made, "\n"+text...), s.Data.FileMode()); err != nil {
		return fmt.Errorf("pg_hba.conf: %w", err)
	}
	return nil
}

// PostBootstrap makes what a new cluster needs, over a local connection to the new primary
// (row H-018): the superuser's password, the replication and rewind roles, the operator's
// command (post_bootstrap, row C-043), if there is one. It may be repeated.
//
// Passwords are sent as SCRAM verifiers, so that no log of the server can hold them.
func (s *Server) PostBootstrap(ctx context.Context, command string) error {
	conn, err := s.adminConnect(ctx, s.opt.Database)
	if err != nil {
		return fmt.Errorf("post bootstrap: %w", err)
	}
	defer closeConn(conn)
	err = makeRole(ctx, conn, s.now.Load().Superuser, "SUPERUSER LOGIN")
	if err == nil && command != "" {
		err = s.runPostBootstrap(ctx, command)
	}
	if r := s.now.Load().Replication; err == nil && r.Username != "" && r.Username != s.now.Load().Superuser.Username {
		err = makeRole(ctx, conn, r, "REPLICATION LOGIN")
	}
	if r := s.now.Load().Rewind; err == nil && r.Username != s.now.Load().Superuser.Username {
		err = makeRewindRole(ctx, conn, r)
	}
	if err != nil {
		return fmt.Errorf("post bootstrap: %w", err)
	}
	return nil
}

// makeRole creates or alters a role, with its password if one is configured.
func makeRole(ctx context.Context, conn *pgx.Conn, cred Credentials, attributes string) error {
	sql := pgx.Identifier{cred.Username}.Sanitize() + " WITH " + attributes
	var err error
	if cred.Password != "" {
		var verifier string
		verifier, err = scramVerifier(cred.Password)
		sql += " PASSWORD '" + verifier + "'" // base64, digits, "$" and ":" only
	}
	exists := false
	if err == nil {
		err = conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = $1)", cred.Username).Scan(&exists)
	}
	if err == nil {
		_, err = conn.Exec(ctx, pick(exists, "ALTER ROLE ", "CREATE ROLE ")+sql)
	}
	if err != nil {
		return fmt.Errorf("role %s: %w", cred.Username, err)
	}
	return nil
}

func makeRewindRole(ctx context.Context, conn *pgx.Conn, cred Credentials) error {
	if err := makeRole(ctx, conn, cred, "LOGIN"); err != nil {
		return err
	}
	name := pgx.Identifier{cred.Username}.Sanitize()
	for _, f := range rewindFunctions() {
		if _, err := conn.Exec(ctx, "GRANT EXECUTE ON FUNCTION pg_catalog."+f+" TO "+name); err != nil {
			return fmt.Errorf("role %s: grant on %s: %w", cred.Username, f, err)
		}
	}
	return nil
}

// runPostBootstrap runs the operator's command, which gets a connection string as its last argument.
func (s *Server) runPostBootstrap(ctx context.Context, command string) error {
	words, err := proc.SplitCommand(command)
	if err != nil {
		return fmt.Errorf("command: %w", err)
	}
	addrs, err := s.localAddresses()
	if err != nil {
		return err
	}
	src := Source{Host: addrs[0].Host, Port: addrs[0].Port}
	dsn, err := conf.RenderConnInfo(map[string]string{
		"host": src.Host, "port": src.Port, "user": s.now.Load().Superuser.Username, "dbname": s.opt.Database,
	})
	if err != nil {
		return err
	}
	env, cleanup, err := s.helperPassFile(src, s.now.Load().Superuser)
	if err != nil {
		return err
	}
	defer cleanup()
	settings := sessionSettings(s.major(), connectionSettings(), transactionSettings())
	settings["synchronous_commit"] = "local"
	// Those that connect without the connection string find the server, too, which is nowhere else yet.
	env = append(env, "PGOPTIONS="+sessionOptions(settings), "PGHOST="+src.Host, "PGPORT="+src.Port, "PGUSER="+s.now.Load().Superuser.Username)
	return s.runner.RunScript(ctx, proc.Cmd{Name: "post_bootstrap", Path: words[0], Args: append(words[1:], dsn), Env: env})
}

// scramVerifier makes what PostgreSQL stores for a SCRAM-SHA-256 password.
func scramVerifier(password string) (string, error) {
	if strings.IndexByte(password, 0) >= 0 {
		return "", errors.New("a password cannot hold a zero byte")
	}
	// PostgreSQL takes a password that cannot be normalized as it is.
	if normal, err := precis.OpaqueString.String(password); err == nil {
		password = normal
	}
	const rounds = 4096
	salt := make([]byte, 16)
	if _, err := rand.Read(salt); err != nil {
		return "", err
	}
	salted, err := pbkdf2.Key(sha256.New, password, salt, rounds, sha256.Size)
	if err != nil {
		return "", err
	}
	mac := func(word string) []byte {
		h := hmac.New(sha256.New, salted)
		h.Write([]byte(word))
		return h.Sum(nil)
	}
	stored := sha256.Sum256(mac("Client Key"))
	b64 := base64.StdEncoding.EncodeToString
	return fmt.Sprintf("SCRAM-SHA-256$%d:%s$%s:%s", rounds, b64(salt), b64(stored[:]), b64(mac("Server Key"))), nil
}

// LocalStartArgs is StartArgs for a server that only this agent's own user can reach: it listens on
// a Unix socket in the state directory, which nobody else may enter, and trusts whoever comes in
// there. So roles can be made before any of them has a password.
func (s *Server) LocalStartArgs() (bin string, args, env []string, err error) {
	const longest = 107 // bytes, of the path of a socket
	if socket := filepath.Join(s.opt.StateDir, fmt.Sprint(".s.PGSQL.", s.now.Load().Port)); len(socket) > longest {
		return "", nil, nil, fmt.Errorf("the bootstrap needs the socket %s, whose path is longer than %d bytes: set a shorter pgha.state_dir", socket, longest)
	}
	bin, args, env = s.StartArgs()
	hba := filepath.Join(s.opt.StateDir, "bootstrap_hba.conf")
	if err := s.Data.WriteFile(hba, []byte("local all all trust\n"), 0o600); err != nil {
		return "", nil, nil, fmt.Errorf("pg_hba for the bootstrap: %w", err)
	}
	args = append(localOnly(args), "--listen_addresses=", "--unix_socket_directories="+s.opt.StateDir, "--hba_file="+hba)
	return bin, args, env, nil
}

// localOnly leaves out what the caller sets otherwise.
func localOnly(args []string) []string {
	return slices.DeleteFunc(slices.Clone(args), func(a string) bool {
		return strings.HasPrefix(a, "--listen_addresses=") || strings.HasPrefix(a, "--unix_socket_directories=") ||
			strings.HasPrefix(a, "--hba_file=")
	})
}

// FinishInit declares a bootstrapped directory finished.
func (s *Server) FinishInit() error { return s.Data.Finish() }
