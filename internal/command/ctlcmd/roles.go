package ctlcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
)

// switchoverOptions holds the flags of switchover and failover.
type switchoverOptions struct {
	cluster.Move
	scheduled string
	timeout   time.Duration
}

func newSwitchoverCmd(a *app) *cobra.Command {
	var opt switchoverOptions
	cmd := a.clusterCommand(opt.run, &cobra.Command{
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
	})
	f := cmd.Flags()
	f.StringVar(&opt.Leader, "leader", "", "fail unless this member is the current leader")
	f.StringVar(&opt.Leader, "primary", "", "same as --leader")
	addLegacyLeaderFlags(cmd, &opt.Leader, "master")
	f.StringVar(&opt.Candidate, "candidate", "", "member to promote")
	f.StringVar(&opt.scheduled, "scheduled", "", "time to switch over: 2031-05-04T03:00Z, +30m or now")
	addWithoutPoolersFlag(cmd, &opt.WithoutPoolers)
	addProgressTimeoutFlag(cmd, &opt.timeout)
	a.completeMembers(cmd, "leader")
	a.completeMembers(cmd, "candidate")
	return a.withForce(cmd)
}

func newFailoverCmd(a *app) *cobra.Command {
	var opt switchoverOptions
	cmd := a.clusterCommand(opt.run, &cobra.Command{
		Use:   "failover [CLUSTER]",
		Short: "Force a member to become the leader (may lose data)",
		Long: `Force a member to become the leader, when the cluster has none or the current one must be replaced.
Unlike switchover, failover can promote a standby that lacks committed transactions. The
candidate's replication lag is shown before you confirm.

The command succeeds when the candidate accepts writes.

If the leader is healthy, use switchover instead.`,
		Example: `  pghactl failover --candidate node2
  pghactl failover --candidate node2 --force`,
		// As in patronictl, naming the leader requests a switchover.
		PreRun: func(*cobra.Command, []string) { opt.Failover = opt.Leader == "" },
	})
	cmd.Flags().StringVar(&opt.Candidate, "candidate", "", "member to promote")
	addLegacyLeaderFlags(cmd, &opt.Leader, "leader", "primary", "master")
	addProgressTimeoutFlag(cmd, &opt.timeout)
	a.completeMembers(cmd, "candidate")
	return a.withForce(cmd)
}

// addLegacyLeaderFlags adds hidden flags from older versions of patronictl that scripts still use.
func addLegacyLeaderFlags(cmd *cobra.Command, leader *string, names ...string) {
	for _, name := range names {
		cmd.Flags().StringVar(leader, name, "", "current leader")
		cmd.Flags().Lookup(name).Hidden = true
	}
}

func (opt *switchoverOptions) run(ctx context.Context, s *session, c *cluster.State) (err error) {
	if opt.At, err = parseSchedule(opt.scheduled, s.env.now()); err != nil {
		return err
	}
	s.env.ui.printBeforeSwitchover(s.env, cluster.ViewOf(c, s.settings.namespace))
	if err := s.promptSwitchover(c, opt); err != nil {
		return err
	}
	checks := s.Preflight(ctx, c, opt.Move)
	s.env.infof("")
	if err := printChecks(s.env, checks); err != nil {
		return err
	}
	if err := s.env.ui.confirmSwitchover(s.app, c, opt.Move); err != nil {
		return err
	}
	if !s.env.ui.policy().awaitEffect {
		opt.timeout = 0
	}
	opt.Requester = s.env.requester()
	result, err := s.Switchover(ctx, c, opt.Move, opt.timeout)
	if err != nil {
		if !opt.Failover {
			s.explainBlockedPause(ctx, c)
		}
		return s.env.ui.switchoverFailed(s.env, opt.Move, err)
	}
	if result.After == nil || s.structured() {
		return s.result(result, "%s", result.Message)
	}
	return s.env.ui.printSwitchover(s.env, result)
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
	return errhint.With(errors.New(failed.Summary+e.ui.wording("; nothing was changed", "")), "%s", failed.Remedy)
}

