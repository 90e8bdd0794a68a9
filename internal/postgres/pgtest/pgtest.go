// Package pgtest starts real PostgreSQL servers for tests. They run as the user postgres if the test runs as root,
// listen on free loopback ports below the ephemeral range, and keep their sockets, logs and data in a per-test
// directory. All servers are stopped when the test ends. The test fails if PostgreSQL is not installed.
package pgtest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"
)

// HasICU is a query that returns whether the server was built with ICU. conda-forge's version 14 was not.
const HasICU = "SELECT count(*) > 0 FROM pg_collation WHERE collprovider = 'i'"

// BinDir returns the directory of the PostgreSQL programs for tests: the one prepared by Main, if any, otherwise
// Installed.
func BinDir(t testing.TB) string {
	t.Helper()
	if cachedBinDir != "" {
		return cachedBinDir
	}
	return Installed(t)
}

// Installed returns the directory of the installed PostgreSQL programs: $PGHA_PG_BIN, or the newest Debian package.
func Installed(t testing.TB) string {
	t.Helper()
	dir, err := installed()
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

func installed() (string, error) {
	if dir := os.Getenv("PGHA_PG_BIN"); dir != "" {
		return dir, nil
	}
	dirs, err := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	if err != nil || len(dirs) == 0 {
		return "", errors.New("could not find PostgreSQL in /usr/lib/postgresql: install it or set PGHA_PG_BIN")
	}
	slices.Sort(dirs)
	return filepath.Dir(dirs[len(dirs)-1]), nil
}

// Credential returns the user to run PostgreSQL as, or nil if the test does not run as root.
func Credential(t testing.TB) *syscall.Credential {
	t.Helper()
	cred, err := credential()
	if err != nil {
		t.Fatal(err)
	}
	return cred
}

func credential() (*syscall.Credential, error) {
	if os.Geteuid() != 0 {
		return nil, nil //nolint:nilnil // exec.Cmd treats nil as the current user
	}
	u, err := user.Lookup("postgres")
	if err != nil {
		return nil, err
	}
	uid, err1 := strconv.ParseUint(u.Uid, 10, 32)
	gid, err2 := strconv.ParseUint(u.Gid, 10, 32)
	return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}, errors.Join(err1, err2)
}

// root returns the parent of the test directories: $PGHA_TEST_DIR if set, otherwise /dev/shm if it is large enough. On
// a disk, syncfs would also wait for the writes of all other tests.
func root() string {
	var fs unix.Statfs_t
	if dir := os.Getenv("PGHA_TEST_DIR"); dir != "" {
		return dir
	} else if err := unix.Statfs("/dev/shm", &fs); err == nil && fs.Bavail*uint64(fs.Bsize) > 2<<30 {
		return "/dev/shm"
	}
	return os.TempDir()
}

// Dir creates a temporary directory that is owned by and accessible to the PostgreSQL user.
func Dir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp(root(), "pgha-test-*")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	Chown(t, dir)
	return dir
}

// Chown gives path to the PostgreSQL user.
func Chown(t testing.TB, path string) {
	t.Helper()
	if cred := Credential(t); cred != nil {
		if err := os.Chown(path, int(cred.Uid), int(cred.Gid)); err != nil {
			t.Fatal(err)
		}
	}
}

// FreePort returns an unused loopback port below the ephemeral range and reserves it until the test ends, even while
// nothing listens on it. The reservation is an abstract Unix socket, which the kernel releases when the process exits.
func FreePort(t testing.TB) int {
	t.Helper()
	for range 200 {
		port := 10000 + rand.IntN(22000)
		address := net.JoinHostPort("127.0.0.1", strconv.Itoa(port))
		claim, err := net.Listen("unix", "@pgha-test-"+address) // as test/cluster does
		if err != nil {
			continue
		}
		t.Cleanup(func() { _ = claim.Close() })
		l, err := net.Listen("tcp", address)
		if err != nil {
			continue
		}
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
		return port
	}
	t.Fatal("no free port found")
	return 0
}

// FreeAddress returns "127.0.0.1:port" for a FreePort. Use it instead of port 0 if the test relies on the address while
// nothing listens on it: the kernel may give a closed ephemeral port to the next listener of any process.
func FreeAddress(t testing.TB) string {
	t.Helper()
	return net.JoinHostPort("127.0.0.1", strconv.Itoa(FreePort(t)))
}

// Run runs a program as PostgreSQL's user and returns its output; a failure fails the test.
func Run(t testing.TB, name string, args ...string) string {
	t.Helper()
	cmd := exec.Command(name, args...)
	cmd.Dir = "/"
	cmd.Env = append(os.Environ(), "LC_ALL=C")
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: Credential(t)}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s %s: %v\n%s", name, strings.Join(args, " "), err, out)
	}
	return string(out)
}

// Postmaster is a running server process.
type Postmaster struct {
	t    testing.TB
	cmd  *exec.Cmd
	done chan struct{}
	log  string
}

// Launch starts a postmaster with the given command line; its output goes to a log file that a
// failing test prints. It does not wait for readiness.
func Launch(t testing.TB, bin string, args, env []string) *Postmaster {
	t.Helper()
	logFile, err := os.CreateTemp(Dir(t), "postgres-*.log")
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(bin, args...)
	cmd.Dir, cmd.Env = "/", env
	cmd.Stdout, cmd.Stderr = logFile, logFile
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGQUIT, Credential: Credential(t)}
	p := &Postmaster{t: t, cmd: cmd, done: make(chan struct{}), log: logFile.Name()}
	started := make(chan error, 1)
	go func() {
		// Pdeathsig fires when the forking thread exits, so keep the thread alive.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err == nil {
			_ = cmd.Wait()
		}
		close(p.done)
	}()
	if err := errors.Join(<-started, logFile.Close()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		p.stop(syscall.SIGQUIT)
		if t.Failed() {
			t.Logf("log of %s:\n%s", strings.Join(args, " "), p.Log())
		}
	})
	return p
}

