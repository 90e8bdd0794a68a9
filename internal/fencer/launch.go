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
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

const (
	dialEvery = 5 * time.Millisecond
	// LaunchTimeout bounds the start of a fencer.
	LaunchTimeout = 15 * time.Second
	relaunchAfter = 3 * time.Second
)

// KernelSuffices says why no fencer can work here. It takes hold of processes by pidfd, and would take a server for none without.
func KernelSuffices() error {
	fd, err := unix.PidfdOpen(os.Getpid(), 0)
	if err != nil {
		return fmt.Errorf("pidfd_open: %w: pgha needs Linux 5.3 or later, and in a container a runtime that allows this call", err)
	}
	return unix.Close(fd)
}

// dialOrLaunch connects to the fencer of the run directory, and starts one if none listens. Two
// agents may do this at once: the second fencer finds the lock taken and leaves.
func dialOrLaunch(ctx context.Context, opts Options) (*net.UnixConn, error) {
	if err := KernelSuffices(); err != nil {
		return nil, err
	}
	if (sys.Owner{UID: opts.UID, GID: opts.GID}).Foreign() && !sys.CanKill() {
		return nil, errors.New("root without CAP_KILL cannot end PostgreSQL, which is another user's: leave it in CapabilityBoundingSet=, or start the agent as that user")
	}
	if err := makeRunDir(opts); err != nil {
		return nil, err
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
	patience := Now() + opts.Patience
	tick := time.NewTicker(dialEvery)
	defer tick.Stop()
	for launched := time.Duration(0); ; {
		// Again after a while: the one that was started may have found the lock taken by one that
		// was about to leave.
		if Now() >= patience && (launched == 0 || Now()-launched > relaunchAfter) {
			if launched == 0 && !opts.runDirTaken() && opts.dataTaken(10*sys.LockRetryInterval) {
				return nil, fmt.Errorf("%s: %w", opts.DataDir, ErrClaimed) // its log alone would tell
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
			return nil, fmt.Errorf("started fencer does not answer (see %s): %w",
				filepath.Join(opts.Dir, sys.LogName), err)
		}
	}
}

func notListening(err error) bool {
	return errors.Is(err, unix.ECONNREFUSED) || errors.Is(err, unix.ENOENT)
}

func makeRunDir(opts Options) error {
	err := os.Mkdir(opts.Dir, 0o700)
	if errors.Is(err, os.ErrExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("make run directory: %w", err)
	}
	if os.Geteuid() == 0 && opts.UID > 0 {
		if err := os.Lchown(opts.Dir, opts.UID, opts.GID); err != nil {
			return fmt.Errorf("make run directory: %w", err)
		}
	}
	return nil
}

// launch starts the fencer so that it is no child of the agent: the first process starts the real
// one in a session of its own and exits. The agent has nothing to reap later.
func launch(ctx context.Context, opts Options) error { return Launch(ctx, opts, CommandLine(opts)) }

// Launch starts a detached fencer with the given arguments.
func Launch(ctx context.Context, opts Options, args []string) error {
	binary := opts.Binary
	if binary == "" {
		binary = sys.SelfExe // the same build, whatever lies in its place by now
	}
	logFile, err := sys.Owner{UID: opts.UID, GID: opts.GID}.OpenLog(filepath.Join(opts.Dir, sys.LogName))
	if err != nil {
		return fmt.Errorf("launch fencer: %w", err)
	}
	defer func() { _ = logFile.Close() }()
	args = append(args, "--detach")
	cmd := exec.CommandContext(ctx, binary, args...)
	if binary == sys.SelfExe {
		cmd.Args[0] = os.Args[0] // a name that people know
	}
	cmd.Stdout, cmd.Stderr = logFile, logFile
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("launch fencer: %s (see %s): %w", binary, logFile.Name(), err)
	}
	return nil
}

// CommandLine are the arguments after the program's name.
func CommandLine(opts Options) []string {
	args := []string{
		"fencer", "--dir", sys.Absolute(opts.Dir), "--data-dir", sys.Absolute(opts.DataDir),
		"--uid", strconv.Itoa(opts.UID), "--gid", strconv.Itoa(opts.GID),
	}
	return append(args, opts.ExtraArgs...)
}

// As runs fn with the file system rights of a user, if this process is root: the names that it is given are that user's
// to choose.
func As(uid, gid int, fn func() error) error { return sys.Owner{UID: uid, GID: gid}.Do(fn) }

// DropWireRight drops CAP_NET_ADMIN, which only the fencer needs, from this process and its future children. An agent
// calls it once its fencer is running.
func DropWireRight() error { return sys.DropNetAdmin() }
