// Command pghactl inspects and administers a pgha cluster. It shows the state of the members, performs switchovers,
// edits the dynamic configuration, and restarts, reloads or reinitializes members.
//
// The operations are implemented in internal/admin. This package parses the command line, prompts and prints. It also
// works with members that run Patroni, within the limits of rows D and R of docs/reference/patroni-compatibility.md.
//
// Results go to standard output and messages to standard error. The exit status is 0 on success, 1 if the operation
// failed or was refused, and 2 if the command line is invalid.
package main

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"

	"github.com/pgha/pgha/internal/base/safetext"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	e := osEnv()
	e.patronictl = invokedAsPatronictl(os.Args[0])
	code := run(ctx, e, os.Args[1:])
	stop()
	os.Exit(code)
}

// run executes one command line, prints its error if there is one, and returns the exit status.
func run(ctx context.Context, e *env, args []string) int {
	// Names and messages come from the store, the members and the databases, and must not control the terminal.
	e.stdout, e.stderr = safetext.NewWriter(e.stdout, e.stdoutTTY), safetext.NewWriter(e.stderr, e.stderrTTY)
	root := newRootCmd(e)
	root.SetArgs(renameShorthands(root, args))
	root.SetIn(e.stdin)
	root.SetOut(e.stdout)
	root.SetErr(e.stderr)
	err := root.ExecuteContext(ctx)
	if err != nil && !errors.Is(err, errDrift) {
		e.printError(e.stderr, err)
	}
	return exitCode(err)
}
