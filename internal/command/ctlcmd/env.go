package ctlcmd

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/term"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/base/buildinfo"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/wait"
)

// store is a connection to the consensus store.
type store interface {
	admin.Store
	Close() error
}

// env is the process environment of a command. Tests replace it.
type env struct {
	stdin          io.Reader
	stdout, stderr io.Writer
	// These control prompting (stdin), clearing the screen (stdout) and redrawing progress lines (stderr).
	stdinTTY, stdoutTTY, stderrTTY bool

	program string // the name under which the process was started
	command string // replaces "pghactl" in hints, unless it is empty
	ui      ui
	version string
	now     func() time.Time
	environ []string // NAME=value
	// sleep waits for the duration, or returns the context's error if the context ends first.
	sleep func(context.Context, time.Duration) error

	configDir string // usually ~/.config
	etcDir    string // /etc/pgha

	openStore func(context.Context, settings) (store, error)
	input     *bufio.Reader // buffers stdin for prompts
	// interrupted is closed by Ctrl-C.
	interrupted <-chan struct{}
	// edit opens a file in an editor and returns when the editor exits.
	edit func(ctx context.Context, path string) error
}

func osEnv() *env {
	return &env{
		stdin:     os.Stdin,
		stdout:    os.Stdout,
		stderr:    os.Stderr,
		stdinTTY:  isTerminal(os.Stdin),
		stdoutTTY: isTerminal(os.Stdout),
		stderrTTY: isTerminal(os.Stderr),
		program:   filepath.Base(os.Args[0]),
		command:   os.Getenv(commandVariable),
		ui:        chooseUI(os.Args[0]),
		version:   buildinfo.Version(),
		now:       time.Now,
		environ:   os.Environ(),
		sleep:     wait.For,
		configDir: userConfigDir(os.Getenv),
		etcDir:    "/etc/pgha",
		openStore: openStore,
		edit:      func(ctx context.Context, path string) error { return runEditor(ctx, os.Getenv, path) },
	}
}

func isTerminal(f *os.File) bool { return term.IsTerminal(int(f.Fd())) }

func userConfigDir(getenv func(string) string) string {
	if dir := getenv("XDG_CONFIG_HOME"); dir != "" {
		return dir
	}
	if home := getenv("HOME"); home != "" {
		return filepath.Join(home, ".config")
	}
	return ""
}

// runEditor opens the user's editor on the terminal.
func runEditor(ctx context.Context, getenv func(string) string, path string) error {
	words := strings.Fields(getenv("EDITOR"))
	if len(words) == 0 {
		for _, name := range []string{"editor", "vi"} {
			if found, err := exec.LookPath(name); err == nil {
				words = []string{found}
				break
			}
		}
	}
	if len(words) == 0 {
		return errhint.With(fmt.Errorf("no editor found"),
			"set EDITOR, or change individual settings with -s NAME=VALUE")
	}
	//nolint:forbidigo // killing the editor on cancellation is safe
	cmd := exec.CommandContext(ctx, words[0], append(words[1:], path)...)
	cmd.Stdin = os.Stdin
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("could not run editor %s: %w", words[0], err)
	}
	return nil
}

// getenv returns the value of an environment variable, or "" if it is not set.
func (e *env) getenv(name string) string {
	value := ""
	for _, entry := range e.environ {
		if n, v, ok := strings.Cut(entry, "="); ok && n == name {
			value = v // the last entry wins
		}
	}
	return value
}

// infof prints a line to standard error.
func (e *env) infof(format string, args ...any) {
	fmt.Fprintf(e.stderr, format+"\n", args...)
}

// requester returns the user's name, for the record of a role change.
func (e *env) requester() string {
	return cmp.Or(e.getenv("SUDO_USER"), e.getenv("USER"), e.getenv("LOGNAME"))
}