// Pid returns the PID of the postmaster.
func (p *Postmaster) Pid() int { return p.cmd.Process.Pid }

// Done returns a channel that is closed when the postmaster has exited.
func (p *Postmaster) Done() <-chan struct{} { return p.done }

// LogFile returns the path of the server log.
func (p *Postmaster) LogFile() string { return p.log }

// Log returns the last 8 kB of the server log.
func (p *Postmaster) Log() string {
	b, _ := os.ReadFile(p.log)
	return string(b[max(0, len(b)-8192):])
}

// Stop performs a fast shutdown and waits for it.
func (p *Postmaster) Stop() { p.stop(syscall.SIGINT) }

// Crash performs an immediate shutdown, which writes no checkpoint.
func (p *Postmaster) Crash() { p.stop(syscall.SIGQUIT) }

// Reload signals the server to reload its configuration.
func (p *Postmaster) Reload() { _ = p.cmd.Process.Signal(syscall.SIGHUP) }

func (p *Postmaster) stop(sig syscall.Signal) {
	select {
	case <-p.done:
		return
	default:
	}
	_ = p.cmd.Process.Signal(sig)
	select {
	case <-p.done:
	case <-time.After(20 * time.Second):
		_ = p.cmd.Process.Kill()
		<-p.done
		p.t.Errorf("the postmaster had to be killed\n%s", p.Log())
	}
}

// Server is a complete server with trust authentication on loopback.
type Server struct {
	*Postmaster
	DataDir   string
	SocketDir string
	Port      int
	bin       string
	args      []string
}

// Start initializes a cluster, starts it with the given settings ("name=value") and waits until it is ready. The
// superuser is postgres, without a password.
func Start(t testing.TB, settings ...string) *Server {
	t.Helper()
	dir, bin := Dir(t), BinDir(t)
	s := &Server{
		DataDir: filepath.Join(dir, "data"), SocketDir: dir, Port: FreePort(t), bin: filepath.Join(bin, "postgres"),
	}
	Run(t, filepath.Join(bin, "initdb"), "-D", s.DataDir, "-U", "postgres", "--auth=trust", "--no-sync", "-k")
	s.args = []string{
		"-D", s.DataDir, "-c", "listen_addresses=127.0.0.1", "-c", "port=" + strconv.Itoa(s.Port),
		"-c", "unix_socket_directories=" + s.SocketDir, "-c", "wal_log_hints=on", "-c", "fsync=off",
		"-c", "wal_retrieve_retry_interval=100ms",
	}
	for _, set := range settings {
		s.args = append(s.args, "-c", set)
	}
	s.Restart(t)
	return s
}

// Restart starts the server again after a Stop or Crash.
func (s *Server) Restart(t testing.TB) {
	t.Helper()
	s.Postmaster = Launch(t, s.bin, s.args, os.Environ())
	s.WaitReady(t)
}

// DSN returns a connection string for the superuser.
func (s *Server) DSN() string {
	return fmt.Sprintf("host=127.0.0.1 port=%d user=postgres dbname=postgres sslmode=disable", s.Port)
}

// WaitReady waits until the server accepts connections.
func (s *Server) WaitReady(t testing.TB) {
	t.Helper()
	Wait(t, "the server accepts connections", func() (bool, string) {
		_, err := Query(t.Context(), s.DSN(), "SELECT 1")
		return err == nil, fmt.Sprint(err)
	})
}

// SQL runs one statement and returns the first column of the first row as text.
func (s *Server) SQL(t testing.TB, sql string) string {
	t.Helper()
	out, err := Query(t.Context(), s.DSN(), sql)
	if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	return out
}

// Query runs a statement on a new connection and returns the first column of the first row as text, or "" if there are
// no rows.
func Query(ctx context.Context, dsn, sql string) (string, error) {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return "", err
	}
	defer func() { _ = conn.Close(ctx) }()
	results, err := conn.PgConn().Exec(ctx, sql).ReadAll()
	if err != nil {
		return "", err
	}
	for _, r := range results {
		if len(r.Rows) > 0 && len(r.Rows[0]) > 0 {
			return string(r.Rows[0][0]), nil
		}
	}
	return "", nil
}

// Wait waits up to 20 s for a condition and fails with its last state.
func Wait(t testing.TB, what string, cond func() (ok bool, state string)) {
	t.Helper()
	deadline := time.NewTimer(20 * time.Second)
	defer deadline.Stop()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for {
		ok, state := cond()
		if ok {
			return
		}
		select {
		case <-tick.C:
		case <-deadline.C:
			t.Fatalf("timed out after 20 s waiting until %s; last state: %s", what, state)
		}
	}
}

// MakeFiles creates files that contain "15\n", with their parent directories. A name that ends in a slash is a
// directory.
func MakeFiles(t testing.TB, dir string, names ...string) {
	t.Helper()
	for _, n := range names {
		path := filepath.Join(dir, n)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		var err error
		if strings.HasSuffix(n, "/") {
			err = os.MkdirAll(path, 0o755)
		} else {
			err = os.WriteFile(path, []byte("15\n"), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// MountTmpfs mounts a tmpfs of the given size for the duration of the test. It requires root.
func MountTmpfs(t testing.TB, dir, size string) {
	t.Helper()
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size="+size+",mode=0700"); err != nil {
		t.Fatalf("could not mount tmpfs (requires root): %v", err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	Chown(t, dir)
}
