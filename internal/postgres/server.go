// Package postgres manages one local PostgreSQL server: it writes the configuration files, initializes, clones and
// rewinds the data, and queries the server over SQL. It builds on the subpackages conf (text formats), datadir (the
// data directory), proc (running programs) and wal (reading WAL and pg_control).
//
// A Server consists of parts, such as ConfigFiles, Status, Slots, Cloner and Rewinder. Pass on only the part that the
// caller needs.
//
// The package never starts, promotes, signals or stops the postmaster. That is the job of the fencer, which alone may
// make a server writable. See package datadir for the rules that protect the data.
//
// A failed read always yields an error or an Unknown value, never a zero value that could be mistaken for a result.
package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// Errors that callers test for.
var (
	// ErrNotRunning means that no server responds at the local address. It may be stopped or starting.
	ErrNotRunning = errors.New("PostgreSQL is not responding")
	// ErrOtherServer means that the server at the local address uses a different data directory. It must be neither
	// trusted nor modified.
	ErrOtherServer = errors.New("a different PostgreSQL server is listening on this member's address")
)

// Credentials are the login details of one of the three roles (rows C-075 to C-078).
type Credentials struct {
	Username string
	Password string
	// Replaced holds earlier passwords, newest first. Only the superuser's are used, for the local server.
	Replaced []string
	// Extra holds additional libpq keywords: sslmode, sslcert, sslkey, sslpassword, sslrootcert, sslcrl, sslcrldir,
	// gssencmode, channel_binding and sslnegotiation. Keywords that the server's version does not support are omitted.
	Extra map[string]string
}

// Roles are the database roles that the agent and its programs use.
type Roles struct {
	Superuser, Replication Credentials
	// Rewind defaults to Superuser if its Username is empty.
	Rewind Credentials
}

func (r Roles) complete() Roles {
	r.Superuser.Username = cmp.Or(r.Superuser.Username, "postgres")
	if r.Rewind.Username == "" {
		r.Rewind = r.Superuser
	}
	return r
}

// Options describe the local server. Paths should be absolute.
type Options struct {
	Name      string // member name; application_name of the WAL receiver
	Scope     string // cluster_name
	DataDir   string
	ConfigDir string // default DataDir
	StateDir  string // default DataDir + ".pgha"; holds markers, preserved data and the password file
	BinDir    string // default: search PATH
	// BinNames maps standard program names to custom ones (row C-071).
	BinNames map[string]string
	// ConfigBaseName is "postgresql" by default: <base>.conf and <base>.base.conf.
	ConfigBaseName string
	// ListenAddresses and Port come from postgresql.listen (row C-065). Port 0 means 5432.
	ListenAddresses string
	Port            int
	Database        string // maintenance database, default "postgres"
	Roles
	// PassFile is the libpq password file for the WAL receiver. The default is StateDir/pgpass.
	PassFile string
	// MemberCAFile, if set, verifies the servers of other members (withMemberCA).
	MemberCAFile string
	// KrbSrvName applies unless ConfigSpec.KrbSrvName is set.
	KrbSrvName string
	// ConfiguredHBA holds the pg_hba.conf lines of the local configuration, which are known before there is any data.
	ConfiguredHBA []string
	// ClusterHBA, if set, returns the lines that the cluster settings give a primary. It must not block.
	ClusterHBA func() []string
	// ExternalCA, if set, reports whether the remote cluster has its own CA (credentialsFor). It must not block.
	ExternalCA func() bool
	// ScriptEnv holds the agent's original PGPORT, PGDATA and similar variables as NAME=value. As in Patroni,
	// callbacks, pre_promote, before_stop and custom methods receive them. PostgreSQL and its programs do not.
	ScriptEnv []string
	// ModulePaths are the places in which pgha's module may be installed. Without any, the server runs without it.
	ModulePaths []string
}

// Progress receives the progress of a long operation in bytes. total is 0 while unknown. It is called from one
// goroutine at a time and must not block.
type Progress func(done, total int64)

// Server is one local PostgreSQL server. Each responsibility has a part, which holds its own state and refers only to
// parts that are listed before it. All methods are safe for concurrent use, but the caller must serialize the
// operations that replace the data, such as InitDB, BaseBackup and Rewind.
type Server struct {
	*instance
	conns *connector

	Processes        *Processes
	RecoveryCommands *RecoveryCommands
	WAL              *WALFiles
	Sources          *Sources
	Status           *Status
	Module           *Module
	Config           *ConfigFiles
	Sync             *SyncStandbys
	Freezer          *Freezer
	Slots            *Slots
	Archive          *Archive
	Timelines        *Timelines
	Cloner           *Cloner
	Bootstrap        *Bootstrap
	Rewinder         *Rewinder
	Checks           *Checks

	reconfiguring sync.Mutex // serializes the writers of instance.now
}

