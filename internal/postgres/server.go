package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/pgoptions"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/fsutil"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// Errors that callers branch on.
var (
	// ErrNotRunning says that no server answers at the local address; it may be down or starting.
	ErrNotRunning = errors.New("postgresql does not answer")
	// ErrOtherServer says that the server at the local address serves another data directory:
	// nothing it says may be believed, and nothing may be done to it.
	ErrOtherServer = errors.New("another server answers at the local address")
)

// Credentials are those of one of the three roles (rows C-075 to C-078).
type Credentials struct {
	Username string
	Password string
	// Extra holds libpq keywords beside these two: sslmode, sslcert, sslkey, sslpassword,
	// sslrootcert, sslcrl, sslcrldir, gssencmode, channel_binding, sslnegotiation. Those that
	// the server's version does not know are left out.
	Extra map[string]string
}

// Roles are those that the agent and its programs log in as.
type Roles struct {
	Superuser, Replication Credentials
	// Rewind is the superuser when its Username is empty.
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
	Name      string // member name; application_name of the walreceiver
	Scope     string // cluster_name
	DataDir   string
	ConfigDir string // default DataDir
	StateDir  string // default DataDir + ".pgha"; marks, retired data, the password file
	BinDir    string // default: search PATH
	// BinNames renames programs (row C-071), by their usual name.
	BinNames map[string]string
	// ConfigBaseName is "postgresql" by default: <base>.conf and <base>.base.conf.
	ConfigBaseName string
	// ListenAddresses and Port come from postgresql.listen (row C-065). Port 0 means 5432.
	ListenAddresses string
	Port            int
	Database        string // maintenance database, default "postgres"
	Roles
	// PassFile is where libpq passwords for the walreceiver and helper programs are written.
	// Default StateDir/pgpass.
	PassFile string
	// KrbSrvName is what holds until a ConfigSpec names another.
	KrbSrvName string
	// ScriptEnv are the service's PGPORT, PGDATA and the like, as NAME=value. Callbacks, pre_promote, before_stop and the commands that
	// make data get them, as under Patroni. PostgreSQL and its programs do not.
	ScriptEnv []string
	// UID and GID own the files and run the helper programs. They matter only when the agent is
	// root; zero then means the owner of the data directory, or else the user "postgres".
	UID, GID int
}

// Progress is told how far a long operation is, in bytes. total is 0 while it is not known.
// It is called from one goroutine at a time and must not block.
type Progress func(done, total int64)

// Server is one local PostgreSQL server. Its methods may be called from several goroutines;
// the long ones (InitDB, BaseBackup, Rewind, Retire) exclude one another through the caller.
type Server struct {
	// Data is the data directory of the server.
	Data *datadir.Dir

	opt    Options // without what Reconfigure changes
	now    atomic.Pointer[Options]
	log    *zap.Logger
	runner proc.Runner

	obs observer
	// recovery is added to the arguments of the first start of a cluster that was restored.
	recovery []string

	// files is held by whoever changes the configuration files, from reading them to the last write.
	files     sync.Mutex
	passLines string // what the password file is to hold of ours; under files
	sync      syncKnown
	parsed    parsedFile
	walEnd    walEnd
	lacking   lackingSegment         // of one comparison at a time
	krbSrv    atomic.Pointer[string] // of the last ConfigSpec
	remote    patience
	altered   atomic.Pointer[heldAltered]

	mu      sync.Mutex
	cmdline map[string]string // command line settings of the last WriteConfig (row C-190)
	// needRestart are the settings that a reload does not take over; nil until asked.
	needRestart map[string]bool
	refused     map[string]refusal // settings that the server would not start with
	inEnglish   bool               // the next files have the server say why it does not start in the words of startRules
	// given is what the last WriteConfig made of the user's settings, wanted what they were.
	given, wanted map[string]string
	lifted        []string // settings of the last WriteConfig that the primary has larger than the user wants
}

// New checks the options and fills in defaults. It touches nothing on disk.
func New(opt Options, log *zap.Logger) (*Server, error) {
	if opt.DataDir == "" || !filepath.IsAbs(opt.DataDir) {
		return nil, fmt.Errorf("postgres: data directory %q: want an absolute path", opt.DataDir)
	}
	if log == nil {
		return nil, errors.New("postgres: want a logger")
	}
	named := filepath.Clean(opt.DataDir)
	opt.StateDir = cmp.Or(opt.StateDir, named+".pgha")
	opt.ConfigDir = cmp.Or(opt.ConfigDir, named)
	// What is measured, renamed or removed is the directory itself, not a link to it.
	opt.DataDir = resolveLinks(named)
	opt.ConfigBaseName = cmp.Or(opt.ConfigBaseName, "postgresql")
	opt.Database = cmp.Or(opt.Database, "postgres")
	opt.PassFile = cmp.Or(opt.PassFile, filepath.Join(opt.StateDir, "pgpass"))
	if fsutil.Inside(opt.StateDir, opt.DataDir) {
		return nil, fmt.Errorf("postgres: state directory %s: must lie outside the data directory, which is copied and replaced", opt.StateDir)
	}
	s := &Server{opt: opt, log: log, refused: map[string]refusal{}}
	s.opt.Roles, s.opt.ListenAddresses, s.opt.Port, s.opt.BinNames = Roles{}, "", 0, nil
	s.Reconfigure(opt)
	cred, err := helperCredential(opt)
	if err != nil {
		return nil, err
	}
	s.runner = proc.Runner{Credential: cred, Log: log}
	s.Data = datadir.New(opt.DataDir, opt.StateDir, cred, log)
	s.obs.init()
	return s, nil
}

