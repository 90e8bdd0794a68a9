package postgres

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/postgres/conf"
)

// errUnsafePath means that another user controls a path.
var errUnsafePath = errors.New("unsafe path")

// writePassFile writes the WAL receiver's password (row H-227).
func (w *configWriter) writePassFile() error {
	if w.spec.Upstream == nil || w.config.now.Load().Replication.Password == "" {
		return nil
	}
	text, err := passText(*w.spec.Upstream, w.config.now.Load().Replication)
	if err != nil {
		return err
	}
	w.config.passLines = text
	return w.config.ensurePassLines()
}

// EnsurePassFile restores pgha's lines in the password file. The file is often in /tmp, where cleanup jobs delete it,
// and a standby cannot reconnect without it.
func (cf *ConfigFiles) EnsurePassFile(context.Context) error {
	cf.files.Lock()
	defer cf.files.Unlock()
	return cf.ensurePassLines()
}

// passFile returns the WAL receiver's password file: the configured one, unless another user has been found to control
// it. The choice then stays until the agent restarts.
func (cf *ConfigFiles) passFile() string {
	if !cf.passFileUnsafe.Load() && cf.opt.PassFile != cf.defaultPassFile() {
		_, err := cf.resolveOwned(cf.opt.PassFile)
		cf.abandonUnsafePassFile(err)
	}
	if cf.passFileUnsafe.Load() {
		return cf.defaultPassFile()
	}
	return cf.opt.PassFile
}

func (cf *ConfigFiles) defaultPassFile() string { return filepath.Join(cf.opt.StateDir, "pgpass") }

func (cf *ConfigFiles) abandonUnsafePassFile(err error) {
	if errors.Is(err, errUnsafePath) && !cf.passFileUnsafe.Swap(true) {
		cf.log.Warn("another user controls postgresql.pgpass; using a password file in the state directory instead",
			zap.String("path", cf.defaultPassFile()), zap.Error(err))
	}
}

func (cf *ConfigFiles) ensurePassLines() error {
	if cf.passLines == "" {
		return nil
	}
	path := cf.passFile()
	if path != cf.defaultPassFile() {
		err := cf.mergeSharedPassFile(path)
		cf.abandonUnsafePassFile(err)
		if !errors.Is(err, errUnsafePath) {
			return err
		}
	}
	if err := cf.Data.EnsureDir(cf.opt.StateDir); err != nil {
		return err
	}
	return cf.mergePassFile(resolveLinks(cf.defaultPassFile()))
}

// mergeSharedPassFile is mergePassFile for a path in which other users may create files, such as one in /tmp.
func (cf *ConfigFiles) mergeSharedPassFile(path string) error {
	target, err := cf.resolveOwned(path)
	if err == nil {
		err = cf.Data.EnsureDir(filepath.Dir(target))
	}
	if err == nil {
		target, err = cf.resolveOwned(path) // another user may have created a missing directory first
	}
	if err != nil {
		return err
	}
	return cf.mergePassFile(target)
}

// mergePassFile replaces pgha's lines in a file. The WAL receiver reads the file on each connection, so no reload is
// needed.
func (cf *ConfigFiles) mergePassFile(path string) error {
	var old []byte
	var mode fs.FileMode
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err == nil {
		defer func() { _ = f.Close() }()
		st, err := f.Stat()
		if err != nil {
			return err
		}
		mode = st.Mode()
		if !mode.IsRegular() || !cf.trustsOwner(st) {
			return fmt.Errorf("%w: %s is not a regular file of this user", errUnsafePath, path)
		}
		if old, err = io.ReadAll(io.LimitReader(f, fsutil.SmallFileMax)); err != nil {
			return err
		}
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	text := conf.MergePassFile(string(old), cf.passLines)
	if text == string(old) && mode == 0o600 {
		return nil
	}
	return cf.Data.WriteFile(path, []byte(text), 0o600)
}

// resolveOwned resolves the symbolic links in a path, whose end need not exist. It returns errUnsafePath if a
// directory, link or file on the way belongs to another user, who could redirect the write.
func (cf *ConfigFiles) resolveOwned(path string) (string, error) {
	const maxLinks = 40 // Linux's limit
	path, err := filepath.Abs(path)
	if err != nil {
		return "", err
	}
	at, names := "/", strings.Split(path, "/")
	for links := 0; len(names) > 0; {
		next := filepath.Join(at, names[0])
		names = names[1:]
		st, err := os.Lstat(next)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return filepath.Join(next, filepath.Join(names...)), nil
		case err != nil:
			return "", err
		case next != "/" && !cf.trustsOwner(st):
			return "", fmt.Errorf("%w: %s belongs to another user", errUnsafePath, next)
		case st.Mode()&fs.ModeSymlink == 0:
			at = next
			continue
		}
		target, err := os.Readlink(next)
		links++
		if err != nil || links > maxLinks {
			return "", fmt.Errorf("could not follow the link %s: %w", next, cmp.Or(err, error(syscall.ELOOP)))
		}
		if filepath.IsAbs(target) {
			at = "/"
		}
		names = slices.Concat(strings.Split(target, "/"), names)
	}
	return at, nil
}

