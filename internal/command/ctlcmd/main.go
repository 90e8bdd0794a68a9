// Package ctlcmd implements pghactl. It parses the command line, prompts and prints. The operations are in package
// admin and in the features.
package ctlcmd

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/base/safetext"
)

// Main runs the command in os.Args, and returns the exit status.
func Main() int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	ctx, interrupt := context.WithCancel(ctx)
	defer interrupt()
	e := osEnv()
	if err := e.followPlugin(interrupt); err != nil {
		e.ui.printError(e.stderr, err)
		return exitFailed
	}
	return run(ctx, e, os.Args[1:])
}

// run executes one command line, prints its error if there is one, and returns the exit status.
func run(ctx context.Context, e *env, args []string) int {
	// Names and messages come from the store, the members and the databases, and must not control the terminal.
	e.stdout, e.stderr = safetext.NewWriter(e.stdout, e.stdoutTTY), safetext.NewWriter(e.stderr, e.stderrTTY)
	newRoot := newRootCmd
	switch e.program {
	case pluginCompleter:
		newRoot, args = newPluginCmd, append([]string{cobra.ShellCompRequestCmd}, args...)
	case pluginProgram:
		newRoot = newPluginCmd
	}
	e.stderr = e.renameCommands(e.stderr, e.stderrTTY)
	root := newRoot(e)
	root.SetArgs(renameShorthands(root, args))
	root.SetIn(e.stdin)
	root.SetOut(e.stdout)
	root.SetErr(e.stderr)
	e.interrupted = ctx.Done()
	err := root.ExecuteContext(ctx)
	if status, ok := err.(podExitError); ok { //nolint:errorlint // a wrapping error has more to report
		return int(status)
	}
	if err != nil && !errors.Is(err, errDrift) {
		e.ui.printError(e.stderr, err)
	}
	if err != nil && ctx.Err() != nil && !errors.Is(err, errAborted) {
		e.infof("interrupted: an accepted request continues; before you repeat the command, run: pghactl list")
	}
	return exitCode(err)
}
