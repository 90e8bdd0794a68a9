package ctlcmd

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature/backup/restore"
)

type restoreOptions struct {
	target         config.RecoveryTarget
	member         string
	accept, dryRun bool
}

func newRestoreCmd(a *app) *cobra.Command {
	var opt restoreOptions
	cmd := a.clusterCommand(onRestore(opt.run), &cobra.Command{
		Use:   "restore [CLUSTER]",
		Short: "Restore a member to an earlier point in time",
		Long: `Restore one standby from a backup to an earlier point, while the cluster keeps accepting writes
(point-in-time recovery). The standby pauses at the target, where you can query it.

Then either copy what you need from it and run "pghactl restore abandon", which loses nothing, or
run "pghactl restore accept", which makes it the primary and discards all later commits.

The only member of a cluster is restored in place if you name it with --member, and accepts no
writes until then.`,
		Example: `  pghactl restore --to-time "2026-01-05 14:30:00+01" --dry-run
  pghactl restore --to-time "2026-01-05 14:30:00+01"
  pghactl restore --to-xid 7412 --exclusive
  pghactl restore --to-name before_migration --accept
  pghactl restore --to-latest --timeline 3`,
		PreRunE: func(*cobra.Command, []string) error {
			flagOf := func(key string) string { return "--" + strings.ReplaceAll(key, "_", "-") }
			if err := opt.target.Validate(flagOf); err != nil {
				return errhint.With(usagef("%w", err), "for usage, run: pghactl restore --help")
			}
			return nil
		},
	})
	f, t := cmd.Flags(), &opt.target
	f.StringVar(&t.ToTime, "to-time", "", "restore to this `time`, which must have a UTC offset")
	f.StringVar(&t.ToXID, "to-xid", "", "restore to the commit of this transaction `ID`")
	f.StringVar(&t.ToLSN, "to-lsn", "", "restore to this WAL `position`")
	f.StringVar(&t.ToName, "to-name", "", "restore to the restore point with this `name`")
	f.BoolVar(&t.ToLatest, "to-latest", false, "restore to the end of the WAL archive")
	f.BoolVar(&t.Exclusive, "exclusive", false, "stop just before the time, transaction or position")
	f.StringVar(&t.Backup, "backup", "", "start from the backup with this `name`")
	f.Uint32Var(&t.Timeline, "timeline", 0, "follow this timeline, such as one that a restore discarded")
	f.StringVarP(&opt.member, "member", "m", "", "member to restore (default: a suitable standby)")
	f.BoolVar(&opt.accept, "accept", false, "accept the restore as soon as it reaches the target")
	f.BoolVar(&opt.dryRun, "dry-run", false, "only show the plan")
	f.BoolVar(&a.noWait, "no-wait", false, "return as soon as the restore is requested")
	a.completeMembers(cmd, "member")
	cmd.AddCommand(newRestoreStatusCmd(a), newRestoreAcceptCmd(a), newRestoreAbandonCmd(a))
	return a.withForce(cmd)
}

func (opt *restoreOptions) run(ctx context.Context, r *restoreRun) error {
	if err := restore.CheckIdle(r.state); err != nil {
		return err
	}
	return r.start(ctx, *opt)
}

func newRestoreStatusCmd(a *app) *cobra.Command {
	wait := false
	cmd := a.clusterCommand(onRestore(func(ctx context.Context, r *restoreRun) error {
		if wait && r.state.Restore.Active() {
			return r.follow(ctx, r.state.Restore.ID, false)
		}
		return r.printStatus(ctx)
	}), &cobra.Command{
		Use: "status [CLUSTER]", Short: "Show the current or last restore",
		Long:    "Show the target, the progress and the outcome of the current or last restore.",
		Example: "  pghactl restore status\n  pghactl restore status --wait",
	})
	cmd.Flags().BoolVar(&wait, "wait", false, "show progress until the member has reached the target")
	return cmd
}

func newRestoreAcceptCmd(a *app) *cobra.Command {
	return a.withForce(a.clusterCommand(onRestore(acceptRestore), &cobra.Command{
		Use: "accept [CLUSTER]", Short: "Make the restored member the primary",
		Long: `Make the restored member the primary, on a new timeline. This discards every commit after the
recovery target. The leader shuts down as in a switchover, and the other members are rewound or
cloned again. The discarded WAL stays in the archive, so another restore can return to it.`,
		Example: "  pghactl restore accept",
	}))
}

