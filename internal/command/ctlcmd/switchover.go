package ctlcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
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
