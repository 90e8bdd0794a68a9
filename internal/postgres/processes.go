package postgres

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/procfs"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// Processes inspects the server's processes, lock files and log without SQL, and terminates single backends.
type Processes struct{ *instance }

// TerminateBackend is pg_terminate_backend for a server that no longer accepts connections. It reports whether the
// process existed. It never signals an unrelated process that has reused the PID.
func (p *Processes) TerminateBackend(postmaster, pid int) (bool, error) {
	return signalChild(postmaster, pid, unix.SIGTERM)
}

// SignalChildren sends a signal to the processes that a postmaster has started.
func SignalChildren(postmaster int, sig unix.Signal) error {
	var errs []error
	for _, pid := range procfs.Children(postmaster) {
		_, err := signalChild(postmaster, pid, sig)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// signalChild signals a process if it is a child of parent, and reports whether it was.
func signalChild(parent, pid int, sig unix.Signal) (bool, error) {
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return false, ignoreGone(pid, err)
	}
	defer func() { _ = unix.Close(fd) }()
	if status, _ := procfs.StatusOf(pid); status.State == 0 || status.Parent != parent {
		return false, nil // already exited
	}
	if err := unix.PidfdSendSignal(fd, sig, nil, 0); err != nil {
		return false, ignoreGone(pid, err)
	}
	return true, nil
}

// killDescendants kills the processes below pid. Each is stopped first, so that it does not react to the death of its
// children.
func killDescendants(pid int) {
	for _, child := range procfs.Children(pid) {
		if ok, _ := signalChild(pid, child, unix.SIGSTOP); ok {
			killDescendants(child)
			_, _ = signalChild(pid, child, unix.SIGKILL) // the caller checks the effect
		}
	}
}

func ignoreGone(pid int, err error) error {
	if errors.Is(err, unix.ESRCH) {
		return nil
	}
	return fmt.Errorf("could not signal process %d: %w", pid, err)
}

// RecoveryActivity returns the activity in the title of the startup process, or "" if it is unknown. It works before
// the server accepts connections.
func (p *Processes) RecoveryActivity(postmaster int) string {
	for _, title := range childTitles(postmaster) {
		if _, doing, ok := strings.Cut(title, "startup "); ok {
			return doing // "recovering 000000010000000000000003"
		}
	}
	return ""
}

// ReplayWriteCounter returns the number of bytes that the startup process has written, or zero if it is unknown.
func (p *Processes) ReplayWriteCounter(postmaster int) int64 {
	for pid, title := range childTitles(postmaster) {
		if strings.Contains(title, "startup recovering ") {
			return procfs.ActivityOf(pid).Written
		}
	}
	return 0
}

// ConnectingReceiver returns the PID of a WAL receiver that is still connecting, or zero. Once connected, its title
// shows the streaming position.
func (p *Processes) ConnectingReceiver(postmaster int) int {
	for pid, title := range childTitles(postmaster) {
		if strings.HasSuffix(title, "walreceiver") {
			return pid
		}
	}
	return 0
}

// ArchiverCall identifies the archiving of one file. The zero value means none.
type ArchiverCall struct {
	PID    int   // of archive_command, or of the archiver itself if it uses archive_library
	Marked int64 // when archive_status last changed, as it does after each file
}

// FinalArchiverCall returns the call that keeps a primary from exiting although it has written its shutdown checkpoint
// and sent all WAL.
func (p *Processes) FinalArchiverCall(postmaster int) (call ArchiverCall) {
	if c, err := p.Data.Control(); err != nil || c.State != wal.ShutDown {
		return ArchiverCall{}
	}
	for pid, title := range childTitles(postmaster) {
		switch {
		case strings.Contains(title, " walsender "):
			return ArchiverCall{}
		case strings.Contains(title, " archiver"):
			call = ArchiverCall{PID: pid}
			if status, err := os.Stat(p.Data.Path("pg_wal", "archive_status")); err == nil {
				call.Marked = status.ModTime().UnixNano()
			}
			if commands := procfs.Children(pid); len(commands) > 0 {
				call.PID = commands[0]
			}
		}
	}
	return call
}

// childTitles returns the process titles of the postmaster's children by PID.
func childTitles(postmaster int) map[int]string {
	titles := map[int]string{}
	for _, pid := range procfs.Children(postmaster) {
		if title := procfs.CommandLine(pid); strings.HasPrefix(title, "postgres:") {
			titles[pid] = title
		}
	}
	return titles
}

// Stopping reports whether the server is shutting down.
func (p *Processes) Stopping() bool {
	pm, err := p.Data.ReadPIDFile()
	return err == nil && pm.Status == "stopping"
}

var lockFileError = regexp.MustCompile(`lock file "([^"]+)" (?:is empty|already exists)|bogus data in lock file "([^"]+)"`)

// RemoveStaleLock removes a lock file if the server's output shows that this is why it exited, and no other server uses
// the file. A power loss can leave it empty or filled with garbage, and after a reboot its PID can belong to another
// process. It reports whether another start is worthwhile.
func (p *Processes) RemoveStaleLock(ctx context.Context, failure error) bool {
	start, exited := errors.AsType[*StartError](failure)
	if !exited {
		return false
	}
	m := lockFileError.FindStringSubmatch(fatalLines(start.Output))
	if m == nil {
		return false
	}
	path := m[1] + m[2]
	if !filepath.IsAbs(path) {
		path = p.Data.Path(path)
	}
	st, err := os.Lstat(path)
	if err != nil || time.Since(st.ModTime()).Abs() < lockWriteTime || p.Data.RequireStopped() != nil ||
		path != p.Data.Path("postmaster.pid") && !p.staleSocketLock(ctx, path) {
		return false
	}
	if err := fsutil.Remove(path); err != nil {
		p.log.Warn("could not remove a stale lock file; remove it manually", zap.String("path", path), zap.Error(err))
		return false
	}
	p.log.Warn("removed a stale lock file that prevented the start of PostgreSQL", zap.String("path", path))
	return true
}

// staleSocketLock reports whether path is the lock file of a Unix socket on which no server listens, and does not name
// the data directory of another server, which may be starting.
func (p *Processes) staleSocketLock(ctx context.Context, path string) bool {
	socket, isLock := strings.CutSuffix(path, ".lock")
	if !isLock || !strings.HasPrefix(filepath.Base(path), ".s.PGSQL.") { // the path comes from the log
		return false
	}
	content, err := fsutil.ReadSmall(path, fsutil.SmallFileMax)
	if err != nil {
		return false
	}
	if other := datadir.ParsePIDFile(string(content)).DataDir; other != "" && !sameFile(other, p.opt.DataDir) {
		if _, err := datadir.ReadPIDFile(other); !errors.Is(err, os.ErrNotExist) {
			return false
		}
	}
	conn, err := (&net.Dialer{Timeout: localConnectTimeout}).DialContext(ctx, "unix", socket)
	if err == nil {
		_ = conn.Close()
	}
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, os.ErrNotExist)
}

// CheckpointerActivity returns counters that change while a checkpoint or restartpoint advances. It works while the
// server refuses connections.
func (p *Processes) CheckpointerActivity(postmaster int) procfs.Activity {
	a := childActivity(postmaster, "checkpointer")
	a.Read = 0 // every wake-up reads from a signalfd
	return a
}

// ReplayActivity returns counters that change while the startup process replays WAL.
func (p *Processes) ReplayActivity(postmaster int) procfs.Activity {
	return childActivity(postmaster, "startup")
}

func childActivity(postmaster int, kind string) procfs.Activity {
	for pid, title := range childTitles(postmaster) {
		// The title is "postgres: CLUSTER_NAME: KIND ACTIVITY".
		if strings.Contains(title+" ", ": "+kind+" ") {
			return procfs.ActivityOf(pid)
		}
	}
	return procfs.Activity{}
}
