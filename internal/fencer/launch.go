package fencer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

const (
	dialInterval = 5 * time.Millisecond
	// LaunchTimeout bounds the start of a fencer.
	LaunchTimeout = 15 * time.Second
	relaunchAfter = 3 * time.Second
)

// CheckKernel returns an error if pidfd_open(2) is unavailable. The fencer tracks processes by pidfd and would
// otherwise mistake a running server for a stopped one.
func CheckKernel() error {
	fd, err := unix.PidfdOpen(os.Getpid(), 0)
	if err != nil {
		return fmt.Errorf("could not call pidfd_open: %w: pgha needs Linux 5.3 or later and, in a container, a "+
			"runtime that allows this system call", err)
	}
	return unix.Close(fd)
}

// dialOrLaunch connects to the fencer of the run directory and starts one if none is listening. If two agents do this
// concurrently, the later fencer fails to take the lock and exits.
func dialOrLaunch(ctx context.Context, opts Options) (*net.UnixConn, error) {
	if err := CheckKernel(); err != nil {
		return nil, err
	}
	if err := os.Mkdir(opts.Dir, 0o700); err != nil && !errors.Is(err, os.ErrExist) {
		return nil, fmt.Errorf("could not create the run directory: %w", err)
	}
	conn, err := sys.Dial(ctx, opts.Dir)
	if err == nil {
		return conn, nil
	}
	if !notListening(err) {
		return nil, err
	}
	if opts.Log != nil {
		opts.Log.Info("starting fencer", slog.String("run_dir", opts.Dir))
	}
	ctx, cancel := context.WithTimeout(ctx, LaunchTimeout)
	defer cancel()
	timeout := Now() + opts.LaunchDelay
	tick := time.NewTicker(dialInterval)
	defer tick.Stop()
	for launched := time.Duration(0); ; {
		// Launch again after a while: the new fencer may have lost the lock to a fencer that was about to exit.
		if Now() >= timeout && (launched == 0 || Now()-launched > relaunchAfter) {
			if launched == 0 && !opts.runDirLocked() && opts.dataDirLocked(10*sys.LockRetryInterval) {
				return nil, fmt.Errorf("%s: %w", opts.DataDir, ErrDataDirLocked) // the fencer would only log this
			}
			if err := launch(ctx, opts); err != nil {
				return nil, err
			}
			launched = Now()
		}
		conn, err = sys.Dial(ctx, opts.Dir)
		if err == nil || !notListening(err) {
			return conn, err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil, fmt.Errorf("the fencer was started but does not respond (see %s): %w",
				filepath.Join(opts.Dir, sys.LogName), err)
		}
	}
}

func notListening(err error) bool {
	return errors.Is(err, unix.ECONNREFUSED) || errors.Is(err, unix.ENOENT)
}

// launch starts a fencer that is not a child of the agent. An intermediate process starts it in a new session and
// exits, so the agent has nothing to reap later.
func launch(ctx context.Context, opts Options) error { return Launch(ctx, opts, CommandLine(opts)) }

// Launch starts a detached fencer with the given arguments and the capabilities of this process.
func Launch(ctx context.Context, opts Options, args []string) error {
	logFile, err := sys.OpenLog(filepath.Join(opts.Dir, sys.LogName))
	if err != nil {
		return fmt.Errorf("could not launch the fencer: %w", err)
	}
	defer func() { _ = logFile.Close() }()
	args = append(args, "--detach")
	cmd := exec.CommandContext(ctx, sys.SelfExe, args...) // the same build, even if the file has been replaced
	cmd.Args[0] = os.Args[0]                              // a recognizable name in ps
	if p := opts.Program; p != nil {
		cmd.Path = sys.DescriptorPath(sys.ProgramFD)
		cmd.Args[0] = p.file.Name()
		cmd.ExtraFiles = []*os.File{p.file}
	}
	cmd.Stdout, cmd.Stderr = logFile, logFile
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, AmbientCaps: sys.AmbientCapabilities()}
	if opts.Run == nil {
		opts.Run = (*exec.Cmd).Run
	}
	if err := opts.Run(cmd); err != nil {
		return fmt.Errorf("could not launch the fencer from %s (see %s): %w", cmd.Args[0], logFile.Name(), err)
	}
	return nil
}

// CommandLine returns the fencer's arguments, without the program name.
func CommandLine(opts Options) []string {
	args := []string{"--dir", sys.Absolute(opts.Dir), "--data-dir", sys.Absolute(opts.DataDir)}
	return append(args, opts.ExtraArgs...)
}
