package daemon

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"syscall"

	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

// Main runs a fencer process. args are its arguments without the program name, as built by package fencer or by another
// fencer, and version is the build version. The exit status is that of RunInit, or else zero.
func Main(ctx context.Context, version string, log slog.Handler, args []string) (status int, err error) {
	cmd, err := parseCommand(args)
	if err != nil {
		return 0, err
	}
	cmd.opts.Version, cmd.opts.Log = version, slog.New(log)
	if cmd.init {
		return RunInit(ctx, InitOptions{ServerOptions: cmd.opts, Command: cmd.agent, Files: inherit(cmd.agentFDs)})
	}
	cmd.opts.Log = cmd.opts.Log.With(slog.Int("fencer_pid", os.Getpid()))
	switch {
	case cmd.detach:
		return 0, detach(args)
	case cmd.backup:
		return 0, runBackup(cmd.opts)
	default:
		return 0, Run(ctx, cmd.opts)
	}
}

// inherit takes over descriptors, so that only the children to which they are passed receive them.
func inherit(descriptors []int) (files []*os.File) {
	for _, fd := range descriptors {
		syscall.CloseOnExec(fd)
		files = append(files, os.NewFile(uintptr(fd), "inherited file"))
	}
	return files
}

type command struct {
	opts                 ServerOptions
	detach, backup, init bool
	agent                []string // with init: the agent's program and arguments
	agentFDs             []int
}

func parseCommand(args []string) (command, error) {
	var c command
	flags := flag.NewFlagSet("fencer", flag.ContinueOnError)
	flags.SetOutput(io.Discard)
	flags.StringVar(&c.opts.Dir, "dir", "", "run directory of the member")
	flags.StringVar(&c.opts.DataDir, "data-dir", "", "PostgreSQL data directory")
	flags.DurationVar(&c.opts.UnarmedGrace, "unarmed-grace", 0, "how long a server may be writable without a token")
	flags.DurationVar(&c.opts.AdoptGrace, "adopt-grace", 0,
		"like --unarmed-grace, for a server that was already writable when adopted")
	flags.DurationVar(&c.opts.IdleExit, "idle-exit", 0, "exit after this long without an agent or a server")
	flags.BoolVar(&c.opts.ScanOnly, "scan-only", false, "do not use cgroups")
	flags.BoolVar(&c.opts.NoBackup, "no-backup", false, "do not run a backup fencer")
	flags.StringVar(&c.opts.OOMScore, "oom-score", "", "oom_score_adj of the server (default: that of this process)")
	flags.BoolVar(&c.detach, "detach", false, "start the fencer in the background and exit")
	flags.BoolVar(&c.backup, "backup", false, "run as the backup fencer (internal)")
	flags.BoolVar(&c.init, "init", false, "run as PID 1 of a container; the other arguments are the agent's command")
	flags.Func("agent-fd", "with --init: a descriptor to pass to each agent process", func(text string) error {
		fd, err := strconv.Atoi(text)
		c.agentFDs = append(c.agentFDs, fd)
		return err
	})
	if err := flags.Parse(args); err != nil {
		return command{}, err
	}
	if c.init {
		c.agent = flags.Args()
	} else if flags.NArg() > 0 {
		return command{}, fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	if c.opts.Dir == "" || c.opts.DataDir == "" {
		return command{}, errors.New("--dir and --data-dir are required")
	}
	return c, nil
}

// commandLine returns the arguments that reproduce o, without the program name.
func (o ServerOptions) commandLine() []string {
	return []string{
		"--dir", o.Dir, "--data-dir", o.DataDir,
		"--unarmed-grace", o.UnarmedGrace.String(), "--adopt-grace", o.AdoptGrace.String(),
		"--idle-exit", o.IdleExit.String(), "--scan-only=" + strconv.FormatBool(o.ScanOnly),
		"--oom-score", o.OOMScore,
	}
}

// detach restarts the command in a new session and returns, so the caller has no child to wait for.
func detach(args []string) error {
	args = slices.DeleteFunc(slices.Clone(args), func(a string) bool { return a == "--detach" })
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("could not detach the fencer: %w", err)
	}
	out := os.Stderr.Fd()
	syscall.CloseOnExec(sys.ProgramFD)
	_, err = syscall.ForkExec(sys.SelfExe, append([]string{os.Args[0]}, args...), &syscall.ProcAttr{
		Dir: "/", Env: os.Environ(), Files: []uintptr{null.Fd(), out, out},
		Sys: &syscall.SysProcAttr{Setsid: true},
	})
	return errors.Join(err, null.Close())
}