func newRestoreAbandonCmd(a *app) *cobra.Command {
	return a.withForce(a.clusterCommand(onRestore(abandonRestore), &cobra.Command{
		Use: "abandon [CLUSTER]", Short: "End a restore without discarding any commit",
		Long: `End a restore without discarding any commit. The restored member becomes a standby again.

If the only member was restored in place, it is restored again to the end of the WAL archive and
becomes the primary.`,
		Example: "  pghactl restore abandon",
	}))
}

// restoreRun is one invocation of a restore command.
type restoreRun struct {
	*app
	client restore.Client
	state  *cluster.State
	line   *progressLine
}

// onRestore returns the action of a restore command.
func onRestore(run func(context.Context, *restoreRun) error) action {
	return func(ctx context.Context, s *session, c *cluster.State) error {
		r, last := &restoreRun{app: s.app, state: c, line: newProgressLine(s.env)}, ""
		r.client = restore.Client{
			Admin:  s.Client,
			Store:  s.AuditedStore(),
			Agents: s.agents,
			Progress: func(step string, done, total int64) {
				if step != last { // each step has its own rate
					r.line.end()
					r.line, last = newProgressLine(s.env), step
				}
				r.line.update(step, done, total, 0)
			},
		}
		defer func() { r.line.end() }()
		return run(ctx, r)
	}
}

func (r *restoreRun) start(ctx context.Context, opt restoreOptions) error {
	choice, err := restore.Choose(r.state, opt.member)
	if err != nil {
		return err
	}
	if m, _ := r.state.Find(choice.Member); opt.accept && m.Member.Tags.NoFailover {
		return errhint.With(fmt.Errorf("member %s is tagged nofailover, so it cannot be accepted", m.Name),
			"omit --accept, or choose another member with --member")
	}
	stop := showElapsed(r.env, "reading the repository")
	plan, err := r.client.Plan(ctx, r.state, choice, restore.PlanRequest{Target: opt.target})
	stop()
	if err != nil {
		return err
	}
	text := planText(r.state, choice, plan, opt.accept)
	if opt.dryRun {
		return r.result(struct {
			Cluster string `json:"cluster"`
			restore.Choice
			Plan backupclient.RestorePlan `json:"plan"`
		}{r.state.Scope, choice, plan}, "%s", text)
	}
	fmt.Fprintln(r.env.stderr, text)
	if err := r.confirm(continuePrompt); err != nil {
		return err
	}
	id, err := r.client.Start(ctx, r.state, choice, plan, opt.accept)
	if err != nil {
		return err
	}
	if !r.noWait {
		err := r.follow(ctx, id, opt.accept)
		if err != nil && ctx.Err() != nil && r.client.WithdrawRequest(ctx, id) {
			return fmt.Errorf("the restore had not begun, so the request was withdrawn: %w", ctx.Err())
		}
		return err
	}
	if r.state, err = r.client.Admin.Load(ctx); err != nil {
		return err
	}
	return r.printStatus(ctx)
}

// follow shows progress until the member has reached the target or, if accepted is true, has become the primary.
func (r *restoreRun) follow(ctx context.Context, id int64, accepted bool) (err error) {
	wait := r.client.WaitReady
	if accepted {
		wait = r.client.WaitPrimary
	}
	r.state, err = wait(ctx, id)
	r.line.end()
	if err != nil {
		return err
	}
	return r.printStatus(ctx)
}

func acceptRestore(ctx context.Context, r *restoreRun) error {
	if err := restore.CheckAccept(r.state); err != nil {
		return err
	}
	current := r.state.Restore
	plan, err := backupclient.RestorePlanOf(current)
	if err != nil {
		return err
	}
	r.env.infof("cluster %s: make member %s the primary, and discard every commit after the target\ntarget: %s",
		r.state.Scope, current.Member, plan.Target)
	if then := r.state.UntilFirstStandby(plan.FirstStandbyTime()); then != "" {
		r.env.infof("then: %s", then)
	}
	if err := r.confirm(continuePrompt); err != nil {
		return err
	}
	if err := r.client.Accept(ctx, r.state); err != nil {
		return err
	}
	return r.follow(ctx, current.ID, true)
}

