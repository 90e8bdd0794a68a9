package datadir

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// PIDFile holds the fields of postmaster.pid, which include the address of the server. The file remains after a crash,
// so its presence does not prove that a server is running.
type PIDFile struct {
	PID       int
	Port      string
	SocketDir string // first of unix_socket_directories; empty if none
	Host      string // first of listen_addresses; empty if none
	Single    bool   // single-user mode
	Status    string // starting, ready, standby or stopping
}

// errNoPID is returned when postmaster.pid contains no PID. PostgreSQL writes the PID immediately after creating the
// file, so an older file without one is the result of a power loss.
var errNoPID = errors.New("postmaster.pid contains no PID")

// ReadPIDFile reads postmaster.pid. Fields that have not been written yet are empty.
func (d *Dir) ReadPIDFile() (PIDFile, error) {
	b, err := os.ReadFile(d.Path("postmaster.pid"))
	if err != nil {
		return PIDFile{}, err
	}
	lines := append(strings.Split(string(b), "\n"), make([]string, 8)...) // the file may be incomplete
	pid, err := strconv.Atoi(strings.TrimSpace(lines[0]))
	if err != nil {
		return PIDFile{}, fmt.Errorf("%w: the first line is %.20q", errNoPID, lines[0])
	}
	// A single-user server writes its PID as a negative number.
	line := func(i int) string { return strings.TrimSpace(lines[i]) }
	return PIDFile{
		PID: max(pid, -pid), Port: line(3), SocketDir: line(4), Host: line(5), Single: pid < 0, Status: line(7),
	}, nil
}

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
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return !errors.Is(err, os.ErrNotExist)
	}
	// The state follows the command name, which is in parentheses and may contain any byte.
	rest := strings.TrimPrefix(string(b[bytes.LastIndexByte(b, ')')+1:]), " ")
	if strings.HasPrefix(rest, "Z") || strings.HasPrefix(rest, "X") {
		return false
	}
	cwd, err := os.Stat(fmt.Sprintf("/proc/%d/cwd", pid))
	if err != nil {
		return true
	}
	dataDir, err := os.Stat(d.path)
	return err != nil || os.SameFile(cwd, dataDir)
}
