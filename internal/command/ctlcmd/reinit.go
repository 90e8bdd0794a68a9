package ctlcmd

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/restapi"
)

type reinitOptions struct {
	admin.ReinitOptions
	force          bool
	wait, waitOnly bool
	waitTimeout    time.Duration
}

func newReinitCmd(a *app) *cobra.Command {
	var opt reinitOptions
	cmd := &cobra.Command{
		Use:   "reinit [CLUSTER] MEMBER…",
		Short: "Rebuild standbys from a new base backup",
		Long: `Replace a standby's data directory with a new base backup from another member. The leader cannot
be reinitialized, and the cluster must have a leader. The leader of a standby cluster can: it clones
the remote cluster or restores its backup, and the other members then follow.

Before it stops PostgreSQL, the agent checks the replication login, the slot, the backup options
and the disk space. It preserves the old data directory if there is space for both. Otherwise it
checks the leader's pages and deletes the old one, even if it holds data that no other member has.

With --wait, the command shows progress until the member is running again.`,
		Example: `  pghactl reinit node3 --wait
  pghactl reinit node3 --force --from-leader
  pghactl reinit node3 --wait-only`,
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.runReinit(cmd.Context(), args, opt)
		},
		ValidArgsFunction: a.memberArgs,
	}
	f := cmd.Flags()
	addForceFlag(cmd, &opt.force)
	f.BoolVar(&opt.CancelRunning, "cancel-running", false, "cancel any other operation that is running on the member")
	f.BoolVar(&opt.FromLeader, "from-leader", false, "take the base backup from the leader, not from a standby")
	f.BoolVar(&opt.waitOnly, "wait-only", false, "only show the progress of a running reinitialization")
	addWaitFlags(cmd, &opt.wait, &opt.waitTimeout, "the members are running again", 24*time.Hour)
	return cmd
}

func (a *app) runReinit(ctx context.Context, args []string, opt reinitOptions) error {
	s, c, names, err := a.connectMembers(ctx, args)
	if err != nil {
		return err
	}
	defer s.close()
	prompt := newPrompter(a.env, opt.force)
	members, err := selectStandbys(c, names, prompt)
	if err != nil {
		return err
	}
	for _, m := range members {
		if err := admin.CheckReinit(c, m); err != nil && (!opt.waitOnly || c.IsLeader(m)) {
			return err
		}
	}
	if opt.waitOnly {
		return a.finishResults("reinitialize", a.waitReinit(ctx, s, members, nil, opt.waitTimeout))
	}
	if warning := c.BlockWarning(members...); warning != "" {
		a.env.infof("warning: %s", warning)
	}
	if err := a.confirmReinit(c, members, prompt); err != nil {
		return err
	}
	var results []admin.MemberResult
	var started []cluster.Member
	oldDataIDs := map[string]string{}
	for _, m := range members {
		if opt.wait {
			oldDataIDs[m.Name] = s.DataID(ctx, m)
		}
		result := a.startReinit(ctx, s, c, m, opt)
		if results = append(results, result); result.OK && opt.wait {
			started = append(started, m)
		}
	}
	return a.finishResults("reinitialize",
		append(results, a.waitReinit(ctx, s, started, oldDataIDs, opt.waitTimeout)...))
}

// selectStandbys returns the named members, prompting for names if there are none.
func selectStandbys(c *cluster.State, names []string, prompt *prompter) ([]cluster.Member, error) {
	if len(names) == 0 {
		if !prompt.interactive() {
			return nil, errhint.With(usagef("no member specified"), "run: pghactl reinit %s MEMBER…", c.Scope)
		}
		standbys := cluster.JoinNames(slices.DeleteFunc(slices.Clone(c.Members), c.IsLeader))
		input, err := prompt.readLine(prompt.env.ui.reinitMemberPrompt(standbys), "")
		if err != nil {
			return nil, err
		}
		if names = strings.Fields(input); len(names) == 0 {
			return nil, errAborted
		}
	}
	return admin.SelectMembers(c, names, "")
}

func (a *app) confirmReinit(c *cluster.State, members []cluster.Member, prompt *prompter) error {
	for _, m := range members {
		a.env.infof("cluster %s: replace the data directory of member %s (%s, %s) with a new base backup",
			c.Scope, m.Name, titleRole(c.DisplayRole(m)), c.DisplayState(m))
		if c.Config.SyncMode != "" && c.InSync(m.Name) {
			a.env.infof("warning: %s is a synchronous standby, so commits may block until another replaces it", m.Name)
		}
	}
	return prompt.confirm(a.env.ui.membersPrompt("reinitialize", members))
}

// startReinit starts to reinitialize a member and prints the result. If the member is busy, it offers to cancel the
// running operation.
func (a *app) startReinit(
	ctx context.Context, s *session, c *cluster.State, m cluster.Member, opt reinitOptions,
) admin.MemberResult {
	opt.CancelRunning = opt.CancelRunning || opt.force && a.env.ui.policy().forceCancelsRunning
	result := s.Reinit(ctx, c, m, opt.ReinitOptions)
	prompt := newPrompter(a.env, opt.force)
	if result.Outcome == restapi.OutcomeInProgress && prompt.interactive() && !opt.CancelRunning {
		a.env.infof("%s", result.Message)
		if prompt.confirm("Do you want to cancel it and reinitialize anyway?") == nil {
			opt.CancelRunning = true
			result = s.Reinit(ctx, c, m, opt.ReinitOptions)
		}
	}
	if result.Outcome == restapi.OutcomeInProgress && !opt.CancelRunning {
		result.Err = errhint.With(result.Err, "to cancel the running operation, add --cancel-running")
	}
	if result.OK {
		a.env.ui.printReinitStarted(a, c.Scope, result, opt.wait)
	} else {
		a.printResult(result)
	}
	return result
}

// waitReinit waits for each member in turn and prints the results.
func (a *app) waitReinit(
	ctx context.Context, s *session, members []cluster.Member, oldDataIDs map[string]string, timeout time.Duration,
) []admin.MemberResult {
	var results []admin.MemberResult
	for _, m := range members {
		a.env.ui.printReinitWait(a.env, m.Name)
		result := s.WaitReinit(ctx, m, oldDataIDs[m.Name], timeout)
		if results = append(results, result); ctx.Err() == nil {
			a.printResult(result)
		} else {
			a.env.infof("to wait again, run: pghactl reinit %s %s --wait-only", s.settings.scope, m.Name)
		}
	}
	return results
}