// newServer creates the parts of a Server and connects them.
func newServer(in *instance) *Server {
	s := &Server{instance: in, conns: &connector{in}}
	s.Processes = &Processes{in}
	s.RecoveryCommands = &RecoveryCommands{in}
	s.WAL = &WALFiles{instance: in}
	s.Sources = &Sources{instance: in, conns: s.conns}
	s.Status = &Status{instance: in, conns: s.conns, wal: s.WAL}
	s.Status.obs.init()
	s.Module = &Module{instance: in, verdicts: map[string]moduleVerdict{}}
	s.Config = &ConfigFiles{
		module:   s.Module,
		instance: in,
		conns:    s.conns,
		commands: s.RecoveryCommands,
		wal:      s.WAL,
		refused:  map[string]refusal{},
	}
	s.Sync = &SyncStandbys{instance: in, conns: s.conns, config: s.Config, status: s.Status}
	s.Freezer = &Freezer{instance: in, config: s.Config, status: s.Status, wal: s.WAL}
	s.Slots = &Slots{instance: in, conns: s.conns, sources: s.Sources}
	s.Archive = &Archive{instance: in, config: s.Config, status: s.Status, wal: s.WAL}
	s.Timelines = &Timelines{instance: in, archive: s.Archive, config: s.Config, status: s.Status, wal: s.WAL}
	s.Cloner = &Cloner{instance: in, conns: s.conns, config: s.Config, sources: s.Sources}
	s.Bootstrap = &Bootstrap{instance: in, conns: s.conns, cloner: s.Cloner, config: s.Config}
	s.Rewinder = &Rewinder{
		instance: in, conns: s.conns, archive: s.Archive, config: s.Config, commands: s.RecoveryCommands,
		sources: s.Sources, status: s.Status, wal: s.WAL,
	}
	s.Checks = &Checks{instance: in, conns: s.conns, config: s.Config, sources: s.Sources, status: s.Status}
	return s
}

// New validates the options and applies defaults. It does not modify the disk.
func New(opt Options, log *zap.Logger) (*Server, error) {
	if opt.DataDir == "" || !filepath.IsAbs(opt.DataDir) {
		return nil, fmt.Errorf("data directory %q must be an absolute path", opt.DataDir)
	}
	if log == nil {
		return nil, errors.New("postgres: logger is nil")
	}
	named := filepath.Clean(opt.DataDir)
	opt.StateDir = cmp.Or(opt.StateDir, named+".pgha")
	opt.ConfigDir = cmp.Or(opt.ConfigDir, named)
	// Measure, rename and remove the directory itself, not a symbolic link to it.
	opt.DataDir = resolveLinks(named)
	opt.ConfigBaseName = cmp.Or(opt.ConfigBaseName, "postgresql")
	opt.Database = cmp.Or(opt.Database, "postgres")
	opt.PassFile = cmp.Or(opt.PassFile, filepath.Join(opt.StateDir, "pgpass"))
	if fsutil.Inside(opt.StateDir, opt.DataDir) {
		return nil, fmt.Errorf("state directory %s must be outside the data directory: change pgha.state_dir",
			opt.StateDir)
	}
	s := newServer(&instance{opt: opt, log: log})
	s.opt.Roles = Roles{}
	s.opt.ListenAddresses = ""
	s.opt.Port = 0
	s.opt.BinNames = nil
	s.Reconfigure(opt)
	cred, err := proc.Unprivileged()
	if err != nil {
		return nil, err
	}
	s.runner = proc.Runner{Credential: cred, Log: log}
	s.Data = datadir.New(opt.DataDir, opt.StateDir, cred, log)
	var control proc.ControlCache
	s.Data.ReadControl = func(dir string) (wal.ControlData, error) {
		return control.Read(s.runner, s.bin("pg_controldata"), dir)
	}
	return s, nil
}

// newestVerifiedMajor is the newest version whose private formats and messages pgha has been tested with. For a newer
// one, nothing that could lose data relies on them (docs/development/interfaces.md).
const newestVerifiedMajor = 19

// resolveLinks follows symbolic links, even if the final target does not exist.
func resolveLinks(path string) string {
	for range 40 { // Linux's limit
		target, err := os.Readlink(path)
		if err != nil {
			break
		}
		if !filepath.IsAbs(target) {
			target = filepath.Join(filepath.Dir(path), target)
		}
		path = filepath.Clean(target)
	}
	return path
}

