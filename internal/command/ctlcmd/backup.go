package ctlcmd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/api/dumpapi"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/dump"
	"github.com/pgha/pgha/internal/feature/backup/ownership"
	"github.com/pgha/pgha/internal/feature/backup/verify"
)

func newBackupCmd(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "backup",
		Short: "Take, list and check backups",
		Long: `Take, list and check backups. The setting pgha.backup of the dynamic configuration defines the
repositories and the schedule.`,
		Example: `  pghactl backup list
  pghactl backup now --type incremental`,
	}
	cmd.AddCommand(
		newBackupListCmd(a),
		newBackupNowCmd(a),
		newBackupVerifyCmd(a),
		newBackupAdoptCmd(a),
		newBackupDropWALCmd(a),
	)
	return cmd
}

type backupOptions struct {
	backupapi.Params
	logical bool
}

func newBackupNowCmd(a *app) *cobra.Command {
	opt := backupOptions{Params: backupapi.Params{Type: backupapi.Full}}
	cmd := a.clusterCommand(opt.run, &cobra.Command{
		Use:   "now [CLUSTER]",
		Short: "Take a backup and wait for it",
		Long: `Take a physical backup, and remove the backups that have expired. With --logical, make a dump as
configured in pgha.backup.logical instead. Both run on a standby if a suitable one exists.

The backup continues if this command is interrupted. If a failover interrupts the backup, the new
leader repeats it.`,
		Example: `  pghactl backup now
  pghactl backup now --type differential --repo repo2
  pghactl backup now --logical --no-wait`,
		PreRunE: func(cmd *cobra.Command, _ []string) error {
			if opt.logical && isSet(cmd, "type", "repo") {
				return errhint.With(usagef("--type and --repo do not apply to a dump"),
					"remove them, or remove --logical")
			}
			return nil
		},
	})
	addChoice(cmd, (*string)(&opt.Type), "type", "", "type of backup: full, differential or incremental",
		string(backupapi.Full), string(backupapi.Differential), string(backupapi.Incremental))
	cmd.Flags().StringVar(&opt.Repo, "repo", "", "repository (default: the first one)")
	cmd.Flags().BoolVar(&opt.logical, "logical", false, "make a logical dump with pg_dump")
	a.addNoWaitFlag(cmd, "backup")
	return cmd
}

func (opt *backupOptions) run(ctx context.Context, s *session, c *cluster.State) error {
	if opt.logical {
		return dumpNow(ctx, s, c)
	}
	r, err := backupclient.Start(ctx, s.Client, c, opt.Params)
	if err != nil || s.noWait {
		return s.printStarted("backup", r, err)
	}
	var b backupapi.Backup
	if r, err = s.follow(ctx, r, &b); err != nil {
		return errhint.With(err, "to see the next attempt, run: pghactl backup list %s", c.Scope)
	}
	outcome, damage := "Success", ""
	if b.PageErrors {
		outcome, damage = "Warning", "\nIt contains damaged pages; "+backupclient.DamageAdvice
	}
	return s.result(b, "%s: %s backup %s of %s took %s on %s and added %s to %s%s", outcome, b.Type, b.Name,
		humanize.IBytes(uint64(b.Size)), roundDuration(r.FinishedAt.Sub(r.CreatedAt)),
		cmp.Or(b.Annotations[backup.MemberAnnotation], r.Member), humanize.IBytes(uint64(b.StoredSize)), b.Repo, damage)
}

func newBackupListCmd(a *app) *cobra.Command {
	return a.clusterCommand(listBackups, &cobra.Command{
		Use:   "list [CLUSTER]",
		Short: "List the backups, the recovery window and the schedule",
		Long: `List the backups, the periods that can be restored, the gaps between them, and the schedule.

An agent reads the repository itself, so the output does not depend on PostgreSQL's statistics. The
exit status is 1 if a repository cannot be listed.`,
		Example: `  pghactl backup list
  pghactl backup list -o json`,
	})
}

