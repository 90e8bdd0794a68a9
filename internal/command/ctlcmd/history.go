package ctlcmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/audit"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/rolechange"
	"github.com/pgha/pgha/internal/restapi"
)

func newHistoryCmd(a *app) *cobra.Command {
	var format string
	cmd := &cobra.Command{
		Use:   "history [CLUSTER]",
		Short: "Show past failovers, interruptions of writes, and who changed what",
		Long: `Show the last 100 changes of the leader, oldest first: the cause, who requested it, the time without
writes and its phases, and the known data loss. After a failover, the loss is unknown until the old
leader has rejoined and counted the transactions that it discards.

The last 50 interruptions of writes after which the same member was the leader follow, such as
restarts and stalls. Their duration is a range, because the agent observes its server at intervals.

The last 50 periods in which a synchronous cluster acknowledged commits without a standby follow.

The audit trail comes last: up to 100 changes by users, with their author and origin.

Timelines that ended without a record, for example under Patroni, are listed separately.
With -f, the output is the timeline history in the format of patronictl.`,
		Example: `  pghactl history
  pghactl history -o json`,
		Args: optionalCluster(),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.runHistory(cmd.Context(), firstArg(args), format)
		},
	}
	addFormatFlag(cmd, &format)
	return cmd
}

func (a *app) runHistory(ctx context.Context, name, format string) error {
	format, err := checkFormat(format)
	if err != nil {
		return err
	}
	if format == "" && !a.out.structured() {
		format = a.env.ui.policy().defaultFormat
	}
	c, err := a.load(ctx, name)
	if err != nil {
		return err
	}
	if format != "" {
		return a.historyCompat(c, format)
	}
	rows, changes := admin.History(c), admin.RoleChanges(c)
	interruptions := rolechange.DecodeInterruptions(c.Snapshot)
	unprotected := rolechange.DecodeUnprotected(c.Snapshot)
	if a.out.structured() {
		return encode(a.env.stdout, a.out.format, map[string]any{
			"cluster": c.Scope, "history": rows, "role_changes": changes, "interruptions": interruptions,
			"unprotected_periods": unprotected, "changes": audit.Entries(c.Snapshot),
		})
	}
	w := a.env.colored(a.env.stdout)
	unrecorded := slices.DeleteFunc(slices.Clone(rows), func(h admin.HistoryEntry) bool {
		return slices.ContainsFunc(changes, func(r rolechange.Record) bool {
			return r.FromTimeline == h.Timeline && r.Timeline != h.Timeline
		})
	})
	switch {
	case len(changes) == 0 && len(rows) == 0:
		fmt.Fprintln(w, "The leader has not changed yet.")
	case len(changes) == 0:
		printTimelines(w, rows)
	default:
		printRoleChanges(w, changes)
		if len(unrecorded) > 0 {
			fmt.Fprintln(w, "\nTimelines that ended without a record of a role change:")
			printTimelines(w, unrecorded)
		}
	}
	printLosses(w, rows)
	printInterruptions(w, interruptions)
	printUnprotected(w, unprotected)
	printAuditTrail(w, audit.Entries(c.Snapshot))
	return nil
}

func printAuditTrail(w io.Writer, entries []audit.Entry) {
	if len(entries) == 0 {
		return
	}
	fmt.Fprintln(w, "\nChanges (audit trail):")
	t := table{cols: []column{
		{title: "When (UTC)"}, {title: "Who", wrap: true}, {title: "From", wrap: true}, {title: "Change", wrap: true},
	}}
	for _, e := range entries {
		change := e.Action + prefixed(" on ", e.Member)
		if e.Outcome != "" && e.Outcome != string(restapi.OutcomeDone) {
			change += " (" + e.Outcome + ")"
		}
		t.rows = append(t.rows, []string{e.Time.UTC().Format(time.DateTime), e.Who(), cmp.Or(e.From, "-"), change})
	}
	t.note = func(row int) string {
		return strings.TrimSpace(prefixed("via ", entries[row].Via) + "\n" + entries[row].Detail)
	}
	t.render(w)
}

