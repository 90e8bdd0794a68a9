// Package agentcmd implements pgha-agent: its command line, its helper processes, and the wiring of the agent and its
// features.
package agentcmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/standin"
	"github.com/pgha/pgha/internal/base/buildinfo"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/priority"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/command/containercmd"
	"github.com/pgha/pgha/internal/command/roothelper"
	"github.com/pgha/pgha/internal/command/setup"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/monitor"
	"github.com/pgha/pgha/internal/feature/pooler"
	"github.com/pgha/pgha/internal/feature/security"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/hostfile"
)

// Main runs the command in os.Args, and returns the exit status.
func Main() int {
	if len(os.Args) > 1 && os.Args[1] == "fencer" {
		return report(runFencer(os.Args[2:]))
	}
	if len(os.Args) > 1 && os.Args[1] == containercmd.EntrypointCommand {
		return containercmd.Entrypoint(os.Args[2:])
	}
	if len(os.Args) > 1 && os.Args[1] == containercmd.ExecCommand {
		return report(containercmd.Exec(os.Args[2:]))
	}
	if len(os.Args) == 3 && os.Args[1] == containercmd.CheckCommand {
		return report(containercmd.Check(os.Args[2]))
	}
	if len(os.Args) == 3 && os.Args[1] == standin.Command {
		time.AfterFunc(trimDelay, trimMemory)
		return report(standin.Main(context.Background(), os.Args[2]))
	}
	if len(os.Args) == 2 && os.Args[1] == pooler.ResumerCommand {
		return report(runPoolerResumer())
	}
	if len(os.Args) == 2 && os.Args[1] == setup.ProbeCommand {
		return report(runInitProbe())
	}
	if len(os.Args) == 2 && os.Args[1] == setup.MigrationCommand {
		return report(setup.ServeMigration(context.Background(), os.Stderr))
	}
	if len(os.Args) == 2 && os.Args[1] == setup.EtcdCommand {
		return report(runEtcdFiles())
	}
	if len(os.Args) == 2 && os.Args[1] == roothelper.Command {
		return report(roothelper.Serve(hostfile.DefaultConfig, os.Stdin, os.Stdout))
	}
	return report(newCommand().Execute())
}

// runFencer serves a fencer of a build without pgha-fencer, which starts "pgha-agent fencer" as its replacement.
func runFencer(args []string) error {
	program, err := fencer.OpenProgram()
	if err != nil {
		return err
	}
	return program.Exec(args)
}

// exitError carries the exit status of a failure that was already reported.
type exitError int

func (e exitError) Error() string { return fmt.Sprintf("exit status %d", int(e)) }

// report prints an error in the format that all pgha commands use, and returns the exit status.
func report(err error) int {
	var code exitError
	switch {
	case err == nil:
		return 0
	case errors.As(err, &code):
		return int(code)
	}
	notify(zap.NewNop(), statusLine(monitor.FailedStatus+err.Error()))
	for i, line := range strings.Split(strings.TrimRight(errhint.Text(err), "\n"), "\n") {
		prefix := "pgha-agent: error: "
		if i > 0 {
			prefix = "pgha-agent:        "
		}
		fmt.Fprintln(os.Stderr, prefix+safetext.Escape(line))
	}
	return 1
}

type flags struct {
	checkConfig bool
	print       bool
	generate    bool
	sample      bool
	dsn         string
	version     bool
	onStop      string
	underInit   bool
	user        string
	// priorityErr is the result of priority.Raise, which runs before there is a log.
	priorityErr error
}

