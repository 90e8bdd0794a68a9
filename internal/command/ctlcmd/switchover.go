package ctlcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
)

// switchoverOptions holds the flags of switchover and failover.
type switchoverOptions struct {
	cluster.Move
	scheduled string
	force     bool
	timeout   time.Duration
}

// addSwitchoverTimeoutFlag adds --wait-timeout. Its default exceeds the time after which the agents abandon a stalled
// step.
func addSwitchoverTimeoutFlag(cmd *cobra.Command, timeout *time.Duration) {
	cmd.Flags().DurationVar(timeout, "wait-timeout", 2*time.Minute, "maximum time to wait without progress")
}

func newSwitchoverCmd(a *app) *cobra.Command {
	var opt switchoverOptions
	cmd := &cobra.Command{
		Use:   "switchover [CLUSTER]",
		Short: "Move the leader role to a standby without losing data",
		Long: `Move the leader role to a standby. The primary shuts down cleanly, and the candidate is promoted
after it has received all WAL, so no committed transaction is lost.

Preflight checks run first. If one fails, nothing is changed. Without --candidate, the agents
choose the best standby.

The command succeeds when the new primary accepts writes. Until then it shows its progress.`,
		Example: `  pghactl switchover
  pghactl switchover --leader node1 --candidate node2 --force
  pghactl switchover --candidate node2 --scheduled 2031-05-04T03:00Z`,
		Args: optionalCluster(),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.runSwitchover(cmd.Context(), firstArg(args), opt)
		},
	}
	f := cmd.Flags()
	f.StringVar(&opt.Leader, "leader", "", "fail unless this member is the current leader")
	f.StringVar(&opt.Leader, "primary", "", "same as --leader")
	addLegacyLeaderFlags(cmd, &opt.Leader, "master")
	f.StringVar(&opt.Candidate, "candidate", "", "member to promote")
	f.StringVar(&opt.scheduled, "scheduled", "", "time to switch over: 2031-05-04T03:00Z, +30m or now")
	addWithoutPoolersFlag(cmd, &opt.WithoutPoolers)
	addSwitchoverTimeoutFlag(cmd, &opt.timeout)
	addForceFlag(cmd, &opt.force)
	a.completeMembers(cmd, "leader")
	a.completeMembers(cmd, "candidate")
	return cmd
}

func newFailoverCmd(a *app) *cobra.Command {
	var opt switchoverOptions
	cmd := &cobra.Command{
		Use:   "failover [CLUSTER]",
		Short: "Force a member to become the leader (may lose data)",
		Long: `Force a member to become the leader, when the cluster has none or the current one must be replaced.
Unlike switchover, failover can promote a standby that lacks committed transactions. The
candidate's replication lag is shown before you confirm.

The command succeeds when the candidate accepts writes.

If the leader is healthy, use switchover instead.`,
		Example: `  pghactl failover --candidate node2
  pghactl failover --candidate node2 --force`,
		Args: optionalCluster(),
		RunE: func(cmd *cobra.Command, args []string) error {
			opt.Failover = opt.Leader == "" // as in patronictl, naming the leader requests a switchover
			return a.runSwitchover(cmd.Context(), firstArg(args), opt)
		},
	}
	cmd.Flags().StringVar(&opt.Candidate, "candidate", "", "member to promote")
	addLegacyLeaderFlags(cmd, &opt.Leader, "leader", "primary", "master")
	addSwitchoverTimeoutFlag(cmd, &opt.timeout)
	addForceFlag(cmd, &opt.force)
	a.completeMembers(cmd, "candidate")
	return cmd
}

// addLegacyLeaderFlags adds hidden flags from older versions of patronictl that scripts still use.
func addLegacyLeaderFlags(cmd *cobra.Command, leader *string, names ...string) {
	for _, name := range names {
		cmd.Flags().StringVar(leader, name, "", "current leader")
		cmd.Flags().Lookup(name).Hidden = true
	}
}

