package daemon

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
)

// The fake postmaster models the worst case: its children have their own sessions, ignore SIGTERM and outlive it. It
// maintains postmaster.pid and pg_control like a real one.

// runFakePostmaster takes the data directory and the number of children. SIGINT makes it exit immediately and leave its
// children behind, SIGTERM is ignored, and SIGUSR1 promotes it if the promote file exists.
func runFakePostmaster(args []string) error {
	dir := args[0]
	children, err := strconv.Atoi(args[1])
	if err != nil {
		return err
	}
	if err := os.Chdir(dir); err != nil {
		return err
	}
	signals := make(chan os.Signal, 16)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGUSR1, syscall.SIGHUP)
	pidFile := fmt.Sprintf("%d\n%s\n%d\n5432\n", os.Getpid(), dir, time.Now().Unix())
	if err := os.WriteFile("postmaster.pid", []byte(pidFile), 0o600); err != nil {
		return err
	}
	state := uint32(controlInProduction)
	if _, err := os.Stat(standbySignal); err == nil {
		state = 5
	}
	if err := writeControl(dir, state); err != nil {
		return err
	}
	for range children {
		if _, err := spawnBackend(""); err != nil {
			return err
		}
	}
	if err := os.WriteFile("ready", nil, 0o600); err != nil {
		return err
	}
	for sig := range signals {
		switch sig {
		case syscall.SIGINT:
			return nil
		case syscall.SIGUSR1:
			if os.Remove(promoteFile) != nil {
				continue
			}
			if err := errors.Join(os.Remove(standbySignal), writeControl(dir, controlInProduction)); err != nil {
				return err
			}
		}
	}
	return nil
}

// runFakeBackend ignores SIGTERM and starts one child outside the data directory.
func runFakeBackend(args []string) error {
	signal.Ignore(syscall.SIGTERM, syscall.SIGHUP, syscall.SIGINT)
	if len(args) == 0 {
		if _, err := spawnBackend("/"); err != nil {
			return err
		}
	}
	for {
		_ = unix.Pause()
	}
}

func spawnBackend(dir string) (int, error) {
	args := []string{"fake-backend"}
	if dir != "" {
		args = append(args, "far")
	}
	cmd := exec.CommandContext(context.Background(), "/proc/self/exe", args...)
	cmd.Dir = dir
	cmd.Env = os.Environ()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return 0, err
	}
	return cmd.Process.Pid, nil
}

// writeControl sets the state in pg_control and changes other bytes too, as PostgreSQL does.
func writeControl(dir string, state uint32) error {
	head := make([]byte, 8192)
	binary.NativeEndian.PutUint32(head[controlStateOffset:], state)
	binary.NativeEndian.PutUint64(head[24:], uint64(time.Now().UnixNano()))
	return os.WriteFile(filepath.Join(dir, "global", "pg_control"), head, 0o600)
}

// runFakeAgent takes the run directory, the data directory, the arm number and the lease duration. It connects, arms,
// renews three times per lease and prints each step.
func runFakeAgent(args []string) error {
	ctx := context.Background()
	lease, err := time.ParseDuration(args[3])
	if err != nil {
		return err
	}
	arm, err := strconv.ParseUint(args[2], 10, 64)
	if err != nil {
		return err
	}
	c, _, err := fencer.Connect(ctx, fencer.Options{Dir: args[0], DataDir: args[1]}, fencer.Hello{Name: memberName})
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	if err := c.Arm(ctx, fencer.Token{Arm: arm, Until: fencer.Now() + lease}); err != nil {
		return err
	}
	fmt.Println("armed")
	for tick := range time.Tick(lease / 3) {
		_ = tick
		if err := c.Renew(ctx, arm, 1, fencer.Now()+lease); err != nil {
			fmt.Println("refused", strings.ReplaceAll(err.Error(), "\n", " "))
			return err
		}
		fmt.Println("renewed")
	}
	return nil
}

// runTestInit takes the run directory, the data directory and the agent command.
func runTestInit(args []string) error {
	if err := syscall.Mount("proc", "/proc", "proc", 0, ""); err != nil {
		return fmt.Errorf("mount proc: %w", err)
	}
	code, err := RunInit(context.Background(), InitOptions{
		ServerOptions: ServerOptions{Dir: args[0], DataDir: args[1], ScanOnly: true},
		Command:       args[2:],
		StopTimeout:   5 * time.Second,
	})
	fmt.Println("init exited with", code, err)
	os.Exit(code)
	return nil
}