func newCommand() *cobra.Command {
	var f flags
	cmd := &cobra.Command{
		Use:   "pgha-agent CONFIG.yml",
		Short: "High-availability agent for PostgreSQL",
		Long: `pgha-agent runs next to a PostgreSQL server. The agents of a cluster elect the primary through a
lease in a consensus store: etcd, the Kubernetes API or ZooKeeper. Each agent starts, promotes,
demotes, clones and rewinds its local server, and responds to the health checks of a load balancer.

CONFIG.yml is a Patroni configuration file, or a directory of such files. Settings that only pgha
has are in the section "pgha". To create the file for a new cluster, run "pgha-agent init".`,
		Example: `  pgha-agent /etc/pgha/pgha.yml
  pgha-agent --validate-config /etc/pgha/pgha.yml
  pgha-agent --generate-config pgha.yml          # describe the server that is running here
  pgha-agent --on-stop=keep /etc/pgha/pgha.yml   # leave PostgreSQL running when the agent stops`,
		Args:          cobra.MaximumNArgs(1),
		SilenceErrors: true, SilenceUsage: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			if f.version {
				_, err := fmt.Fprintln(cmd.OutOrStdout(), "pgha-agent "+buildinfo.Version())
				return err
			}
			path := ""
			if len(args) == 1 {
				path = args[0]
			}
			if f.onStop != stopServer && f.onStop != keepServer {
				return fmt.Errorf("invalid value %q for --on-stop: use %s or %s", f.onStop, stopServer, keepServer)
			}
			switch {
			case f.generate, f.sample:
				return generateConfig(cmd, path, f)
			case f.checkConfig:
				return checkConfig(cmd, path, f)
			}
			if os.Getpid() != 1 { // PID 1 becomes the fencer, which lowers the server's priority instead
				f.priorityErr = priority.Raise()
			}
			if err := restrictPrivileges(f.user); err != nil {
				return err
			}
			return runAgent(cmd.Context(), path, f)
		},
	}
	cmd.Flags().BoolVar(&f.checkConfig, "validate-config", false, "validate the configuration and exit")
	cmd.Flags().BoolVar(&f.checkConfig, "check-config", false, "same as --validate-config")
	cmd.Flags().BoolVarP(&f.print, "print", "p", false, "with --validate-config: print the merged configuration")
	cmd.Flags().BoolVar(&f.generate, "generate-config", false, "write a configuration for a running server and exit")
	cmd.Flags().BoolVar(&f.sample, "generate-sample-config", false, "write a sample configuration and exit")
	cmd.Flags().StringVar(&f.dsn, "dsn", "", "with --generate-config: connection string of a superuser")
	cmd.Flags().BoolP("ignore-listen-port", "i", false, "ignored, because --validate-config does not test ports")
	_ = cmd.Flags().MarkHidden("ignore-listen-port")
	cmd.Flags().BoolVar(&f.version, "version", false, "print the version and exit")
	cmd.Flags().StringVar(&f.onStop, "on-stop", stopServer, "effect of SIGTERM on PostgreSQL: stop or keep")
	addUserFlag(cmd, &f.user)
	cmd.Flags().BoolVar(&f.underInit, "under-init", false,
		"the parent process is the fencer, running as PID 1 (internal)")
	_ = cmd.Flags().MarkHidden("under-init")
	cmd.SetFlagErrorFunc(explainRemovedFlag)
	cmd.SetOut(safetext.NewWriter(os.Stdout, false))
	cmd.SetErr(safetext.NewWriter(os.Stderr, false))
	cmd.AddCommand(newRotateTokenCommand())
	cmd.AddCommand(newInitCommand(), newEtcdCommand(), newEtcdReadyCommand(), newTLSCommand(), newPoolerCommand(),
		newProxyCommand())
	cmd.AddCommand(newAddressesCommand(), newEndSessionsCommand(), newAliveCommand(), newCredentialsCommand())
	cmd.AddCommand(newRecoverCommand(), newGatewayCommand(), newBackupWorkerCommand())
	useListValues(cmd)
	return cmd
}

// checkConfig loads and validates the configuration and prints the result.
func checkConfig(cmd *cobra.Command, path string, f flags) error {
	c, err := config.Load(path, os.Environ())
	if err != nil {
		return err
	}
	if _, err := c.Identity(); err != nil {
		return err
	}
	if err := fencer.CheckKernel(); err != nil {
		return err
	}
	// --print also serves to inspect a file on a host without PostgreSQL.
	if err := checkBinDir(c); err != nil && !f.print {
		return err
	}
	var text []byte
	if f.print {
		if text, err = config.Print(path, os.Environ()); err != nil {
			return err
		}
	}
	// Root may validate a file that only it can read, but does not run the programs that the file names.
	var unsupported, obstacles error
	if err = dropPrivileges(f.user); err == nil {
		err = findPrograms(cmd.Context(), c)
		unsupported = rejectOld(validateVersions(cmd.Context(), c), func(p problem.Problem) {
			cmd.PrintErrln("warning: " + p.Summary + "\n   hint: " + p.Remedy)
		})
	}
	if err == nil && !f.print { // a host without the programs is not the member's
		obstacles = checkStart(cmd.Context(), c, func(err error) { cmd.PrintErrln("warning: " + errhint.Text(err)) })
	}
	if err != nil && !errors.As(err, new(tooOldError)) {
		cmd.PrintErrln("warning: could not find the PostgreSQL programs: " + errhint.Text(err))
	}
	for _, w := range c.Warnings {
		cmd.PrintErrln("warning: " + w.Error())
	}
	for _, p := range security.Exposures(c) {
		cmd.PrintErrln("warning: " + p.String())
	}
	for _, s := range c.Ignored {
		cmd.PrintErrln("ignored setting: " + s)
	}
	if unsupported != nil {
		return unsupported
	}
	if obstacles != nil {
		for _, m := range c.Mistakes {
			obstacles = errors.Join(obstacles, m)
		}
		return obstacles
	}
	if len(c.Mistakes) > 0 {
		return fmt.Errorf("%w\nthe agent can start with this configuration, but `pghactl list` reports these errors "+
			"until they are fixed", c.Mistakes)
	}
	if err := checkBackupTool(c); err != nil {
		return err
	}
	if f.print {
		_, err = cmd.OutOrStdout().Write(text)
		return err
	}
	_, err = fmt.Fprintf(cmd.OutOrStdout(), "configuration of member %s in cluster %s is valid\n", c.Name, c.Scope)
	return err
}