// trustsOwner reports whether a file belongs to root or to the user that runs PostgreSQL.
func (cf *ConfigFiles) trustsOwner(st fs.FileInfo) bool {
	user := uint32(os.Geteuid())
	if cf.runner.Credential != nil {
		user = cf.runner.Credential.Uid
	}
	owner := st.Sys().(*syscall.Stat_t).Uid
	return owner == 0 || owner == user
}

// helperPassFile writes the password and service files for one program run. It returns the environment variables that
// refer to them and a function that removes them.
func (c *connector) helperPassFile(src Source, cred Credentials) (env []string, cleanup func(), err error) {
	files := map[string]string{} // content by environment variable
	if cred.Password != "" {
		if files["PGPASSFILE"], err = passText(src, cred); err != nil {
			return nil, nil, err
		}
	}
	if key := cred.Extra["sslpassword"]; key != "" {
		if strings.ContainsAny(key, "\r\n") {
			return nil, nil, errors.New("sslpassword must not contain a line break")
		}
		files["PGSERVICEFILE"] = "[" + helperService + "]\nsslpassword=" + key + "\n"
	}
	cleanup = func() {
		for variable := range files {
			_ = os.Remove(c.helperFile(variable))
		}
	}
	if len(files) == 0 {
		return nil, cleanup, nil
	}
	if err := c.Data.EnsureDir(c.opt.StateDir); err != nil {
		return nil, nil, err
	}
	for variable, text := range files {
		if err := c.Data.WriteFile(c.helperFile(variable), []byte(text), 0o600); err != nil {
			return nil, nil, err
		}
		env = append(env, variable+"="+c.helperFile(variable))
	}
	return env, cleanup, nil
}

// helperService is the connection service that holds secrets, which must not appear on a command line.
const helperService = "pgha"

func (c *connector) helperFile(variable string) string {
	return filepath.Join(c.opt.StateDir, strings.ToLower(variable)+".helper")
}

// helperConnInfo returns the connection parameters for pg_basebackup and pg_rewind.
func (c *connector) helperConnInfo(src Source, cred Credentials, database string, major int) map[string]string {
	kv := connKeywords(c.credentialsFor(src, cred), major)
	kv["host"] = src.Host
	kv["port"] = src.Port
	kv["user"] = cred.Username
	kv["dbname"] = database
	if kv["sslpassword"] != "" {
		delete(kv, "sslpassword")
		kv["service"] = helperService
	}
	kv["connect_timeout"] = "10"
	kv["krbsrvname"] = c.krbSrvName()
	return kv
}

// passText returns the password file lines for a source. libpq matches a socket directory as localhost.
func passText(src Source, cred Credentials) (string, error) {
	var entries []conf.PassEntry
	for host := range strings.SplitSeq(src.Host, ",") {
		entries = append(entries, conf.PassEntry{
			Host: host, Port: src.Port, Database: "*", User: cred.Username, Password: cred.Password,
		})
		if strings.HasPrefix(host, "/") {
			entries = append(entries, entries[len(entries)-1])
			entries[len(entries)-1].Host = "localhost"
		}
	}
	return conf.RenderPassFile(entries)
}

// primaryConnInfo renders the WAL receiver's connection string (row H-092). Unless userTimeout is true, it requests a
// short wal_sender_timeout, so that a dead standby neither delays the primary's shutdown nor remains a synchronous
// standby.
func (cf *ConfigFiles) primaryConnInfo(src Source, major int, userTimeout bool) (string, error) {
	kv := connKeywords(cf.conns.credentialsFor(src, cf.now.Load().Replication), major)
	kv["user"] = cf.now.Load().Replication.Username
	kv["host"] = src.Host
	kv["port"] = src.Port
	kv["dbname"] = cmp.Or(src.Database, cf.opt.Database)
	if cf.now.Load().Replication.Password != "" {
		kv["passfile"] = cf.passFile()
	}
	kv["application_name"], kv["krbsrvname"] = ApplicationName(cmp.Or(src.StreamName, cf.opt.Name)), cf.krbSrvName()
	options := sessionSettings(major, connectionSettings)
	if !userTimeout {
		options["wal_sender_timeout"] = streamTimeout
		// A WAL receiver ignores connect_timeout. Without a limit, TCP's backoff would delay its return after an
		// outage.
		kv["tcp_user_timeout"] = "5000"
	}
	kv["options"] = sessionOptions(options)
	info, err := conf.RenderConnInfo(kv)
	if len(info) > maxConnInfo {
		return "", errhint.With(
			fmt.Errorf("primary_conninfo would have %d bytes, but PostgreSQL uses only the first %d", len(info), maxConnInfo),
			"shorten the paths in postgresql.authentication.replication and postgresql.pgpass")
	}
	return info, err
}

