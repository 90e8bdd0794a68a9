// Package ctlcmd implements pghactl. It parses the command line, prompts and prints. The operations are in package
// admin and in the features.
package ctlcmd

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/errhint"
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

// app holds the process environment and the flags that have the same meaning in all commands. It runs one command.
type app struct {
	env    *env
	global globalFlags
	output string // -o
	force  bool
	noWait bool
	role   string // selects members
}

func newRootCmd(e *env) *cobra.Command { return (&app{env: e}).rootCmd() }

func (a *app) rootCmd() *cobra.Command {
	e := a.env
	root := &cobra.Command{
		Use:     "pghactl",
		Version: e.version,
		Short:   "Inspect and administer a pgha cluster",
		Long: `pghactl inspects and administers a PostgreSQL cluster that is managed by pgha or Patroni.

Connection settings come from flags, then environment variables (DCS_URL, PGHA_* and PATRONI_*),
then a configuration file, which can be an agent's file. Without -c, pghactl uses the first of:

  $PGHACTL_CONFIG_FILE or $PATRONICTL_CONFIG_FILE
  ~/.config/pgha/pghactl.yaml
  ~/.config/patroni/patronictl.yaml
  /etc/pgha/*.yml, if there is exactly one

For a store other than etcd, use -d zookeeper://HOST:PORT or -d kubernetes://[CONTEXT]/NAMESPACE.
With a named account, use -d pgha://HOST:8008 to reach the store through the agents.
The CLUSTER argument is optional if the configuration sets scope.

Exit status: 0 on success, 1 if the operation failed or was refused, 2 for a usage error.`,
		Example: `  pghactl list
  pghactl why
  pghactl switchover --candidate node2
  pghactl -d 10.0.0.1:2379 list mycluster`,
		SilenceUsage:  true,
		SilenceErrors: true,
		Args:          cobra.ArbitraryArgs,
		RunE:          runGroup,
		PersistentPreRunE: func(cmd *cobra.Command, _ []string) error {
			cmd.SetContext(account.WithActor(cmd.Context(), account.Local(e.getenv, cmd.CommandPath())))
			a.renameInOutput(cmd)
			return a.rejectGroup()
		},
	}
	flags := root.PersistentFlags()
	flags.StringVarP(&a.global.configFile, "config-file", "c", "", "configuration file of pghactl or of an agent")
	flags.StringVarP(&a.global.dcsURL, "dcs-url", "d", "", "consensus store: [etcd3://]HOST[:PORT][,HOST…][/NAMESPACE]")
	flags.StringVar(&a.global.dcsURL, "dcs", "", "same as --dcs-url")
	flags.StringVar(&a.global.scope, "scope", "", "cluster name; all arguments are then member names")
	flags.StringVar(&a.global.namespace, "namespace", "", "key prefix in the consensus store (default /service)")
	flags.BoolVarP(&a.global.insecure, "insecure", "k", false, "do not verify the agents' TLS certificates")
	flags.StringVar(&a.global.group, "group", "", "Citus group (not supported)")
	_ = flags.MarkHidden("dcs") // fails only if the flag does not exist
	_ = flags.MarkHidden("group")
	root.Flags().Bool("version", false, "print the version of pghactl")
	a.addOutputFlag(root)
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		return errhint.With(usagef("%w", err), "for usage, run: %s --help", cmd.CommandPath())
	})
	addCommands(root, a)
	return root
}

