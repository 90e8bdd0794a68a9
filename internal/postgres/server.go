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

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgoptions"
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
	// ScriptEnv holds the agent's original PGPORT, PGDATA and similar variables as NAME=value. As in Patroni,
	// callbacks, pre_promote, before_stop and custom methods receive them. PostgreSQL and its programs do not.
	ScriptEnv []string
}

// Progress receives the progress of a long operation in bytes. total is 0 while unknown. It is called from one
// goroutine at a time and must not block.
type Progress func(done, total int64)

// Server is one local PostgreSQL server. Its methods are safe for concurrent use, but the caller must serialize the
// operations that replace the data, such as InitDB, BaseBackup and Rewind.
type Server struct {
	// Data is the data directory of the server.
	Data *datadir.Dir

	opt    Options // without the fields that Reconfigure changes
	now    atomic.Pointer[Options]
	log    *zap.Logger
	runner proc.Runner

	reconfiguring sync.Mutex // serializes the writers of now

	obs observer
	// recovery holds extra arguments for the first start of a restored cluster.
	recovery []string

	// files serializes changes to the configuration files, from the first read to the last write.
	files     sync.Mutex
	passLines string // pgha's lines in the password file; guarded by files

	passFileUnsafe atomic.Bool // another user controls the configured password file
	// roleSettings is the last result of readRoleSettings. loweredByRoles counts those that weaken synchronous_commit.
	roleSettings   atomic.Pointer[[]roleSetting]
	loweredByRoles atomic.Int64

	sync    syncState
	parsed  parsedFile
	walEnd  walEnd
	lacking missingSegment         // used by one comparison at a time
	dropped string                 // the last segment that the archiving tool has dropped; used only by ArchiverProblem
	krbSrv  atomic.Pointer[string] // from the last ConfigSpec
	remote  adaptiveTimeout
	altered atomic.Pointer[revertedAutoConf]

	mu      sync.Mutex
	cmdline map[string]string // command line settings of the last WriteConfig (row C-190)
	// needRestart is the set of parameters that require a restart. It is loaded lazily.
	needRestart map[string]bool
	refused     map[string]refusal // parameters that would prevent startup
	inEnglish   bool               // set lc_messages to C so that startPatterns can match
	// given holds the user's parameters as the last WriteConfig applied them, and wanted as they were requested.
	given, wanted map[string]string
	lifted        []string // parameters that the last WriteConfig raised to match the primary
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
		return nil, fmt.Errorf("state directory %s must be outside the data directory: change pgha.state_dir", opt.StateDir)
	}
	s := &Server{opt: opt, log: log, refused: map[string]refusal{}}
	s.opt.Roles, s.opt.ListenAddresses, s.opt.Port, s.opt.BinNames = Roles{}, "", 0, nil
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
	s.obs.init()
	return s, nil
}

// newestVerifiedMajor is the newest version whose private formats and messages pgha has been tested with. For a newer
// one, nothing that could lose data relies on them (docs/development/interfaces.md).
const newestVerifiedMajor = 19

// krbSrvName returns the Kerberos service name for connections to other servers, or "" for libpq's default.
func (s *Server) krbSrvName() string {
	if name := s.krbSrv.Load(); name != nil && *name != "" {
		return *name
	}
	return s.opt.KrbSrvName
}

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
func (s *Server) Close() { s.obs.close() }

// Options returns the current options, with defaults applied.
func (s *Server) Options() Options { return *s.now.Load() }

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
	s.mu.Lock()
	defer s.mu.Unlock()
	s.needRestart = nil // it lists the parameters of the previous version
}

// bin returns the path of a PostgreSQL program, given its standard name.
func (s *Server) bin(name string) string {
	now := s.now.Load()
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
func (s *Server) ListensOn() (hosts []string, port string) {
	pm, err := s.Data.ReadPIDFile()
	if err != nil {
		return nil, ""
	}
	started, _ := os.ReadFile(s.Data.Path("postmaster.opts")) // each argument is in double quotes
	if hosts, _ = ParseListenArgs(strings.Split(string(started), `"`)); len(hosts) == 0 {
		hosts = []string{pm.Host}
	}
	return hosts, pm.Port
}

// SaveState durably writes one of the agent's files in the state directory. Empty content removes the file.
func (s *Server) SaveState(name string, content []byte) error { return s.Data.SaveState(name, content) }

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

// serverEnvironment returns the environment of the postmaster.
func (s *Server) serverEnvironment() []string {
	env := append(proc.Environment(), "PGDATA="+s.opt.DataDir) // pg_ctl sets it, so archive_command may rely on it
	if n := os.Getenv("PG_MALLOC_ARENA_MAX"); n != "" {        // for the server only, as in Patroni
		env = append(slices.DeleteFunc(env, func(e string) bool { return strings.HasPrefix(e, "MALLOC_ARENA_MAX=") }),
			"MALLOC_ARENA_MAX="+n)
	}
	if name := s.krbSrvName(); name != "" {
		env = append(env, "PGKRBSRVNAME="+name)
	}
	return env
}