func listBackups(ctx context.Context, s *session, c *cluster.State) error {
	stop := showElapsed(s.env, "listing the repository")
	o, err := backupclient.List(ctx, s.Client, c)
	stop()
	if err != nil {
		return err
	}
	if o.Tool == "" && len(o.Jobs)+len(o.Extra)+len(o.ExtraErrors) == 0 {
		return errhint.With(fmt.Errorf("cluster %s has no backups configured", c.Scope),
			"to start with a shared directory, run: pghactl edit-config %s --set pgha.backup=/var/lib/pgbackrest",
			c.Scope)
	}
	errs := []error{s.print(o, func(w io.Writer) { printBackups(w, o, s.env.now()) })}
	for _, r := range o.Repos {
		if r.Error != "" {
			errs = append(errs, fmt.Errorf("could not list %s: %s", r.Name, r.Error))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(o.ExtraErrors)) {
		errs = append(errs, fmt.Errorf("could not list the %s: %s", name, o.ExtraErrors[name]))
	}
	return errors.Join(errs...)
}

func printBackups(w io.Writer, o backupclient.Overview, now time.Time) {
	for _, r := range o.Repos {
		if r.Error == "" {
			fmt.Fprintf(w, "Repository %s (%s)\n", r.Name, o.Tool)
			printRepository(w, r)
			fmt.Fprintln(w)
		}
	}
	printDumps(w, o)
	printJobs(w, o.Jobs, now)
}

func printRepository(w io.Writer, r backupclient.RepoOverview) {
	if len(r.Backups) == 0 {
		printBackupNotes(w, "", r.Notes())
		return
	}
	t := table{cols: []column{
		{title: "Backup"},
		{title: "Type"},
		{title: "Finished (UTC)"},
		{title: "TL", right: true},
		{title: "Size", right: true},
		{title: "Stored", right: true},
	}}
	for _, b := range r.Backups {
		if !r.Window.Includes(b.Name) {
			b.Name += "*"
		}
		if b.PageErrors {
			b.Type += ", damaged"
		}
		t.rows = append(t.rows, []string{
			b.Name, string(b.Type), operationTime(b.Stop), strconv.Itoa(int(b.Timeline)),
			humanize.IBytes(uint64(b.Size)), humanize.IBytes(uint64(b.StoredSize)),
		})
	}
	t.render(w)
	fmt.Fprint(w, suffixed(r.Footnote(), "\n"))
	fmt.Fprintf(w, "\nRecovery window (UTC, timeline %d)\n", r.Window.Timeline)
	if len(r.Window.Intervals) == 0 {
		fmt.Fprintln(w, "  none")
	}
	for i, v := range r.Window.Intervals {
		fmt.Fprintf(w, "  %s to %s  restorable\n", operationTime(v.From), operationTime(v.To))
		if i < len(r.Window.Gaps) {
			gap, end := r.Window.Gaps[i], "the next backup"
			if !gap.Open {
				end = operationTime(gap.To)
			}
			fmt.Fprintf(w, "  %s to %-19s  GAP: %s missing from %s\n", operationTime(gap.From), end,
				english.Plural(gap.Missing, "segment", ""), gap.FirstMissing)
		}
	}
	printBackupNotes(w, "  ", r.Notes())
}

// printBackupNotes prints the sentences that the web UI shows too. Add a new one to RepoOverview.Notes.
func printBackupNotes(w io.Writer, indent string, notes []backupclient.Note) {
	for _, note := range notes {
		paragraph(w, indent, note.Text)
	}
}

func printJobs(w io.Writer, jobs []backupclient.JobOverview, now time.Time) {
	if len(jobs) == 0 {
		return
	}
	t := table{cols: []column{
		{title: "Job"},
		{title: "Schedule", wrap: true},
		{title: "Last success (UTC)"},
		{title: "Took", right: true},
		{title: "Next (UTC)", wrap: true},
	}}
	for _, j := range jobs {
		took, next := "", operationTime(j.Next)
		if !j.LastSuccess.IsZero() {
			took = roundSeconds(j.Seconds).String()
		}
		switch {
		case j.Running != nil && j.Running.Progress.Total > 0:
			next = fmt.Sprintf("running on %s, %d%%",
				j.Running.Member, 100*j.Running.Progress.Done/j.Running.Progress.Total)
		case j.Running != nil:
			next = "running on " + j.Running.Member
		case !j.Next.IsZero() && j.Next.Before(now):
			next = "due"
		}
		t.rows = append(t.rows, []string{j.Name, j.Schedule, operationTime(j.LastSuccess), took, next})
	}
	t.render(w)
	for _, j := range jobs {
		if j.Failures > 0 {
			fmt.Fprintln(w)
			paragraph(w, "", fmt.Sprintf("%s failed at %s: %s", j.Name, operationTime(j.LastFailure), j.Error))
		}
	}
}

func dumpNow(ctx context.Context, s *session, c *cluster.State) error {
	leader, ok := c.LeadingMember()
	if !ok {
		return errhint.With(fmt.Errorf("cluster %s has no leader to dump", c.Scope), "to see why, run: pghactl why %s",
			c.Scope)
	}
	r, err := s.StartOperation(ctx, leader, dumpapi.Kind, nil)
	if err != nil || s.noWait {
		return s.printStarted("dump", r, err)
	}
	var d dump.Result
	if r, err = s.follow(ctx, r, &d); err != nil {
		return errhint.With(err, "to see the next attempt, run: pghactl backup list %s", c.Scope)
	}
	if d.RetentionError != "" {
		fmt.Fprintln(s.env.stderr, "warning: old dumps were not removed:", d.RetentionError)
	}
	return s.result(d, "Success: dump %s of %s took %s on %s and has %s", d.Name,
		english.Plural(d.Databases, "database", ""),
		roundDuration(d.FinishedAt.Sub(d.StartedAt)), cmp.Or(d.Member, r.Member), humanize.IBytes(uint64(d.Bytes)))
}

func printDumps(w io.Writer, o backupclient.Overview) {
	var dumps []dumpapi.Summary
	if json.Unmarshal(o.Extra[dumpapi.Listing], &dumps) != nil { // not configured, or in ExtraErrors
		return
	}
	fmt.Fprintln(w, "Logical dumps")
	defer fmt.Fprintln(w)
	if len(dumps) == 0 {
		fmt.Fprintln(w, "No dumps yet")
		return
	}
	t := table{cols: []column{
		{title: "Dump"},
		{title: "Cluster", wrap: true},
		{title: "Status"},
		{title: "Databases", right: true},
		{title: "Size", right: true},
		{title: "Stored", right: true},
	}}
	for _, d := range dumps {
		databases, size := "", ""
		if !d.FinishedAt.IsZero() {
			databases, size = strconv.Itoa(d.Databases), humanize.IBytes(uint64(d.SQLBytes))
		}
		t.rows = append(t.rows, []string{
			d.Name, d.Scope, string(d.Status), databases, size, humanize.IBytes(uint64(d.Bytes)),
		})
	}
	t.render(w)
}

func newBackupAdoptCmd(a *app) *cobra.Command {
	return a.withForce(a.clusterCommand(adoptRepository, &cobra.Command{
		Use:   "adopt [CLUSTER]",
		Short: "Let a cluster continue another one's repository, or an emptied one",
		Long: `Let a restored or copied cluster archive WAL to its repository. Use this after a disaster, when the
cluster replaces the one that it was restored from.

Make sure that the other cluster is stopped permanently. If two clusters write to one repository, a
restore of either can return the other's data. A test copy needs its own stanza or prefix instead.

The command also writes the cluster's marker into a directory for backups or dumps that you have
emptied or replaced. If the marker is missing because the storage is not mounted, mount it instead.`,
		Example: `  pghactl backup adopt
  pghactl backup adopt mycluster --force`,
	}))
}

func adoptRepository(ctx context.Context, s *session, c *cluster.State) error {
	leaders, err := admin.SelectMembers(c, nil, "leader")
	if err != nil {
		return err
	}
	const summary = "take over the backup repository; no other cluster may write to it again"
	if err := s.confirmAction(c, summary, continuePrompt); err != nil {
		return err
	}
	var r ownership.AdoptResult
	switch err := s.runOperation(ctx, leaders[0], ownership.AdoptKind, nil, &r); {
	case err != nil:
		return err
	case !r.Changed && r.Marked:
		return s.result(r, "Success: the directories of cluster %s have its marker again", c.Scope)
	case !r.Changed:
		return s.result(r, "Cluster %s already writes to its repository", c.Scope)
	case r.BackupRequested:
		return s.result(r, "Success: cluster %s has adopted its repository, and a full backup will start shortly",
			c.Scope)
	}
	return s.result(r, "Success: cluster %s has adopted its repository; take a full backup now", c.Scope)
}

type verifyOptions struct {
	verify.Params
	member string
}

func newBackupVerifyCmd(a *app) *cobra.Command {
	var opt verifyOptions
	cmd := a.clusterCommand(opt.run, &cobra.Command{
		Use:   "verify [CLUSTER]",
		Short: "Test that the newest backup can be restored",
		Long: `Restore the newest backup to a private server, replay the archived WAL, run the query in
pgha.backup.verify.probe, and remove the server again. The cluster is not interrupted.

The test runs on a standby with enough disk space, or else on the leader. It continues if this
command is interrupted.`,
		Example: `  pghactl backup verify
  pghactl backup verify --member node3 --repo repo2 -o json`,
	})
	cmd.Flags().StringVar(&opt.member, "member", "", "member that runs the test (default: any with enough disk space)")
	cmd.Flags().StringVar(&opt.Repo, "repo", "", "repository (default: the one with the newest backup)")
	a.addNoWaitFlag(cmd, "test")
	return cmd
}

func (opt *verifyOptions) run(ctx context.Context, s *session, c *cluster.State) (err error) {
	var started feature.Record
	if opt.member == "" {
		started, err = s.StartOnAnyMember(ctx, c, backupapi.VerifyKind, opt.Params)
	} else {
		named, unknown := admin.SelectMembers(c, []string{opt.member}, "")
		if unknown != nil {
			return unknown
		}
		started, err = s.StartOperation(ctx, named[0], backupapi.VerifyKind, opt.Params)
	}
	if err != nil || s.noWait {
		return s.printStarted("test restore", started, err)
	}
	var r backupapi.VerifyResult
	if _, err := s.follow(ctx, started, &r); err != nil {
		return err
	}
	probe := "none is configured"
	if r.Probed {
		probe = "returned true"
	}
	return s.result(r,
		"Success: member %s restored backup %s from %s\n  Files: %s in %s\n  WAL:   %s in %s\n  Probe: %s",
		started.Member, r.Backup, r.Repo, humanize.IBytes(uint64(r.RestoredBytes)), roundSeconds(r.RestoreSeconds),
		humanize.IBytes(uint64(r.WALBytes)), roundSeconds(r.ReplaySeconds), probe)
}
