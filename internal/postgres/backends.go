package postgres

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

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

// Stopping says that the server has been told to shut down.
func (s *Server) Stopping() bool {
	pm, err := s.Data.ReadPIDFile()
	return err == nil && pm.Status == "stopping"
}