// Close closes the persistent connection. It does not stop the server.
func (s *Server) Close() { s.Status.obs.close() }

// Reconfigure applies Roles, ListenAddresses, Port and BinNames, and ignores all other options. Open sessions and the
// running server's sockets are unaffected. The next WriteConfig uses the new address and the new replication password.
func (s *Server) Reconfigure(opt Options) {
	s.reconfiguring.Lock()
	defer s.reconfiguring.Unlock()
	now := s.opt
	if before := s.now.Load(); before != nil {
		now.BinDir = before.BinDir
	}
	now.Roles, now.BinNames = opt.complete(), opt.BinNames
	now.ConfiguredHBA = opt.ConfiguredHBA
	now.ListenAddresses, now.Port = opt.ListenAddresses, cmp.Or(opt.Port, 5432)
	s.now.Store(&now)
}

// SetBinDir replaces the directory of the programs, after a major upgrade. A running server is unaffected.
func (s *Server) SetBinDir(dir string) {
	s.reconfiguring.Lock()
	now := *s.now.Load()
	now.BinDir = dir
	s.now.Store(&now)
	s.reconfiguring.Unlock()
	s.Config.forgetRestartSettings()
}

// Option is a command-line option of a PostgreSQL program.
type Option = pgoptions.Option

// RunCommand runs an operator's script as the PostgreSQL user, with optional extra arguments, and logs its output.
func (s *Server) RunCommand(ctx context.Context, name, command string, more ...string) error {
	words, err := proc.SplitCommand(command)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return s.runner.RunScript(ctx, proc.Cmd{
		Name: name, Path: words[0], Args: append(words[1:], more...), Env: s.opt.ScriptEnv,
	})
}

// ClientEnv returns the libpq variables, as NAME=value, with which a program connects to the local server as the
// superuser. It connects once to find an address that works. The result contains the password. PGOPTIONS overrides the
// timeouts and other settings of the server, and those that the owner of a database can set.
func (s *Server) ClientEnv(ctx context.Context) ([]string, error) {
	conn, a, err := s.conns.connectLocal(ctx, s.opt.Database, nil, nil)
	if err != nil {
		return nil, err
	}
	closeConn(conn)
	user := s.now.Load().Superuser
	password := pick(user.Password == "", "", conn.Config().Password) // it may be a replaced one
	settings := sessionSettings(s.major(), connectionSettings, transactionSettings, querySettings)
	env := []string{
		"PGHOST=" + a.Host, "PGPORT=" + a.Port, "PGDATABASE=" + s.opt.Database, "PGOPTIONS=" + sessionOptions(settings),
	}
	for _, v := range [][2]string{
		{"PGUSER", user.Username},
		{"PGPASSWORD", password},
		{"PGSSLMODE", user.Extra["sslmode"]},
		{"PGSSLCERT", user.Extra["sslcert"]},
		{"PGSSLKEY", user.Extra["sslkey"]},
		{"PGSSLROOTCERT", user.Extra["sslrootcert"]},
	} {
		if v[1] != "" {
			env = append(env, v[0]+"="+v[1])
		}
	}
	return env, nil
}

// Connect opens a superuser session in a local database, by default the agent's. The caller must close it.
func (s *Server) Connect(ctx context.Context, database string) (*pgx.Conn, error) {
	return s.conns.adminConnect(ctx, cmp.Or(database, s.opt.Database))
}

// Program returns the path of a PostgreSQL program, or its name if it is searched in PATH.
func (s *Server) Program(name string) string { return s.bin(name) }

// Checkpoint runs CHECKPOINT, which performs a restartpoint on a standby. It can take minutes under load and is limited
// only by ctx.
func (s *Server) Checkpoint(ctx context.Context) error { return s.conns.checkpoint(ctx) }

// instance holds what all parts of a Server share: the options, the data directory and the programs.
type instance struct {
	// Data is the data directory of the server.
	Data *datadir.Dir

	opt    Options // without the fields that Reconfigure changes
	now    atomic.Pointer[Options]
	krbSrv atomic.Pointer[string] // from the last ConfigSpec
	log    *zap.Logger
	runner proc.Runner
}

func (in *instance) statusPath(name string) string {
	return in.Data.Path("pg_wal", "archive_status", name)
}

// removeRoleFiles removes the signal and PID files that were copied from another server.
func (in *instance) removeRoleFiles() error {
	for _, name := range []string{"recovery.signal", "standby.signal", "postmaster.pid", "promote"} {
		if err := os.RemoveAll(in.Data.Path(name)); err != nil {
			return err
		}
	}
	return nil
}

