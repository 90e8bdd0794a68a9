// Command pghactl inspects and administers a pgha cluster. It shows the state of the members, performs switchovers,
// edits the dynamic configuration, and restarts, reloads or reinitializes members.
//
// It also works with members that run Patroni, within the limits of docs/reference/patroni-compatibility.md.
//
// Results go to standard output and messages to standard error. The exit status is 0 on success, 1 if the operation
// failed or was refused, and 2 if the command line is invalid.
package main

import (
	"os"

	"github.com/pgha/pgha/internal/command/ctlcmd"
)

func main() { os.Exit(ctlcmd.Main()) }
