// Package fencercmd implements pgha-fencer. It is a separate program, so that the processes on which safety depends
// contain no client of a consensus store or of PostgreSQL, and need little memory.
package fencercmd

import (
	"context"
	"fmt"
	"os"

	"github.com/pgha/pgha/internal/base/buildinfo"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/command/logging"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/daemon"
)

const usage = `pgha-fencer starts PostgreSQL, and kills it before the leader lease ends.
Do not run it yourself: pgha-agent starts it, and expects it in its own directory.`

// Main runs the command in os.Args, and returns the exit status.
func Main() int {
	switch {
	case len(os.Args) == 1:
		fmt.Fprintln(os.Stderr, usage)
		return 2
	case os.Args[1] == "--help", os.Args[1] == "-h":
		fmt.Fprintln(os.Stdout, usage)
		return 0
	case os.Args[1] == "--version":
		fmt.Fprintln(os.Stdout, fencer.ProgramName, buildinfo.Version())
		return 0
	case os.Geteuid() == 0:
		fmt.Fprintln(os.Stderr,
			"pgha-fencer: error: the fencer does not run as root: start the agent, which starts the fencer")
		return 1
	}
	// A process that was started through /proc/self/exe would appear as "exe" in top.
	_ = os.WriteFile("/proc/self/comm", []byte(fencer.ProgramName), 0)
	log := logging.NewStderr(logging.Inherited())
	defer logging.Flush(log)
	status, err := daemon.Main(context.Background(), buildinfo.Version(), logging.Handler(log.Named("fencer")),
		os.Args[1:])
	if err != nil {
		fmt.Fprintln(os.Stderr, "pgha-fencer: error: "+safetext.Line(err.Error()))
		return 1
	}
	return status
}