// krbSrvName is the Kerberos name of the servers that this one and its programs connect to; empty: libpq's own.
func (s *Server) krbSrvName() string {
	if name := s.krbSrv.Load(); name != nil && *name != "" {
		return *name
	}
	return s.opt.KrbSrvName
}

// resolveLinks follows a symbolic link, also to a directory that does not exist at the moment.
func resolveLinks(path string) string {
	for range 40 { // as many as Linux follows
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

// Close ends the kept connection. The server goes on.
func (s *Server) Close() { s.obs.close() }

// Options returns the options as they are now, with defaults filled in.
func (s *Server) Options() Options { return *s.now.Load() }

// Reconfigure takes over Roles, ListenAddresses, Port and BinNames, and no other option. Sessions that are open stay, and a running server
// listens where it did. The next ConfigSpec that is written has the new address, and has the walreceiver use the new password.
func (s *Server) Reconfigure(opt Options) {
	now := s.opt
	now.Roles, now.ListenAddresses, now.Port, now.BinNames = opt.complete(), opt.ListenAddresses, cmp.Or(opt.Port, 5432), opt.BinNames
	s.now.Store(&now)
}

// helperCredential finds the user that owns the data, for an agent that is root.
func helperCredential(opt Options) (*syscall.Credential, error) {
	if os.Geteuid() != 0 {
		return nil, nil //nolint:nilnil // no change of user is the normal case
	}
	uid, gid := opt.UID, opt.GID
	if uid == 0 {
		var err error
		if uid, gid, err = ownerOf(opt.DataDir); err != nil {
			return nil, err
		}
	}
	if uid == 0 {
		return nil, errors.New("postgres: the agent is root and PostgreSQL refuses root: give the user that shall own the data directory")
	}
	return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}, nil
}

func ownerOf(dataDir string) (uid, gid int, err error) {
	if st, err := os.Stat(dataDir); err == nil {
		if sys, ok := st.Sys().(*syscall.Stat_t); ok && sys.Uid != 0 {
			return int(sys.Uid), int(sys.Gid), nil
		}
	}
	u, err := user.Lookup("postgres")
	if err != nil {
		return 0, 0, fmt.Errorf("postgres: the agent is root: user to run PostgreSQL as: %w", err)
	}
	uid, err1 := strconv.Atoi(u.Uid)
	gid, err2 := strconv.Atoi(u.Gid)
	return uid, gid, errors.Join(err1, err2)
}

// bin finds a program of PostgreSQL by its usual name.
func (s *Server) bin(name string) string {
	if n := s.now.Load().BinNames[name]; n != "" {
		name = n
	}
	if s.opt.BinDir == "" || filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(s.opt.BinDir, name)
}

// ListensOn is where the running server is reached, as it was started: its addresses and its port. Of one that was started by hand only the
// first address is known. Empty: not known. The configuration may say something else by now, which counts from the next start.
func (s *Server) ListensOn() (hosts []string, port string) {
	pm, err := s.Data.ReadPIDFile()
	if err != nil {
		return nil, ""
	}
	started, _ := os.ReadFile(s.Data.Path("postmaster.opts")) // each argument is in double quotes
	if hosts, _ = ListensBy(strings.Split(string(started), `"`)); len(hosts) == 0 {
		hosts = []string{pm.Host}
	}
	return hosts, pm.Port
}

// SaveState durably writes one of the agent's files in the state directory. Empty content removes the file.
func (s *Server) SaveState(name string, content []byte) error { return s.Data.SaveState(name, content) }

// Option is one option of a helper program.
type Option = pgoptions.Option

// RunCommand runs an operator's script, with more arguments if given, as the server's user and
// waits for it. What it says goes to the log.
func (s *Server) RunCommand(ctx context.Context, name, command string, more ...string) error {
	words, err := proc.SplitCommand(command)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return s.runner.RunScript(ctx, proc.Cmd{Name: name, Path: words[0], Args: append(words[1:], more...), Env: s.opt.ScriptEnv})
}

// serverEnvironment is that of the postmaster.
func (s *Server) serverEnvironment() []string {
	env := append(proc.Environment(), "PGDATA="+s.opt.DataDir) // as pg_ctl has it: an archive_command may count on it
	if n := os.Getenv("PG_MALLOC_ARENA_MAX"); n != "" {        // for the server alone, as Patroni has it
		env = append(slices.DeleteFunc(env, func(e string) bool { return strings.HasPrefix(e, "MALLOC_ARENA_MAX=") }), "MALLOC_ARENA_MAX="+n)
	}
	if name := s.krbSrvName(); name != "" {
		env = append(env, "PGKRBSRVNAME="+name)
	}
	return env
}