func printRoleChanges(w io.Writer, changes []rolechange.Record) {
	t := table{cols: []column{
		{title: "When (UTC)"},
		{title: "From", wrap: true},
		{title: "To", wrap: true},
		{title: "TL"},
		{title: "Cause"},
		{title: "Outage", right: true},
		{title: "Data loss", wrap: true},
	}}
	for _, r := range changes {
		t.rows = append(t.rows, []string{
			r.Time.UTC().Format(time.DateTime), r.From, r.To, fmt.Sprintf("%d -> %d", r.FromTimeline, r.Timeline),
			strings.ReplaceAll(string(r.Cause), "_", " "), r.Phases.Total().String(), r.LossText(),
		})
	}
	t.color = func(row, col int) color {
		switch r, title := changes[row], t.cols[col].title; {
		case title == "Cause" && !r.Cause.Planned(), title == "Data loss" && r.LossText() == "unknown":
			return yellow
		case title == "Data loss" && r.LossText() != "none":
			return red
		}
		return noColor
	}
	t.note = func(row int) string {
		r := changes[row]
		var phases []string
		for _, p := range r.Phases.List() {
			phases = append(phases, p.Name+" "+p.Duration.String())
		}
		return strings.Join(phases, ", ") + "; rule " + r.Rule + prefixed("\nrequested by ", r.Requester) +
			prefixed("\n", r.Detail) + prefixed("\n", r.LossNote())
	}
	t.render(w)
}

func printInterruptions(w io.Writer, interruptions []rolechange.Interruption) {
	if len(interruptions) == 0 {
		return
	}
	fmt.Fprintln(w, "\nInterruptions of writes without a change of the leader:")
	t := table{cols: []column{
		{title: "Ended (UTC)"},
		{title: "Leader", wrap: true},
		{title: "Cause"},
		{title: "Duration"},
		{title: "Detail", wrap: true},
	}}
	for _, i := range interruptions {
		cause := strings.ReplaceAll(string(i.Cause), "_", " ")
		t.rows = append(t.rows, []string{
			i.Time.UTC().Format(time.DateTime), i.Member, cause, i.DurationText(), i.Detail,
		})
	}
	t.render(w)
}

func printTimelines(w io.Writer, rows []admin.HistoryEntry) {
	t := table{cols: []column{
		{title: "TL", right: true},
		{title: "LSN", right: true},
		{title: "When (UTC)", wrap: true},
		{title: "New leader", wrap: true},
		{title: "Reason", wrap: true},
	}}
	for _, r := range rows {
		when := strings.TrimSuffix(strings.Replace(r.Timestamp, "T", " ", 1), "Z")
		t.rows = append(t.rows, []string{numberCell(uint64(r.Timeline)), r.LSN, when, r.NewLeader, r.Reason})
	}
	t.render(w)
}

func printLosses(w io.Writer, rows []admin.HistoryEntry) {
	for _, r := range rows {
		for _, l := range r.Lost {
			count := english.Plural(l.Transactions, "transaction", "")
			if l.AtLeast {
				count = "at least " + count
			}
			if l.Transactions > 0 || l.AtLeast {
				fmt.Fprintf(w, "Lost after timeline %d: %s (%s of WAL) that %s discarded\n",
					r.Timeline, count, humanize.IBytes(uint64(l.Bytes)), l.Member)
			}
		}
	}
}

// historyCompat prints the history in patronictl's format, with decimal WAL positions (row L-34).
func (a *app) historyCompat(c *cluster.State, format string) error {
	cols := []column{
		{title: "TL", right: true},
		{title: "LSN", right: true},
		{title: "Reason"},
		{title: "Timestamp"},
		{title: "New Leader"},
	}
	var rows [][]compatCell
	for _, h := range c.History {
		rows = append(rows, []compatCell{uint64(h.Timeline), uint64(h.Switch), h.Reason, h.Timestamp, h.NewLeader})
	}
	switch format {
	case formatPretty:
		drawBox(a.env.stdout, "", cols, rows)
	case formatTSV:
		printTSV(a.env.stdout, cols, rows, true)
	default:
		return encodeRows(a.env.stdout, format, keyedRows(cols, rows))
	}
	return nil
}
