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

// How a fencer ends, and how one of another build takes its place. That happens only while no server runs,
// and in an order in which each step may be the last:
//
//  1. The next fencer is started. It waits for the lock that this one holds. If there is none to be
//     started, this one stays.
//  2. This one starts no server any more, and leaves. Token, promise and policy are in the state file.
//  3. Its second sees that and ends; with a token armed not before the next fencer has taken that over.
//  4. The next one gets the lock, reads the file, and starts a second of its own.
//
// If the next one dies before it serves, the agent finds no fencer and starts one itself, as it does after
// any death. Until there is one, no server can be started.

// shutdown makes this process end after its answer, and start nothing before.
func (s *server) shutdown(successor bool) error {
	if s.inits {
		return errors.New("this fencer is the init process: it ends when the agent exits")
	}
	if s.dog.endless.Load() {
		return errors.New("this fencer keeps a watchdog device from resetting the machine, which would do so at its end")
	}
	s.opMu.Lock()
	defer s.opMu.Unlock()
	if err := s.nothingRuns(); err != nil {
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

// nothingRuns says that there is no server, and that this fencer may start one. Callers hold opMu.
func (s *server) nothingRuns() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.srv != nil:
		return fmt.Errorf("%w: postmaster %d", fencer.ErrRunning, s.srv.pid)
	case s.watch.busy():
		return fencer.ErrBusy
	case s.quitting:
		return errors.New("this fencer is leaving")
	}
	return nil
}

// startSuccessor starts the fencer that waits for this one's end. The program is taken from where this one
// was started: if this process is root, nobody else has a say in what becomes root.
func (s *server) startSuccessor() error {
	path, err := os.Executable()
	if err != nil {
		return fmt.Errorf("next fencer: %w", err)
	}
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("next fencer: %w", err)
	}
	defer func() { _ = null.Close() }()
	out := os.Stderr.Fd()
	c, err := s.reap.start(path, append([]string{os.Args[0]}, s.opts.commandLine()...), &syscall.ProcAttr{
		Dir: "/", Env: os.Environ(), Files: []uintptr{null.Fd(), out, out},
		Sys: &syscall.SysProcAttr{Setsid: true, AmbientCaps: sys.AmbientNetAdmin()}, // this one has let go of the ambient right
	})
	if err != nil {
		return fmt.Errorf("next fencer: %w", err)
	}
	s.log.Info("makes way for the next fencer", slog.Int("pid", c.pid), slog.String("program", path))
	return unix.Close(c.pidfd)
}