func abandonRestore(ctx context.Context, r *restoreRun) error {
	current := r.state.Restore
	if restore.OverwrittenInPlace(r.state) {
		return r.start(ctx, restoreOptions{target: config.RecoveryTarget{ToLatest: true}, accept: true})
	}
	if !current.Active() {
		return errhint.With(errors.New("no restore is in progress"), "to see the last one, run: pghactl restore status")
	}
	r.env.infof("cluster %s: abandon the restore of member %s; no commit is lost", r.state.Scope, current.Member)
	if err := r.confirm(continuePrompt); err != nil {
		return err
	}
	err := r.client.Abandon(ctx, r.state)
	if err == nil {
		r.state, err = r.client.Admin.Load(ctx)
	}
	if err != nil {
		return err
	}
	return r.result(r.client.Status(ctx, r.state),
		"Success: the restore is abandoned, and member %s returns to service",
		current.Member)
}

func planText(c *cluster.State, choice restore.Choice, p backupclient.RestorePlan, accept bool) string {
	member := fmt.Sprintf("%s leaves service; %s keeps accepting writes", choice.Member, c.Leader.Name)
	switch {
	case choice.InPlace:
		member = choice.Member + " is overwritten in place; the cluster accepts no writes meanwhile"
	case choice.Standbys == 0:
		member += ", but has no standby"
	}
	discards := "nothing, unless you accept the restore: then every commit after the target"
	if accept {
		discards = "every commit after the target, as soon as the target is reached"
	}
	if choice.InPlace && p.Target.ToLatest && p.Timeline == p.ArchiveTimeline && !c.Leader.Present {
		discards = "no archived commit"
	}
	lines := [][2]string{
		{"Cluster", c.Scope},
		{"Target", fmt.Sprintf("%s, following timeline %d", p.Target, p.Timeline)},
		{"Member", member},
		{
			"Backup", fmt.Sprintf("%s, %s, finished %s UTC", p.Backup.Name, humanize.IBytes(uint64(p.Backup.Size)),
				operationTime(p.Backup.Stop)),
		},
		{"WAL", "up to " + humanize.IBytes(uint64(p.WALBytes)) + " to replay"},
		{"Duration", "roughly " + roundDuration(time.Duration(p.Seconds)*time.Second).String()},
		{"Discards", discards},
		{"If accepted", c.UntilFirstStandby(p.FirstStandbyTime())},
	}
	for _, warning := range restore.SelectionOf(p).Warnings() {
		lines = append(lines, [2]string{"Warning", warning})
	}
	return fields(14, lines)
}

func (r *restoreRun) printStatus(ctx context.Context) error {
	s := r.client.Status(ctx, r.state)
	if s.Plan == nil {
		return r.result(s, "Cluster %s has not been restored", s.Cluster)
	}
	phase, next := string(s.Phase), ""
	switch s.Phase {
	case election.RestoreReady:
		phase = "ready: member " + s.Member + " is paused at the target"
		next = "pghactl restore accept, or pghactl restore abandon"
	case election.RestoreAccepted:
		phase = fmt.Sprintf("accepted: member %s continued on timeline %d", s.Member, s.Timeline)
	default:
		phase += ": member " + s.Member
	}
	progress, lastCommit := "", ""
	if s.Step != "" {
		progress = progressText(s.Step, s.Done, s.Total, 0)
	}
	if at, err := time.Parse(time.RFC3339Nano, s.LastCommit); err == nil {
		lastCommit = at.Format("2006-01-02 15:04:05.999999 UTC")
	}
	return r.result(s, "%s", fields(14, [][2]string{
		{"Restore", phase},
		{"Declared as", s.Plan.Declared},
		{"Target", fmt.Sprintf("%s, following timeline %d", s.Plan.Target, s.Plan.Timeline)},
		{"Backup", s.Plan.Backup.Name},
		{"Progress", progress},
		{"Stopped at", s.LSN},
		{"Last commit", lastCommit},
		{"Connect to", s.ConnURL},
		{"Error", s.Error},
		{"Next", next},
	}))
}