// promptSwitchover fills in the options that are missing from the command line, prompting for them if possible.
func (a *app) promptSwitchover(c *cluster.State, opt *switchoverOptions) (err error) {
	if !opt.Failover {
		if err := a.promptLeader(c, opt); err != nil {
			return err
		}
	}
	candidates := c.Candidates()
	if len(candidates) == 0 {
		return errhint.With(fmt.Errorf("no candidates found to %s to", opt.Kind()),
			"check the members and their tags: pghactl list %s -e", c.Scope)
	}
	if opt.Candidate == "" && a.interactive() {
		names := cluster.JoinNames(candidates)
		text := "Candidate (" + names + ")"
		if !opt.Failover {
			text += ", or empty to choose automatically"
		}
		text = a.env.ui.wording(text, "Candidate ['"+strings.ReplaceAll(names, ", ", "', '")+"'] []")
		if opt.Candidate, err = a.readLine(text, ""); err != nil {
			return err
		}
	}
	if opt.Failover && opt.Candidate == "" {
		return errhint.With(usagef("a failover needs a candidate"),
			"specify one, for example: --candidate %s", candidates[0].Name)
	}
	if !opt.Failover && opt.scheduled == "" && a.interactive() {
		opt.At, err = a.readSchedule(a.env.ui.wording("When (such as 2031-05-04T03:00Z or +30m)",
			"When should the switchover take place (e.g. "+a.inAnHour()+" ) "))
	}
	return err
}

// promptLeader determines the leader that a switchover demotes.
func (a *app) promptLeader(c *cluster.State, opt *switchoverOptions) (err error) {
	if opt.Leader == "" && a.interactive() && a.env.ui.policy().promptsForDefaults {
		title := "Primary"
		if c.Config.StandbyCluster {
			title = "Standby Leader"
		}
		if opt.Leader, err = a.readLine(title, c.Leader.Name); err != nil {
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

func newFlushCmd(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "flush [CLUSTER] [MEMBER…] {restart|switchover}",
		Short: "Cancel a scheduled restart or switchover",
		Long:  `Cancel the scheduled switchover of a cluster, or the scheduled restarts of its members.`,
		Example: `  pghactl flush switchover
  pghactl flush node2 restart --force`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 && (args[len(args)-1] == "restart" || args[len(args)-1] == "switchover") {
				return nil
			}
			return errhint.With(usagef("missing the kind of event to cancel"),
				"end the command with restart or switchover")
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			last := len(args) - 1
			if args[last] == "switchover" {
				a.role = "" // it concerns no member
				return a.onMembers(cmd.Context(), args[:last], flushSwitchover)
			}
			return a.onMembers(cmd.Context(), args[:last], flushRestarts)
		},
		ValidArgsFunction: func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
			members := a.memberCompletions(cmd.Context(), firstArg(args))
			return append([]string{"restart", "switchover"}, members...), cobra.ShellCompDirectiveNoFileComp
		},
	}
	a.addRoleFlag(cmd)
	return a.withForce(cmd)
}

func flushSwitchover(ctx context.Context, s *session, c *cluster.State) error {
	if c.SwitchoverScheduled() && s.env.ui.policy().confirmFlushSwitchover {
		summary := "cancel the switchover scheduled for " + c.Failover.ScheduledAt.UTC().Format(time.RFC3339)
		if err := s.confirmAction(c, summary, continuePrompt); err != nil {
			return err
		}
	}
	result, err := s.FlushSwitchover(ctx, c)
	if err != nil {
		return err
	}
	return s.finishResults("flush", []admin.MemberResult{result})
}

func flushRestarts(ctx context.Context, s *session, c *cluster.State) error {
	summary := "cancel the scheduled restarts of " + cluster.JoinNames(s.members)
	if err := s.confirmAction(c, summary, s.membersPrompt("flush", s.members)); err != nil {
		return err
	}
	return s.finishResults("flush", s.FlushRestarts(ctx, s.members))
}

