package ctlcmd

import (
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

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api/dumpapi"
	"github.com/pgha/pgha/internal/base/errhint"
)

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