func (a *app) runSwitchover(ctx context.Context, name string, opt switchoverOptions) error {
	var err error
	if opt.At, err = parseSchedule(opt.scheduled, a.env.now()); err != nil {
		return err
	}
	s, c, err := a.openCluster(ctx, name)
	if err != nil {
		return err
	}
	defer s.close()
	a.env.ui.printBeforeSwitchover(a.env, cluster.ViewOf(c, s.settings.namespace))
	prompt := newPrompter(a.env, opt.force)
	if err := a.promptSwitchover(c, &opt, prompt); err != nil {
		return err
	}
	checks := s.Preflight(ctx, c, opt.Move)
	a.env.infof("")
	if err := printChecks(a.env, checks); err != nil {
		return err
	}
	if err := a.env.ui.confirmSwitchover(prompt, c, opt.Move); err != nil {
		return err
	}
	if !a.env.ui.policy().awaitEffect {
		opt.timeout = 0
	}
	opt.Requester = cmp.Or(a.env.getenv("SUDO_USER"), a.env.getenv("USER"), a.env.getenv("LOGNAME"))
	result, err := s.Switchover(ctx, c, opt.Move, opt.timeout)
	if err != nil {
		if !opt.Failover {
			a.explainBlockedPause(ctx, s.Client, c)
		}
		return a.env.ui.switchoverFailed(a.env, opt.Move, err)
	}
	if result.After == nil || a.out.structured() {
		return a.result(result, "%s", result.Message)
	}
	return a.env.ui.printSwitchover(a.env, result)
}

// printChecks prints the preflight checks and returns an error for the first one that failed.
func printChecks(e *env, checks []cluster.Check) error {
	labels := map[problem.Severity]string{problem.Info: "ok", problem.Warning: "warn", problem.Critical: "stop"}
	var failed *cluster.Check
	for _, c := range checks {
		paragraph(e.stderr, fmt.Sprintf("  %-4s  ", labels[c.Severity]), c.Summary)
		if c.Severity == problem.Critical && failed == nil {
			failed = &c
		}
	}
	if failed == nil {
		return nil
	}
	return errhint.With(e.ui.checkFailed(failed.Summary), "%s", failed.Remedy)
}

// promptSwitchover fills in the options that are missing from the command line, prompting for them if possible.
func (a *app) promptSwitchover(c *cluster.State, opt *switchoverOptions, prompt *prompter) (err error) {
	if !opt.Failover {
		if err := a.promptLeader(c, opt, prompt); err != nil {
			return err
		}
	}
	candidates := c.Candidates()
	if len(candidates) == 0 {
		return errhint.With(fmt.Errorf("no candidates found to %s to", opt.Kind()),
			"check the members and their tags: pghactl list %s -e", c.Scope)
	}
	if opt.Candidate == "" && prompt.interactive() {
		text := a.env.ui.candidatePrompt(cluster.JoinNames(candidates), opt.Failover)
		if opt.Candidate, err = prompt.readLine(text, ""); err != nil {
			return err
		}
	}
	if opt.Failover && opt.Candidate == "" {
		return errhint.With(usagef("a failover needs a candidate"),
			"specify one, for example: --candidate %s", candidates[0].Name)
	}
	if !opt.Failover && opt.scheduled == "" && prompt.interactive() {
		opt.At, err = a.env.ui.readSwitchoverTime(prompt)
		return err
	}
	return nil
}

// promptLeader determines the leader that a switchover demotes.
func (a *app) promptLeader(c *cluster.State, opt *switchoverOptions, prompt *prompter) (err error) {
	if opt.Leader == "" && prompt.interactive() {
		if opt.Leader, err = a.env.ui.readLeader(prompt, c); err != nil {
			return err
		}
	}
	if !c.Leader.Present {
		return errhint.With(errors.New("this cluster has no leader"),
			"to find out why, run: pghactl why %s\nto force one, run: pghactl failover %s --candidate MEMBER",
			c.Scope, c.Scope)
	}
	opt.Leader = cmp.Or(opt.Leader, c.Leader.Name)
	return nil
}