func newPauseCmd(a *app) *cobra.Command {
	return a.withPauseAction(true, &cobra.Command{
		Use:   "pause [CLUSTER]",
		Short: "Disable automatic failover (maintenance mode)",
		Long: `Enable maintenance mode. Until you run pghactl resume, the agents do not fail over, start, stop or
restart PostgreSQL automatically, and you can stop an agent without stopping PostgreSQL.

Fencing stops too: a primary keeps running when it is cut off from the consensus store. Make sure
that it is stopped before you fail over without it.`,
		Example: `  pghactl pause`,
	})
}

func newResumeCmd(a *app) *cobra.Command {
	return a.withPauseAction(false, &cobra.Command{
		Use:   "resume [CLUSTER]",
		Short: "Enable automatic failover again",
		Long: `Disable maintenance mode, so that the agents manage PostgreSQL and fail over again.

The command refuses while the leader's agent does not respond or cannot reach the consensus store,
because its server would keep running beside the next primary. If the leader is lost, make sure that
its PostgreSQL is stopped, and use --without-leader.`,
		Example: `  pghactl resume`,
	})
}

type pauseOptions struct{ admin.PauseRequest }

// withPauseAction adds the flags and the action that pause and resume share.
func (a *app) withPauseAction(pause bool, cmd *cobra.Command) *cobra.Command {
	req := &pauseOptions{admin.PauseRequest{Pause: pause}}
	// A script that stops an agent after pghactl pause relies on that agent having applied it.
	cmd.Flags().BoolVar(&req.Wait, "wait", a.env.ui.policy().awaitEffect,
		"wait until all members have applied the change")
	cmd.Flags().DurationVar(&req.WaitTimeout, "wait-timeout", 0, "maximum time to wait")
	if !pause {
		req.LeaveCheckToAgents = a.env.ui.policy().agentsCheckResume
		cmd.Flags().BoolVar(&req.WithoutLeader, "without-leader", false,
			"resume although the leader is lost; stop its PostgreSQL first")
	}
	return a.clusterCommand(req.run, cmd)
}

func (req *pauseOptions) run(ctx context.Context, s *session, c *cluster.State) error {
	result, err := s.SetPause(ctx, c, req.PauseRequest)
	if errors.Is(err, admin.ErrTimeout) && s.env.ui.policy().memberFailureSucceeds { // the change is written
		s.env.infof("%s", err)
	} else if err != nil {
		return err
	}
	if req.Pause {
		return s.result(result, "Success: cluster management is paused")
	}
	return s.result(result, "Success: cluster management is resumed")
}

func newAllowUnprotectedCmd(a *app) *cobra.Command {
	return a.withForce(a.clusterCommand(allowUnprotected, &cobra.Command{
		Use:   "allow-unprotected [CLUSTER]",
		Short: "Let blocked commits proceed until a standby is back",
		Long: `In strict mode, commits block while no standby can confirm them. This command lets the primary
acknowledge them alone. Such commits are lost if the primary is lost, and there is no automatic
failover meanwhile.

Strict mode resumes automatically when a standby has all commits, or when the leader changes.
pghactl list shows a problem until then, and pghactl history keeps the period.`,
		Example: `  pghactl allow-unprotected
  pghactl allow-unprotected --force -o json`,
	}))
}

func allowUnprotected(ctx context.Context, s *session, c *cluster.State) error {
	if err := admin.CheckUnprotected(c); err != nil {
		return err
	}
	summary := fmt.Sprintf("let %s commit without a standby\n"+
		"  warning: these commits are lost if that member is lost before a standby is back", c.Leader.Name)
	if err := s.confirmAction(c, summary, continuePrompt); err != nil {
		return err
	}
	result, err := s.AllowUnprotected(ctx, c)
	if err != nil {
		return err
	}
	return s.result(result, "%s commits without a standby; strict mode resumes when one is back", result.Leader)
}