// maxConnInfo is the length in bytes at which the WAL receiver silently truncates its connection string.
const maxConnInfo = 1023

// connKeywords returns the libpq keywords of a role that the given version supports (row C-078).
func connKeywords(cred Credentials, major int) map[string]string {
	since := map[string]int{
		"sslmode": 0, "sslcert": 0, "sslkey": 0, "sslrootcert": 0, "sslcrl": 0,
		"gssencmode": 0, "channel_binding": 0, "sslpassword": 0, "sslcrldir": 0, "sslnegotiation": 17,
		"require_auth": 16,
	}
	kv := map[string]string{
		"sslmode": "prefer", "gssencmode": "prefer", "channel_binding": "prefer",
		// Without these, a client that waits for a response notices a dropped connection only after two hours.
		"keepalives_idle": "10", "keepalives_interval": "5", "keepalives_count": "3",
	}
	for k, v := range cred.Extra {
		if from, known := since[k]; known && major >= from && v != "" {
			kv[k] = v
		}
	}
	return kv
}

// streamTimeout is the replication timeout for both ends of a stream. It exceeds the typical stalls of a slow disk.
const streamTimeout = "5s"

const (
	scramRounds = 4096
	// maxScramRounds bounds the work for a stored verifier, which its role can choose.
	maxScramRounds = 100_000
)

// SCRAMVerifier returns a SCRAM-SHA-256 verifier of password with a random salt, as PostgreSQL stores it.
func SCRAMVerifier(password string) (string, error) {
	salt := make([]byte, 16)
	_, _ = rand.Read(salt) // never fails on Linux
	return scramVerifier(saslPrep(password), salt, scramRounds)
}

// PasswordClause returns the clause of CREATE ROLE and ALTER ROLE that sets a password. It contains only a
// SCRAM-SHA-256 verifier, so the password does not reach the server or its log.
func PasswordClause(password string) (string, error) {
	verifier, err := SCRAMVerifier(password)
	return "PASSWORD '" + verifier + "'", err // base64, digits, "$" and ":" only
}

// PasswordMatches reports whether verifier, from pg_authid, is a SCRAM-SHA-256 verifier of password.
// Version 0.1.0 wrote verifiers with pgx's normalization, and they still count.
func PasswordMatches(verifier, password string) bool {
	standard, former := saslPrep(password), driverPrep(password)
	return verifies(verifier, standard) || former != standard && verifies(verifier, former)
}

// verifies is like PasswordMatches for a normalized password.
func verifies(verifier, password string) bool {
	fields := strings.FieldsFunc(verifier, func(r rune) bool { return r == '$' || r == ':' })
	if len(fields) != 5 {
		return false
	}
	rounds, errRounds := strconv.Atoi(fields[1])
	salt, errSalt := base64.StdEncoding.DecodeString(fields[2])
	validRounds := errRounds == nil && rounds >= 1 && rounds <= maxScramRounds
	if !validRounds || errSalt != nil {
		return false
	}
	want, err := scramVerifier(password, salt, rounds)
	return err == nil && hmac.Equal([]byte(want), []byte(verifier))
}

// scramVerifier returns the verifier of a normalized password.
func scramVerifier(password string, salt []byte, rounds int) (string, error) {
	if strings.IndexByte(password, 0) >= 0 {
		return "", errors.New("password must not contain a zero byte")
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

// openLocalSession is like openSession for the superuser on the local server. If the password is rejected, it tries
// those that a rotation replaced, because this server may not have replayed the change.
func (c *connector) openLocalSession(ctx context.Context, cfg *pgx.ConnConfig) (*pgx.Conn, error) {
	conn, err := openSession(ctx, cfg)
	if sqlState(err) != codeWrongPassword {
		return conn, err
	}
	for _, password := range c.now.Load().Superuser.Replaced {
		earlier := cfg.Copy()
		earlier.Password = password
		if conn, again := openSession(ctx, earlier); sqlState(again) != codeWrongPassword {
			return conn, again
		}
	}
	return nil, err
}
