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

// Main implements the "fencer" subcommand. args are the arguments after the subcommand, as built by fencer.Connect or
// by another fencer, and version is the build version. A container's entry point calls RunInit instead.
func Main(ctx context.Context, version string, log slog.Handler, args []string) error {
	cmd, err := parseCommand(args)
	if err != nil {
		return err
	}
	cmd.opts.Version = version
	cmd.opts.Log = slog.New(log).With(slog.Int("fencer_pid", os.Getpid()))
	switch {
	case cmd.detach:
		return detach(args)
	case cmd.backup:
		return runBackup(cmd.opts)
	default:
		return Run(ctx, cmd.opts)
	}
}

type command struct {
	opts           ServerOptions
	detach, backup bool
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
	if err := flags.Parse(args); err != nil {
		return command{}, fmt.Errorf("fencer: %w", err)
	}
	if flags.NArg() > 0 {
		return command{}, fmt.Errorf("fencer: unexpected argument %q", flags.Arg(0))
	}
	if c.opts.Dir == "" || c.opts.DataDir == "" {
		return command{}, errors.New("fencer: --dir and --data-dir are required")
	}
	return c, nil
}

// commandLine returns the arguments that reproduce o, without the program name.
func (o ServerOptions) commandLine() []string {
	return []string{
		"fencer", "--dir", o.Dir, "--data-dir", o.DataDir,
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
	_, err = syscall.ForkExec(sys.SelfExe, append([]string{os.Args[0], "fencer"}, args...), &syscall.ProcAttr{
		Dir: "/", Env: os.Environ(), Files: []uintptr{null.Fd(), out, out},
		Sys: &syscall.SysProcAttr{Setsid: true},
	})
	return errors.Join(err, null.Close())
}
