package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/procfs"
)

// PIDFile holds the fields of postmaster.pid, which include the address of the server. The file remains after a crash,
// so its presence does not prove that a server is running.
type PIDFile struct {
	PID       int // zero if the first line is no number
	DataDir   string
	Port      string
	SocketDir string // first of unix_socket_directories; empty if none
	Host      string // first of listen_addresses; empty if none
	Single    bool   // single-user mode
	Status    string // starting, ready, standby or stopping
}

// errNoPID is returned when postmaster.pid contains no PID. PostgreSQL writes the PID immediately after creating the
// file, so an older file without one is the result of a power loss.
var errNoPID = errors.New("postmaster.pid contains no PID")

// ParsePIDFile parses postmaster.pid, or the lock file of a socket. Fields that have not been written yet are empty.
func ParsePIDFile(text string) PIDFile {
	lines := append(strings.Split(text, "\n"), make([]string, 8)...)
	line := func(i int) string { return strings.TrimSpace(lines[i]) }
	pid, err := strconv.Atoi(line(0)) // a single-user server writes a negative number
	if err != nil {
		pid = 0
	}
	return PIDFile{
		PID: max(pid, -pid), Single: pid < 0, DataDir: lines[1],
		Port: line(3), SocketDir: line(4), Host: line(5), Status: line(7),
	}
}

// ReadPIDFile reads the postmaster.pid of a data directory. It fails if the file has no PID.
func ReadPIDFile(dir string) (PIDFile, error) {
	b, err := fsutil.ReadSmall(filepath.Join(dir, "postmaster.pid"), fsutil.SmallFileMax)
	if err != nil {
		return PIDFile{}, err
	}
	pm := ParsePIDFile(string(b))
	if pm.PID == 0 {
		return PIDFile{}, fmt.Errorf("%w: it begins with %.20q", errNoPID, b)
	}
	return pm, nil
}

// ReadPIDFile reads the postmaster.pid of d.
func (d *Dir) ReadPIDFile() (PIDFile, error) { return ReadPIDFile(d.path) }

// Running reports whether a server is running on the data directory, regardless of how it was started. Single-user mode
// does not count.
func (d *Dir) Running() bool {
	pm, err := d.ReadPIDFile()
	return err == nil && !pm.Single && d.usesDataDir(pm.PID)
}

// pidFileIsStale reports whether postmaster.pid is too old to be in the middle of being written. It tolerates clock
// changes in either direction.
func (d *Dir) pidFileIsStale() bool {
	const written = 2 * time.Second
	info, err := os.Stat(d.Path("postmaster.pid"))
	return err == nil && time.Since(info.ModTime()).Abs() > written
}

// usesDataDir reports whether a process is alive and has the data directory as its working directory, as all PostgreSQL
// processes do. If that cannot be determined, it returns true.
func (d *Dir) usesDataDir(pid int) bool {
	if pid <= 0 || errors.Is(unix.Kill(pid, 0), unix.ESRCH) {
		return false
	}
	status, err := procfs.StatusOf(pid)
	if err != nil {
		return !errors.Is(err, os.ErrNotExist)
	}
	if !status.Alive() {
		return false
	}
	cwd, err := os.Stat(procfs.Path(pid, "cwd"))
	if err != nil {
		return true
	}
	dataDir, err := os.Stat(d.path)
	return err != nil || os.SameFile(cwd, dataDir)
}

// CheckInspectable returns an error if a postmaster runs whose working directory this process may not read. Linux
// denies that if the postmaster has another user or group, or a capability that this process lacks. The fencer
// identifies the server's processes by their working directory, so it could not fence such a server.
func (d *Dir) CheckInspectable() error {
	pm, err := d.ReadPIDFile()
	if err != nil {
		return nil //nolint:nilerr // no server is running
	}
	if _, err := os.Stat(procfs.Path(pm.PID, "cwd")); !errors.Is(err, fs.ErrPermission) {
		return nil // it can be inspected, or has exited
	}
	// After a reboot, the file may name any process.
	s, _ := procfs.StatusOf(pm.PID)
	if !s.Alive() || s.UID != os.Getuid() || s.Name != "postgres" && s.Name != "postmaster" {
		return nil
	}
	return errhint.With(fmt.Errorf("could not inspect the running PostgreSQL (PID %d), so it could not be fenced: "+
		"it has another group than the agent, or additional capabilities", pm.PID),
		"run the agent with the server's group, or stop PostgreSQL and let the agent start it")
}
