package ctlcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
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
	force     bool
	timeout   time.Duration
}

// addSwitchoverTimeoutFlag adds --wait-timeout. Its default exceeds the time after which the agents abandon a stalled step.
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
	if a.env.patronictl {
		fmt.Fprintln(a.env.stdout, "Current cluster topology")
	}
	if err := a.printTopology(a.env.stderr, cluster.ViewOf(c, s.settings.namespace)); err != nil {
		return err
	}
	prompt := newPrompter(a.env, opt.force)
	if err := a.promptSwitchover(c, &opt, prompt); err != nil {
		return err
	}
	checks := s.Preflight(ctx, c, opt.Move)
	a.env.infof("")
	if err := printChecks(a.env, checks); err != nil {
		return err
	}
	if a.env.patronictl && opt.Failover && c.Config.SyncMode != "" && c.Sync.Leader != "" && !c.InSync(opt.Candidate) {
		// patronictl prompts twice in this case, and scripts supply two responses.
		err := prompt.confirm("Are you sure you want to failover to the asynchronous node " + opt.Candidate + "?")
		if err != nil {
			return err
		}
	}
	if err := prompt.confirm(prompt.choose(switchoverPrompt(c, opt), patronictlSwitchoverPrompt(c, opt))); err != nil {
		return err
	}
	if a.env.patronictl {
		opt.timeout = 0
	}
	opt.Requester = cmp.Or(a.env.getenv("SUDO_USER"), a.env.getenv("USER"), a.env.getenv("LOGNAME"))
	result, err := s.Switchover(ctx, c, opt.Move, opt.timeout)
	if resp, ok := errors.AsType[*admin.ResponseError](err); ok && a.env.patronictl {
		_, err = fmt.Fprintln(a.env.stdout, patronictlSwitchoverFailure(opt.Move, resp))
		return err
	}
	if err != nil {
		return err
	}
	return a.printSwitchover(result)
}

// printChecks prints the preflight checks and returns an error for the first one that failed.
func printChecks(e *env, checks []cluster.Check) error {
	labels := map[problem.Severity]string{problem.Info: "ok", problem.Warning: "warn", problem.Critical: "stop"}
	var failed *cluster.Check
	for _, c := range checks {
		paragraph(e.stderr, fmt.Sprintf("  %-4s  ", labels[c.Severity]), c.Text)
		if c.Severity == problem.Critical && failed == nil {
			failed = &c
		}
	}
	if failed == nil {
		return nil
	}
	err := errors.New(failed.Text)
	if !e.patronictl { // scripts match patronictl's exact text
		err = fmt.Errorf("%w; nothing was changed", err)
	}
	return errhint.With(err, "%s", failed.Hint)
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
		names := cluster.JoinNames(candidates)
		text := "Candidate (" + names + ")"
		if !opt.Failover {
			text += ", or empty to choose automatically"
		}
		text = prompt.choose(text, "Candidate ['"+strings.ReplaceAll(names, ", ", "', '")+"'] []")
		if opt.Candidate, err = prompt.readLine(text, ""); err != nil {
			return err
		}
	}
	if opt.Failover && opt.Candidate == "" {
		return errhint.With(usagef("a failover needs a candidate"),
			"specify one, for example: --candidate %s", candidates[0].Name)
	}
	if !opt.Failover && opt.scheduled == "" && prompt.interactive() {
		input, err := prompt.readLine(prompt.choose("When (such as 2031-05-04T03:00Z or +30m)",
			"When should the switchover take place (e.g. "+a.inAnHour()+" ) "), "now")
		if err != nil {
			return err
		}
		opt.At, err = parseSchedule(input, a.env.now())
		return err
	}
	return nil
}

// promptLeader determines the leader that a switchover demotes.
func (a *app) promptLeader(c *cluster.State, opt *switchoverOptions, prompt *prompter) (err error) {
	if opt.Leader == "" && a.env.patronictl && prompt.interactive() {
		role := "Primary"
		if c.Config.StandbyCluster {
			role = "Standby Leader"
		}
		if opt.Leader, err = prompt.readLine(role, c.Leader.Name); err != nil {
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

func switchoverPrompt(c *cluster.State, opt switchoverOptions) string {
	to := cmp.Or(opt.Candidate, "the best standby")
	switch {
	case opt.Failover && c.Leader.Present:
		return fmt.Sprintf("Fail over cluster %s to %s, demoting the leader %s?", c.Scope, to, c.Leader.Name)
	case opt.Failover:
		return fmt.Sprintf("Fail over cluster %s to %s?", c.Scope, to)
	case opt.At.IsZero():
		return fmt.Sprintf("Switch cluster %s over from %s to %s now?", c.Scope, opt.Leader, to)
	default:
		return fmt.Sprintf("Schedule a switchover of cluster %s from %s to %s at %s?",
			c.Scope, opt.Leader, to, opt.At.Format(time.RFC3339))
	}
}

func (a *app) printSwitchover(r admin.SwitchoverResult) error {
	if r.After == nil || a.out.structured() {
		return a.result(r, "%s", r.Message)
	}
	if a.env.patronictl { // scripts expect this line on standard output
		fmt.Fprintf(a.env.stdout, "%s %s\n", a.env.now().UTC().Format("2006-01-02 15:04:05.00000"), r.Message)
		return a.printTopology(a.env.stdout, r.After)
	}
	if r.Scheduled != nil {
		a.env.infof("%s", r.Message)
	} else {
		a.env.infof("%s (in %s)", r.Message, roundDuration(time.Duration(r.Seconds*float64(time.Second))))
	}
	switch {
	case r.Action != "failover" || r.LagBefore == nil:
	case *r.LagBefore == 0:
		a.env.infof("%s had all the WAL that the old leader last reported", r.Requested)
	default:
		a.env.infof("%s was %s (%d bytes) behind the old leader's last reported position; that WAL may be lost",
			r.Requested, humanize.IBytes(*r.LagBefore), *r.LagBefore)
	}
	if err := a.printTopology(a.env.colored(a.env.stdout), r.After); err != nil {
		return err
	}
	if len(r.Rejoining) > 0 {
		a.env.infof("not streaming from %s yet: %s; to follow the progress, run: pghactl list %s --watch 1",
			r.Leader, strings.Join(r.Rejoining, ", "), r.Cluster)
	}
	return nil
}