// validOptions returns the user's options that the program supports, and logs the rest. Configuration validation
// rejects most invalid options earlier, but not those from /config or those that only this version lacks.
func (in *instance) validOptions(p pgoptions.Program, options []Option, major int) []Option {
	out := p.Filter(options, major)
	for _, r := range append(out.Dropped, out.Refused...) {
		in.log.Warn(
			"ignoring an unsupported initdb, pg_basebackup or pg_rewind option; remove it from the configuration",
			zap.String("program", p.Name),
			zap.String("option", r.Name),
			zap.String("value", r.Value),
			zap.String("reason", r.Why),
		)
	}
	return out.Pass
}

// programMajor returns the major version of a PostgreSQL program.
func (in *instance) programMajor(ctx context.Context, name string) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, proc.VersionTimeout)
	defer cancel()
	out, err := in.runner.Run(ctx, proc.Cmd{Name: name, Path: in.bin(name), Args: []string{"--version"}})
	if err != nil {
		return 0, err
	}
	major, err := proc.ParseVersion(out)
	if err != nil {
		return 0, fmt.Errorf("%s: %w", name, err)
	}
	return major, nil
}

func (in *instance) hbaFile() string { return filepath.Join(in.opt.ConfigDir, "pg_hba.conf") }

// major returns the major version of the data directory, or 0 if there is no data.
func (in *instance) major() int {
	v, _ := in.Data.MajorVersion()
	return v
}

// MatchingMajor returns the major version of the binaries, and an error if it differs from that of the data. The
// binaries may have been replaced since the server started.
func (in *instance) MatchingMajor(ctx context.Context) (int, error) {
	data, err := in.Data.MajorVersion()
	if err != nil {
		return 0, err
	}
	major, err := in.programMajor(ctx, "postgres")
	if err == nil && major != data {
		err = fmt.Errorf("%w: it requires PostgreSQL %d, but %s is version %d: point postgresql.bin_dir at version "+
			"%d, or run pg_upgrade",
			datadir.ErrWrongState, data, in.bin("postgres"), major, data)
	}
	return major, err
}

func (in *instance) mainFile() string {
	return filepath.Join(in.opt.ConfigDir, in.opt.ConfigBaseName+".conf")
}

// krbSrvName returns the Kerberos service name for connections to other servers, or "" for libpq's default.
func (in *instance) krbSrvName() string {
	if name := in.krbSrv.Load(); name != nil && *name != "" {
		return *name
	}
	return in.opt.KrbSrvName
}

// Options returns the current options, with defaults applied.
func (in *instance) Options() Options { return *in.now.Load() }

// bin returns the path of a PostgreSQL program, given its standard name.
func (in *instance) bin(name string) string {
	now := in.now.Load()
	if n := now.BinNames[name]; n != "" {
		name = n
	}
	if now.BinDir == "" || filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(now.BinDir, name)
}

// ListensOn returns the addresses and port that the running server was started with, or zero values if they are
// unknown. For a manually started server, only the first address is known. The configuration may have changed since.
func (in *instance) ListensOn() (hosts []string, port string) {
	pm, err := in.Data.ReadPIDFile()
	if err != nil {
		return nil, ""
	}
	started, _ := os.ReadFile(in.Data.Path("postmaster.opts")) // each argument is in double quotes
	hosts, _ = ParseListenArgs(strings.Split(string(started), `"`))
	if len(hosts) == 0 {
		hosts = []string{pm.Host}
	}
	return hosts, pm.Port
}

// SaveState durably writes one of the agent's files in the state directory. Empty content removes the file.
func (in *instance) SaveState(name string, content []byte) error {
	return in.Data.SaveState(name, content)
}

// serverEnvironment returns the environment of the postmaster.
func (in *instance) serverEnvironment() []string {
	env := append(proc.Environment(), "PGDATA="+in.opt.DataDir) // pg_ctl sets it, so archive_command may rely on it
	if n := os.Getenv("PG_MALLOC_ARENA_MAX"); n != "" {         // for the server only, as in Patroni
		env = append(slices.DeleteFunc(env, func(e string) bool { return strings.HasPrefix(e, "MALLOC_ARENA_MAX=") }),
			"MALLOC_ARENA_MAX="+n)
	}
	if name := in.krbSrvName(); name != "" {
		env = append(env, "PGKRBSRVNAME="+name)
	}
	return env
}

func (in *instance) historyPath(tl pgstate.Timeline) string {
	return in.Data.Path("pg_wal", fmt.Sprintf("%08X.history", uint32(tl)))
}
