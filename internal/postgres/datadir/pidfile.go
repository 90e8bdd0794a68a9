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

// postmasterFile is postmaster.pid: where the server that holds this data directory can be
// reached. It stays behind after a crash, so it proves nothing by itself.
type PIDFile struct {
	PID       int
	Port      string
	SocketDir string // first of unix_socket_directories; empty if none
	Host      string // first of listen_addresses; empty if none
	Single    bool   // it is the session of a single user
	Status    string // starting, ready, standby or stopping
}

// errNoPID: postmaster.pid has no process id in it. A server writes it at once when it makes the file, so
// after a moment that is what a loss of power left.
var errNoPID = errors.New("no process id in postmaster.pid")

func (d *Dir) ReadPIDFile() (PIDFile, error) {
	b, err := os.ReadFile(d.Path("postmaster.pid"))
	if err != nil {
		return PIDFile{}, err
	}
	lines := append(strings.Split(string(b), "\n"), make([]string, 8)...) // it may not be complete yet
	pid, err := strconv.Atoi(strings.TrimSpace(lines[0]))
	if err != nil {
		return PIDFile{}, fmt.Errorf("%w: the first line is %.20q", errNoPID, lines[0])
	}
	// A single-user server writes its id as a negative number.
	line := func(i int) string { return strings.TrimSpace(lines[i]) }
	return PIDFile{PID: max(pid, -pid), Port: line(3), SocketDir: line(4), Host: line(5), Single: pid < 0, Status: line(7)}, nil
}

// Runs says that a server works on the data directory, whoever has started it. A session of a single user is none.
func (d *Dir) Running() bool {
	pm, err := d.ReadPIDFile()
	return err == nil && !pm.Single && d.holdsDataDir(pm.PID)
}

// oldPostmasterFile says that no server is writing postmaster.pid at this moment, whatever way the clock was set.
func (d *Dir) oldPostmasterFile() bool {
	const written = 2 * time.Second
	info, err := os.Stat(d.Path("postmaster.pid"))
	return err == nil && time.Since(info.ModTime()).Abs() > written
}

// holdsDataDir says whether a process of this id is alive and works in the data directory, as
// every process of a server does. Where that cannot be seen, it is taken to be.
func (d *Dir) holdsDataDir(pid int) bool {
	if pid <= 0 || errors.Is(unix.Kill(pid, 0), unix.ESRCH) {
		return false
	}
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return !errors.Is(err, os.ErrNotExist)
	}
	// The state follows the command name, which is in parentheses and may hold any byte.
	rest := strings.TrimPrefix(string(b[bytes.LastIndexByte(b, ')')+1:]), " ")
	if strings.HasPrefix(rest, "Z") || strings.HasPrefix(rest, "X") {
		return false
	}
	cwd, err := os.Stat(fmt.Sprintf("/proc/%d/cwd", pid))
	if err != nil {
		return true
	}
	own, err := os.Stat(d.path)
	return err != nil || os.SameFile(cwd, own)
}
