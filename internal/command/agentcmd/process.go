package agentcmd

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/user"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unsafe"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/fencer"
	fencerd "github.com/pgha/pgha/internal/fencer/daemon"
	"github.com/pgha/pgha/internal/restapi"
)

// The PostgreSQL user can change the data directory, the state directory and often the configuration. Root therefore
// never opens, creates or runs anything that they name: a process that root starts changes its user first.

// account is the user that runs the agent, the fencer and PostgreSQL.
type account struct {
	*user.User
	uid, gid int
	groups   []int
}

func addUserFlag(cmd *cobra.Command, name *string) {
	cmd.Flags().StringVar(name, "user", "postgres", "the user to run as, if started by root")
}

func lookupAccount(name string) (account, error) {
	u, err := user.Lookup(name)
	if err != nil {
		return account{}, errhint.With(fmt.Errorf("could not find the user to run as: %w", err),
			"name the owner of the data directory with --user, or start pgha-agent as that user")
	}
	a := account{User: u}
	var uidErr, gidErr error
	a.uid, uidErr = strconv.Atoi(u.Uid)
	a.gid, gidErr = strconv.Atoi(u.Gid)
	if errors.Join(uidErr, gidErr) != nil || a.uid == 0 {
		return account{}, fmt.Errorf("invalid value %q for --user: PostgreSQL needs an unprivileged user", name)
	}
	a.groups = []int{a.gid}
	ids, _ := u.GroupIds() // without /etc/group the user has only its primary group
	for _, id := range ids {
		if n, err := strconv.Atoi(id); err == nil && n != a.gid {
			a.groups = append(a.groups, n)
		}
	}
	return a, nil
}

func (a account) assume() error {
	if err := fencer.SwitchUser(a.uid, a.gid, a.groups); err != nil {
		return fmt.Errorf("could not switch to user %s: %w", a.Username, err)
	}
	return errors.Join(os.Setenv("HOME", a.HomeDir), os.Setenv("USER", a.Username), os.Setenv("LOGNAME", a.Username))
}

// restrictPrivileges leaves this process with at most the fencer's capabilities, which only a fencer inherits. A
// process of root becomes the named user, with a cgroup of its own as under systemd's Delegate=.
func restrictPrivileges(name string) error {
	if os.Geteuid() != 0 {
		return fencer.WithholdCapabilities()
	}
	a, err := lookupAccount(name)
	if err != nil {
		return err
	}
	_ = fencerd.DelegateCgroup(a.uid, a.gid) // the fencer reports that it has no cgroup
	return a.assume()
}

// dropPrivileges is like restrictPrivileges for a process that starts no fencer.
func dropPrivileges(name string) error {
	if os.Geteuid() == 0 {
		a, err := lookupAccount(name)
		if err == nil {
			err = a.assume()
		}
		if err != nil {
			return err
		}
	}
	return fencer.DropCapabilities()
}

// withAccessHint adds a remedy to an error about a file that this process cannot read.
func withAccessHint(err error) error {
	if !errors.Is(err, os.ErrPermission) {
		return err
	}
	return errhint.With(err,
		"pgha-agent runs as %s, which must be able to read the file and enter its directories", currentUser())
}

func currentUser() string {
	id := strconv.Itoa(os.Geteuid())
	if u, err := user.LookupId(id); err == nil {
		return u.Username
	}
	return id
}

// prepareDirs creates the configured directories and checks that this process can write to them.
func prepareDirs(dirs ...string) error {
	for _, dir := range dirs {
		if dir == "" {
			continue
		}
		if err := checkDir(dir); err != nil {
			return err
		}
		if err := makeDir(dir); err != nil {
			return fmt.Errorf("could not create directory %s: %w", dir, err)
		}
	}
	return nil
}

// makeDir creates a directory, or the target of a dangling symbolic link. Such a link remains when the old data
// directory is moved away before a clone.
func makeDir(dir string) error { return os.MkdirAll(linkTarget(dir), 0o700) }

// prepareSockets creates missing socket directories, because /run is empty after a reboot. It also creates
// stats_temp_directory, which Debian puts in /run for PostgreSQL 14. The server cannot start without them, and reports
// the error itself if this function fails.
func prepareSockets(c *config.Config) {
	settings := c.PostgreSQL.Parameters
	for dir := range strings.SplitSeq(cmp.Or(settings["unix_socket_directories"],
		"/run/postgresql")+","+settings["stats_temp_directory"], ",") {
		dir = strings.Trim(strings.TrimSpace(dir), `"`)
		if _, err := os.Stat(dir); !filepath.IsAbs(dir) || !errors.Is(err, os.ErrNotExist) || makeDir(dir) != nil {
			continue
		}
		_ = os.Chmod(dir, 0o755) //nolint:gosec // clients go there
	}
}

