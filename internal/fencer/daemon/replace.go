package daemon

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

// A fencer is replaced by another build only while no server is running. The steps are ordered so that a crash after
// any of them is safe:
//
//   - The successor is started and waits for the lock that this fencer holds. If it cannot be started, this fencer
//     stays.
//   - This fencer stops accepting starts and exits. The token, the promise and the policy are in the state file.
//   - Its backup fencer exits. If a token is armed, it first waits until the successor has taken over.
//   - The successor takes the lock, reads the file and starts a new backup fencer.
//
// If the successor dies before it is ready, the agent starts a fencer as after any crash. No server can be started
// until then.

// shutdown makes the process exit after the response is sent, and rejects starts until then.
func (s *server) shutdown(successor bool) error {
	if s.isInit {
		return errors.New("the fencer is PID 1 and exits only with the agent")
	}
	if s.watchdog.noWayOut.Load() {
		return errors.New("the fencer holds a watchdog device that cannot be disabled; exiting would reset the machine")
	}
	s.opMu.Lock()
	defer s.opMu.Unlock()
	if err := s.checkNoServer(); err != nil {
		return err
	}
	if successor {
		if err := s.startSuccessor(); err != nil {
			return err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.quitting = true
	return nil
}

// checkNoServer returns nil if no server is running and this fencer may start one. The caller must hold opMu.
func (s *server) checkNoServer() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.srv != nil:
		return fmt.Errorf("%w: postmaster %d", fencer.ErrRunning, s.srv.pid)
	case s.watch.busy():
		return fencer.ErrBusy
	case s.quitting:
		return errors.New("the fencer is shutting down")
	}
	return nil
}

// startSuccessor starts the fencer that replaces this one. It executes this process's original path, so a client cannot
// choose what runs with the fencer's capabilities.
func (s *server) startSuccessor() error {
	path, err := os.Executable()
	if err != nil {
		return fmt.Errorf("could not start the replacement fencer: %w", err)
	}
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("could not start the replacement fencer: %w", err)
	}
	defer func() { _ = null.Close() }()
	out := os.Stderr.Fd()
	c, err := s.reap.start(path, append([]string{os.Args[0]}, s.opts.commandLine()...), &syscall.ProcAttr{
		Dir: "/", Env: os.Environ(), Files: []uintptr{null.Fd(), out, out},
		Sys: &syscall.SysProcAttr{Setsid: true, AmbientCaps: sys.AmbientCapabilities()},
	})
	if err != nil {
		return fmt.Errorf("could not start the replacement fencer: %w", err)
	}
	s.log.Info("handing over to the replacement fencer", slog.Int("pid", c.pid), slog.String("program", path))
	return unix.Close(c.pidfd)
}
