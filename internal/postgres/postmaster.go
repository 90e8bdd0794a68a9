package postgres

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// postmasterFile is postmaster.pid: where the server that holds this data directory can be
// reached. It stays behind after a crash, so it proves nothing by itself.
type postmasterFile struct {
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

func (s *Server) readPostmasterFile() (postmasterFile, error) {
	b, err := os.ReadFile(s.inData("postmaster.pid"))
	if err != nil {
		return postmasterFile{}, err
	}
	lines := append(strings.Split(string(b), "\n"), make([]string, 8)...) // it may not be complete yet
	pid, err := strconv.Atoi(strings.TrimSpace(lines[0]))
	if err != nil {
		return postmasterFile{}, fmt.Errorf("%w: the first line is %.20q", errNoPID, lines[0])
	}
	// A single-user server writes its id as a negative number.
	line := func(i int) string { return strings.TrimSpace(lines[i]) }
	return postmasterFile{PID: max(pid, -pid), Port: line(3), SocketDir: line(4), Host: line(5), Single: pid < 0, Status: line(7)}, nil
}

// ListensOn is where the running server is reached, as it was started: its addresses and its port. Of one that was started by hand only the
// first address is known. Empty: not known. The configuration may say something else by now, which counts from the next start.
func (s *Server) ListensOn() (hosts []string, port string) {
	pm, err := s.readPostmasterFile()
	if err != nil {
		return nil, ""
	}
	started, _ := os.ReadFile(s.inData("postmaster.opts")) // each argument is in double quotes
	if hosts, _ = ListensBy(strings.Split(string(started), `"`)); len(hosts) == 0 {
		hosts = []string{pm.Host}
	}
	return hosts, pm.Port
}

// Runs says that a server works on the data directory, whoever has started it. A session of a single user is none.
func (s *Server) Runs() bool {
	pm, err := s.readPostmasterFile()
	return err == nil && !pm.Single && s.holdsDataDir(pm.PID)
}

// Stopping says that the server has been told to shut down.
func (s *Server) Stopping() bool {
	pm, err := s.readPostmasterFile()
	return err == nil && pm.Status == "stopping"
}

// oldPostmasterFile says that no server is writing postmaster.pid at this moment, whatever way the clock was set.
func (s *Server) oldPostmasterFile() bool {
	const written = 2 * time.Second
	info, err := os.Stat(s.inData("postmaster.pid"))
	return err == nil && time.Since(info.ModTime()).Abs() > written
}

// holdsDataDir says whether a process of this id is alive and works in the data directory, as
// every process of a server does. Where that cannot be seen, it is taken to be.
func (s *Server) holdsDataDir(pid int) bool {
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
	own, err := os.Stat(s.opt.DataDir)
	return err != nil || os.SameFile(cwd, own)
}

// EndBackend does what pg_terminate_backend does, for a server that takes no sessions any more. It says whether there was such a
// process: a number that was given to another one since is left alone.
func (s *Server) EndBackend(postmaster, pid int) (bool, error) {
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return false, ignoreGone(pid, err)
	}
	defer func() { _ = unix.Close(fd) }()
	status, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/status")
	if err != nil || !bytes.Contains(status, []byte("\nPPid:\t"+strconv.Itoa(postmaster)+"\n")) {
		return false, nil // it has ended
	}
	if err := unix.PidfdSendSignal(fd, unix.SIGTERM, nil, 0); err != nil {
		return false, ignoreGone(pid, err)
	}
	return true, nil
}

func ignoreGone(pid int, err error) error {
	if errors.Is(err, unix.ESRCH) {
		return nil
	}
	return fmt.Errorf("end process %d: %w", pid, err)
}

// Recovering says what a server that does not accept connections yet is reading; empty: not known.
func (s *Server) Recovering(postmaster int) string {
	for _, title := range childTitles(postmaster) {
		if _, doing, ok := strings.Cut(title, "startup "); ok {
			return doing // "recovering 000000010000000000000003"
		}
	}
	return ""
}

// ReplayWrote is how many bytes the startup process has written so far; empty: not known.
func (s *Server) ReplayWrote(postmaster int) string {
	for pid, title := range childTitles(postmaster) {
		if strings.Contains(title, "startup recovering ") {
			counts, _ := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid))
			return string(regexp.MustCompile(`wchar: \d+`).Find(counts))
		}
	}
	return ""
}

// ReceiverConnects is the process of a walreceiver that has not been connected yet: it would say what it streams. Zero: there is none.
func (s *Server) ReceiverConnects(postmaster int) int {
	for pid, title := range childTitles(postmaster) {
		if strings.HasSuffix(title, "walreceiver") {
			return pid
		}
	}
	return 0
}

// children are the processes that a process has started itself and that run; none: that cannot be told, perhaps.
func children(pid int) []string {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", pid, pid))
	if err != nil {
		return nil
	}
	return strings.Fields(string(b))
}

// childTitles are what the postmaster's own processes say that they do.
func childTitles(postmaster int) map[int]string {
	titles := map[int]string{}
	for _, pid := range children(postmaster) {
		line, err := os.ReadFile("/proc/" + pid + "/cmdline")
		if title := strings.TrimRight(string(line), "\x00 "); err == nil && strings.HasPrefix(title, "postgres:") {
			n, _ := strconv.Atoi(pid)
			titles[n] = title
		}
	}
	return titles
}