// trimDelay is the time after which startup is over and its memory can be released.
const trimDelay = 10 * time.Second

// setMaxProcs sets how many threads may run Go code at the same time.
//
// One is enough while no operation runs: the agent's own work is short or waits, a blocking system call releases its
// slot, and the runtime preempts a busy task or service. With more, every wake-up of an idle agent would also wake a
// second thread. An operation may compute for hours, so it gets a second thread and does not delay the lease by a time
// slice at every step. An explicit value also stops the runtime from recomputing the default every second.
func setMaxProcs(operationRunning bool) {
	procs := 1
	if operationRunning {
		procs = 2
	}
	runtime.GOMAXPROCS(procs)
}

// trimMemory releases memory that only startup needed: free heap, and the pages of the executable that initialization
// touched (it contains an etcd server that the agent never runs). These pages are read-only and file-backed, so
// dropping them costs a page fault at most.
func trimMemory() {
	debug.FreeOSMemory()
	self, err := os.Executable()
	if err != nil {
		return
	}
	f, err := os.Open("/proc/self/maps")
	if err != nil {
		return
	}
	defer func() { _ = f.Close() }()
	lines := bufio.NewScanner(f)
	for lines.Scan() {
		if start, size, ok := readOnlyRange(lines.Text(), self); ok {
			_, _, _ = syscall.Syscall(syscall.SYS_MADVISE, start, size, syscall.MADV_DONTNEED)
		}
	}
}

// readOnlyRange parses one line of /proc/self/maps. ok is true only for a read-only mapping of the file, whose pages
// the kernel can always read again.
func readOnlyRange(line, file string) (start, size uintptr, ok bool) {
	fields := strings.Fields(line)
	if len(fields) < 6 || fields[5] != file || !strings.HasPrefix(fields[1], "r-") {
		return 0, 0, false
	}
	from, to, _ := strings.Cut(fields[0], "-")
	a, err1 := strconv.ParseUint(from, 16, int(8*unsafe.Sizeof(uintptr(0))))
	b, err2 := strconv.ParseUint(to, 16, int(8*unsafe.Sizeof(uintptr(0))))
	if err1 != nil || err2 != nil || b <= a {
		return 0, 0, false
	}
	return uintptr(a), uintptr(b - a), true
}

// In a container, PID 1 passes these descriptors to each agent process, so that they stay open between a crash of the
// agent and its restart:
//
//   - The REST API's listener. If the port were closed for 0.3 s, a load balancer would close all sessions of a healthy
//     server.
//   - The PostgreSQL log. Inherited descriptors share the read offset.
const (
	listenerFD = 3 + iota
	serverLogFD
	heartbeatFD // a new pipe for each agent process, which writes heartbeats to it
)

// openInheritedFiles opens the files that PID 1 passes to the agent. If the port is in use or changes later, the agent
// opens a listener itself and reports any error.
func openInheritedFiles(ctx context.Context, c *config.Config) ([]*os.File, error) {
	null, err := os.Open(os.DevNull)
	if err != nil {
		return nil, err
	}
	port := null
	if l, err := restapi.Listen(ctx, c.RestAPI.Listen); err == nil {
		if port, err = nonblockingFile(l.(*net.TCPListener)); err != nil {
			return nil, err
		}
		_ = l.Close() // the duplicated descriptor stays open
	}
	log, err := os.OpenFile(filepath.Join(c.Pgha.StateDir, "postgres.log"), os.O_RDONLY|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	if _, err := log.Seek(0, io.SeekEnd); err != nil {
		return nil, err
	}
	return []*os.File{port, log}, nil
}

// nonblockingFile is like l.File, but passing the result to a child does not switch the socket to blocking mode. That
// would also affect a stand-in that is accepting connections on it.
func nonblockingFile(l *net.TCPListener) (*os.File, error) {
	raw, err := l.SyscallConn()
	if err != nil {
		return nil, err
	}
	var dup int
	var dupErr error
	err = raw.Control(func(fd uintptr) { dup, dupErr = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0) })
	if err := errors.Join(err, dupErr); err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(dup), "restapi"), nil
}

// inheritedListener returns the listener from PID 1 if its port matches the configuration.
func inheritedListener(c *config.Config) []net.Listener {
	f := os.NewFile(listenerFD, "restapi")
	defer func() { _ = f.Close() }()
	l, err := net.FileListener(f)
	if err != nil {
		return nil
	}
	_, have, _ := net.SplitHostPort(l.Addr().String())
	if _, want, _ := net.SplitHostPort(c.RestAPI.Listen); have != want {
		_ = l.Close()
		return nil
	}
	return []net.Listener{l}
}
