package setup

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"
)

const commandTimeout = 2 * time.Minute

// run returns the trimmed standard output of a command. Its error includes the command's standard error.
func run(ctx context.Context, name string, args ...string) (string, error) {
	return runWithInput(ctx, nil, name, args...)
}

func runWithInput(ctx context.Context, input io.Reader, name string, args ...string) (string, error) {
	return runWithin(ctx, commandTimeout, input, name, args...)
}

func runWithin(
	ctx context.Context, timeout time.Duration, input io.Reader, name string, args ...string,
) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return output(newCommand(ctx, input, name, args...))
}

func newCommand(ctx context.Context, input io.Reader, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...) //nolint:forbidigo // Cancel is set below
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // a process of postgres must not get root's terminal
	cmd.Stdin = input
	cmd.WaitDelay = time.Second
	cmd.Dir = "/" // the user postgres may not be able to enter the current directory
	// PGHOST and similar variables would redirect the inspection to another server.
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "LC_ALL=C"}
	return cmd
}

func output(cmd *exec.Cmd) (string, error) {
	out, err := cmd.Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("%s: %w: %s", cmd.Args[0], err, strings.TrimSpace(string(exit.Stderr)))
	}
	return strings.TrimSpace(string(out)), err
}

// runAsPostgres is like run for the user postgres. Root must not follow a link that it finds in that user's directories.
func runAsPostgres(ctx context.Context, command ...string) (string, error) {
	return run(ctx, "runuser", append([]string{"-u", "postgres", "--"}, command...)...)
}

func postgresCanWrite(ctx context.Context, dir string) bool {
	_, err := runAsPostgres(ctx, "test", "-w", dir)
	return err == nil
}

// runSelf sends request to another process of this program, which gives up root's privileges, and decodes its output
// into result unless that is nil.
func runSelf(ctx context.Context, command string, request, result any) error {
	return runSelfWithin(ctx, commandTimeout, command, request, result)
}

func runSelfWithin(ctx context.Context, timeout time.Duration, command string, request, result any) error {
	input, err := json.Marshal(request)
	if err != nil {
		return err
	}
	out, err := runWithin(ctx, timeout, bytes.NewReader(input), "/proc/self/exe", command)
	if err != nil || result == nil {
		return err
	}
	return json.Unmarshal([]byte(out), result)
}