// addCommands adds the commands in the groups of the help.
func addCommands(root *cobra.Command, a *app) {
	for _, group := range []struct {
		title    string
		commands []func(*app) *cobra.Command
	}{
		{"Inspect", []func(*app) *cobra.Command{
			newListCmd, newTopologyCmd, newWhyCmd, newHistoryCmd, newDoctorCmd, newOperationsCmd, newPoolersCmd,
			newReportCmd, newUICmd, newVersionCmd,
		}},
		{"Change roles", []func(*app) *cobra.Command{
			newSwitchoverCmd, newFailoverCmd, newFlushCmd, newPauseCmd, newResumeCmd, newPromoteClusterCmd,
			newDemoteClusterCmd, newAllowUnprotectedCmd,
		}},
		{"Maintain members", []func(*app) *cobra.Command{
			newRestartCmd, newReloadCmd, newReinitCmd, newUpgradeCmd, newMemberCmd, newCheckPagesCmd,
			newAcknowledgeDamageCmd, newForgetSlotsCmd,
		}},
		{"Configure", []func(*app) *cobra.Command{
			newShowConfigCmd, newEditConfigCmd, newApplyCmd, newRotatePasswordCmd, newAccountCmd, newConvertCmd,
			newCheckSourceCmd,
		}},
		{
			"Back up, restore and rehearse",
			[]func(*app) *cobra.Command{newBackupCmd, newRestoreCmd, newDrillCmd, newNotifyCmd},
		},
		{"Connect", []func(*app) *cobra.Command{newDSNCmd, newQueryCmd}},
		{"Repair the consensus store", []func(*app) *cobra.Command{newStoreCmd, newRemoveCmd}},
	} {
		root.AddGroup(&cobra.Group{ID: group.title, Title: group.title + ":"})
		for _, newCommand := range group.commands {
			cmd := newCommand(a)
			cmd.GroupID = group.title
			setDefaults(cmd)
			root.AddCommand(cmd)
		}
	}
}

// setDefaults turns off the completion of file names in cmd and its subcommands, and gives groups their action.
func setDefaults(cmd *cobra.Command) {
	if cmd.ValidArgsFunction == nil {
		cmd.ValidArgsFunction = cobra.NoFileCompletions
	}
	if cmd.RunE == nil {
		cmd.Args = cobra.ArbitraryArgs
		cmd.RunE = runGroup
	}
	for _, sub := range cmd.Commands() {
		setDefaults(sub)
	}
}

// runGroup is the RunE of a command that only has subcommands.
func runGroup(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return cmd.Help()
	}
	err := usagef("unknown command %q", args[0])
	group := "pghactl" + strings.TrimPrefix(cmd.CommandPath(), cmd.Root().CommandPath())
	cmd.SuggestionsMinimumDistance = 2
	if suggestions := cmd.SuggestionsFor(args[0]); len(suggestions) > 0 {
		return errhint.With(err, "did you mean: %s %s", group, strings.Join(suggestions, ", or "+group+" "))
	}
	return errhint.With(err, "for a list of commands, run: %s --help", group)
}

// argsBetween is like cobra.RangeArgs, but returns a usage error that names the command.
func argsBetween(low, high int, expected string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) < low || len(args) > high {
			return errhint.With(usagef("%s takes %s, not %d arguments", cmd.Name(), expected, len(args)),
				"for usage, run: %s --help", cmd.CommandPath())
		}
		return nil
	}
}

func optionalCluster() cobra.PositionalArgs { return argsBetween(0, 1, "at most one cluster name") }

func firstArg(args []string) string {
	if len(args) == 0 {
		return ""
	}
	return args[0]
}

// Exit statuses.
const (
	exitOK     = 0
	exitFailed = 1
	exitUsage  = 2
	exitDrift  = 3 // apply --dry-run found differences
)

// usagef returns an error about the command line. It results in exitUsage.
func usagef(format string, args ...any) error { return admin.Invalidf(format, args...) }

// errAborted indicates that the user declined a confirmation prompt.
var errAborted = errors.New("aborted, nothing was changed")

func exitCode(err error) int {
	if _, invalid := errors.AsType[*admin.InvalidRequestError](err); invalid {
		return exitUsage
	}
	if errors.Is(err, errDrift) {
		return exitDrift
	}
	if err != nil {
		return exitFailed
	}
	return exitOK
}
