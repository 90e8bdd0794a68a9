package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/buildinfo"
)

// store is the part of the consensus store that an operator's tool needs.
type store interface {
	admin.Store
	Close() error
}

// env is the world around a command. Tests give another one.
type env struct {
	stdin          io.Reader
	stdout, stderr io.Writer
	// stdinTTY says whether questions can be asked, stderrTTY whether a line may be redrawn,
	// stdoutTTY whether the screen may be cleared.
	stdinTTY, stdoutTTY, stderrTTY bool

	patronictl bool   // called by that name
	version    string // of this program
	now        func() time.Time
	environ    []string // NAME=value
	// pause waits; it returns early, with the context's error, when the context ends.
	sleep func(context.Context, time.Duration) error

	configDir string // of the user: ~/.config
	etcDir    string // /etc/pgha

	openStore func(context.Context, settings) (store, error)
	input     *bufio.Reader // stdin, as all questions of a command read it
	// edit opens an editor on a file and returns when the user has closed it.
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
		version:   buildinfo.Version(),
		now:       time.Now,
		environ:   os.Environ(),
		sleep:     admin.Sleep,
		configDir: userConfigDir(os.Getenv),
		etcDir:    "/etc/pgha",
		openStore: openEtcd,
		edit:      func(ctx context.Context, path string) error { return runEditor(ctx, os.Getenv, path) },
	}
}

func isTerminal(f *os.File) bool {
	_, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS)
	return err == nil
}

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
		return admin.WithHint(fmt.Errorf("no editor found"),
			"set EDITOR, or change single values with -s NAME=VALUE")
	}
	cmd := exec.CommandContext(ctx, words[0], append(words[1:], path)...) //nolint:forbidigo // an editor may be killed
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("run editor %s: %w", words[0], err)
	}
	return nil
}

// getenv is the value of an environment variable, empty if it is not set.
func (e *env) getenv(name string) string {
	value := ""
	for _, entry := range e.environ {
		if n, v, ok := strings.Cut(entry, "="); ok && n == name {
			value = v // the last one counts
		}
	}
	return value
}

// say prints talk.
func (e *env) infof(format string, args ...any) {
	fmt.Fprintf(e.stderr, format+"\n", args...)
}
