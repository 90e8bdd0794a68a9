package ctlcmd

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
)

type restartOptions struct {
	admin.RestartRequest
	scheduled string
	force     bool
	rolling   rollingOptions
}

func newRestartCmd(a *app) *cobra.Command {
	var opt restartOptions
	cmd := &cobra.Command{
		Use:   "restart [CLUSTER] [MEMBER…]",
		Short: "Restart PostgreSQL on members, one at a time",
		Long: `Restart PostgreSQL on the named members in the order given, or on all members with the leader
last. The command stops at the first failure unless you use --keep-going.

Restarting the leader interrupts writes, but causes a failover only if PostgreSQL does not start.

With --pending, the command first waits until the members have applied the current configuration.
Some settings, such as max_connections, must not be lower on a standby than on the primary. After
they were lowered, --pending therefore restarts the standbys after the leader.

With --rolling, the command shows a plan, restarts each standby and waits until it has caught up,
and then switches over, which restarts the former leader. It restarts the leader in place only if
no switchover can apply the change. It needs a healthy cluster, stops at the first problem, and
prints the command that resumes. Use --upgraded after installing a new minor version.`,
		Example: `  pghactl restart --rolling --pending
  pghactl restart --rolling --upgraded
  pghactl restart node2 node3 --force --wait
  pghactl restart node2 --scheduled 2031-05-04T03:00Z`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := opt.rolling.checkFlags(cmd); err != nil {
				return err
			}
			if opt.rolling.enabled {
				return a.runRollingRestart(cmd.Context(), args, opt)
			}
			return a.runRestart(cmd.Context(), args, opt)
		},
		ValidArgsFunction: a.memberArgs,
	}
	f := cmd.Flags()
	addRoleFlag(cmd, &opt.Role)
	f.BoolVar(&opt.AnyOne, "any", false, "restart only one of the matching members")
	f.StringVar(&opt.scheduled, "scheduled", "", "time to restart: 2031-05-04T03:00Z, +30m or now")
	f.StringVar(&opt.BelowVersion, "pg-version", "", "only if PostgreSQL is older than this version, such as 15.4")
	f.BoolVar(&opt.OnlyPending, "pending", false, "only members with a pending restart")
	f.StringVar(&opt.StartTimeout, "timeout", "", "seconds that PostgreSQL may take to start")
	f.BoolVar(&opt.KeepGoing, "keep-going", false, "continue with the remaining members after a failure")
	addWithoutPoolersFlag(cmd, &opt.WithoutPoolers)
	opt.rolling.addFlags(cmd)
	addForceFlag(cmd, &opt.force)
	addWaitFlags(cmd, &opt.Wait, &opt.WaitTimeout, "the leader accepts writes and each standby is streaming",
		5*time.Minute)
	cmd.Flags().Lookup("wait-timeout").Usage = "time limit; with --rolling, for lack of progress"
	return cmd
}

func (a *app) runRestart(ctx context.Context, args []string, opt restartOptions) (err error) {
	if opt.At, err = parseSchedule(opt.scheduled, a.env.now()); err != nil {
		return err
	}
	s, c, names, err := a.connectMembers(ctx, args)
	if err != nil {
		return err
	}
	defer s.close()
	opt.Members, opt.ReplaceSchedule = names, opt.force
	prompt := newPrompter(a.env, opt.force)
	if opt.scheduled == "" && prompt.interactive() {
		if opt.At, err = a.env.ui.readRestartTime(prompt); err != nil {
			return err
		}
	}
	if err := s.RefreshPending(ctx, c, opt.RestartRequest); err != nil {
		return err
	}
	members, err := admin.CheckRestart(c, opt.RestartRequest)
	if err != nil {
		return err
	}
	if len(members) == 0 {
		a.env.infof("no member needs a restart")
		return a.finishResults("restart", nil)
	}
	if err := a.confirmRestart(c, members, opt); err != nil {
		return err
	}
	if opt.BelowVersion == "" && prompt.interactive() {
		if opt.BelowVersion, err = a.env.ui.readRestartVersion(prompt); err != nil {
			return err
		}
	}
	results, err := s.Restart(ctx, c, opt.RestartRequest)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(results, func(r admin.MemberResult) bool { return !r.OK && r.Member == c.Leader.Name }) {
		a.explainBlockedPause(ctx, s.Client, c)
	}
	return a.finishResults("restart", results)
}

func (a *app) confirmRestart(c *cluster.State, members []cluster.Member, opt restartOptions) error {
	summary := fmt.Sprintf("restart PostgreSQL on %s, one at a time", cluster.JoinNames(members))
	if !opt.At.IsZero() {
		summary = fmt.Sprintf("schedule a restart of %s for %s", cluster.JoinNames(members),
			opt.At.Format(time.RFC3339))
	}
	if slices.ContainsFunc(members, c.IsLeader) {
		summary += fmt.Sprintf(" (%s is the leader: writes will be interrupted)", c.Leader.Name)
	}
	for _, m := range members {
		summary += prefixed("\n  warning: ", c.BlockWarning(m))
	}
	return a.confirmAction(c, opt.force, summary, a.env.ui.restartPrompt(members, opt.At))
}
