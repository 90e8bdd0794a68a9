package ctlcmd

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/errhint"
)

type reinitOptions struct {
	admin.ReinitOptions
	wait, waitOnly bool
	waitTimeout    time.Duration
}

func newReinitCmd(a *app) *cobra.Command {
	var opt reinitOptions
	cmd := a.membersCommand(opt.run, &cobra.Command{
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
	})
	f := cmd.Flags()
	f.BoolVar(&opt.CancelRunning, "cancel-running", false, "cancel any other operation that is running on the member")
	f.BoolVar(&opt.FromLeader, "from-leader", false, "take the base backup from the leader, not from a standby")
	f.BoolVar(&opt.waitOnly, "wait-only", false, "only show the progress of a running reinitialization")
	addWaitFlags(cmd, &opt.wait, &opt.waitTimeout, "the members are running again", 24*time.Hour)
	return a.withForce(cmd)
}

func (opt *reinitOptions) run(ctx context.Context, s *session, c *cluster.State) error {
	members, err := s.selectStandbys(c)
	if err != nil {
		return err
	}
	for _, m := range members {
		if err := admin.CheckReinit(c, m); err != nil && (!opt.waitOnly || c.IsLeader(m)) {
			return err
		}
	}
	if opt.waitOnly {
		return s.finishResults("reinitialize", s.waitReinit(ctx, members, nil, opt.waitTimeout))
	}
	if warning := c.BlockWarning(members...); warning != "" {
		s.env.infof("warning: %s", warning)
	}
	if err := s.confirmReinit(c, members); err != nil {
		return err
	}
	var results []admin.MemberResult
	var started []cluster.Member
	oldDataIDs := map[string]string{}
	for _, m := range members {
		if opt.wait {
			oldDataIDs[m.Name] = s.DataID(ctx, m)
		}
		result := s.startReinit(ctx, c, m, *opt)
		results = append(results, result)
		if result.OK && opt.wait {
			started = append(started, m)
		}
	}
	return s.finishResults("reinitialize",
		append(results, s.waitReinit(ctx, started, oldDataIDs, opt.waitTimeout)...))
}

// selectStandbys returns the named members, prompting for names if there are none.
func (s *session) selectStandbys(c *cluster.State) ([]cluster.Member, error) {
	switch {
	case len(s.names) > 0:
		return s.members, nil
	case !s.interactive():
		return nil, errhint.With(usagef("no member specified"), "run: pghactl reinit %s MEMBER…", c.Scope)
	}
	standbys := cluster.JoinNames(slices.DeleteFunc(slices.Clone(c.Members), c.IsLeader))
	input, err := s.readLine(s.env.ui.wording("Member to reinitialize ("+standbys+")",
		"Which member do you want to reinitialize ["+standbys+"]? []"), "")
	if input == "" {
		return nil, cmp.Or(err, errAborted)
	}
	return admin.SelectMembers(c, strings.Fields(input), "")
}

func (a *app) confirmReinit(c *cluster.State, members []cluster.Member) error {
	for _, m := range members {
		a.env.infof("cluster %s: replace the data directory of member %s (%s, %s) with a new base backup",
			c.Scope, m.Name, titleRole(c.DisplayRole(m)), c.DisplayState(m))
		if c.Config.SyncMode != "" && c.InSync(m.Name) {
			a.env.infof("warning: %s is a synchronous standby, so commits may block until another replaces it", m.Name)
		}
	}
	return a.confirm(a.membersPrompt("reinitialize", members))
}

// startReinit starts to reinitialize a member and prints the result. If the member is busy, it offers to cancel the
// running operation.
func (s *session) startReinit(
	ctx context.Context, c *cluster.State, m cluster.Member, opt reinitOptions,
) admin.MemberResult {
	opt.CancelRunning = opt.CancelRunning || s.force && s.env.ui.policy().forceCancelsRunning
	result := s.Reinit(ctx, c, m, opt.ReinitOptions)
	if result.Outcome == api.OutcomeInProgress && s.interactive() && !opt.CancelRunning {
		s.env.infof("%s", result.Message)
		if s.confirm("Do you want to cancel it and reinitialize anyway?") == nil {
			opt.CancelRunning = true
			result = s.Reinit(ctx, c, m, opt.ReinitOptions)
		}
	}
	if result.Outcome == api.OutcomeInProgress && !opt.CancelRunning {
		result.Err = errhint.With(result.Err, "to cancel the running operation, add --cancel-running")
	}
	if result.OK {
		s.env.ui.printReinitStarted(s.app, c.Scope, result, opt.wait)
	} else {
		s.printResult(result)
	}
	return result
}

// waitReinit waits for each member in turn and prints the results.
func (s *session) waitReinit(
	ctx context.Context, members []cluster.Member, oldDataIDs map[string]string, timeout time.Duration,
) []admin.MemberResult {
	var results []admin.MemberResult
	for _, m := range members {
		s.env.ui.printReinitWait(s.env, m.Name)
		result := s.WaitReinit(ctx, m, oldDataIDs[m.Name], timeout)
		results = append(results, result)
		if ctx.Err() == nil {
			s.printResult(result)
		} else {
			s.env.infof("to wait again, run: pghactl reinit %s %s --wait-only", s.settings.scope, m.Name)
		}
	}
	return results
}
