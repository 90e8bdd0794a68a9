package ctlcmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/base/problem"
)

func newHistoryCmd(a *app) *cobra.Command {
	var format string
	cmd := &cobra.Command{
		Use:   "history [CLUSTER]",
		Short: "Show past failovers, interruptions of writes, and who changed what",
		Long: `Show the recent events, oldest first:

  - changes of the leader, with the cause, the time without writes and the loss of acknowledged
    commits. After a failover, the loss is unknown until the old leader has rejoined;
  - other interruptions of writes, such as restarts and stalls. Their duration is a range, because
    the agent observes its server at intervals;
  - periods in which a synchronous cluster acknowledged commits without a standby;
  - the audit trail: who changed what, and the requests that an agent refused.

The cluster keeps about 100 changes of the leader. No kind of event displaces another.

Timelines that ended without a record, for example under Patroni, are listed too.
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
	rows, log := admin.History(c), history.Decode(c.Snapshot)
	if a.out.structured() {
		return encode(a.env.stdout, a.out.format, struct {
			Cluster string               `json:"cluster"`
			History []admin.HistoryEntry `json:"history"`
			history.Log
		}{c.Scope, rows, log})
	}
	events := log.Events(unrecordedTimelines(rows, log.RoleChanges)...)
	if len(events) == 0 {
		fmt.Fprintln(a.env.stdout, "The leader has not changed yet.")
		return nil
	}
	t := table{cols: []column{{title: "When (UTC)"}, {title: "Event", wrap: true}}}
	for _, e := range events {
		t.rows = append(t.rows, []string{cmp.Or(operationTime(e.Time), "unknown"), e.Summary})
	}
	t.color = func(row, _ int) color { return severityColor(events[row].Severity) }
	t.note = func(row int) string { return strings.Join(events[row].Notes, "\n") }
	t.render(a.env.colored(a.env.stdout))
	return nil
}

// unrecordedTimelines returns an event for each timeline that ended without a record of a role change.
func unrecordedTimelines(ends []admin.HistoryEntry, changes []history.RoleChange) (events []history.Event) {
	for _, h := range ends {
		ended := func(r history.RoleChange) bool { return r.FromTimeline == h.Timeline && r.Timeline != h.Timeline }
		if !slices.ContainsFunc(changes, ended) {
			e := history.Event{Severity: problem.Info, Notes: []string{h.Reason}}
			e.Time, _ = time.Parse(time.RFC3339, h.Timestamp) // zero if it is unknown
			e.Summary = fmt.Sprintf("timeline %d ended at %s", h.Timeline, h.LSN) + prefixed("; leader: ", h.NewLeader)
			events = append(events, e)
		}
	}
	return events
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
		drawBox(a.env.stdout, "", cols, cellTexts(rows, cellText))
	case formatTSV:
		printTSV(a.env.stdout, cols, rows, true)
	default:
		return encodeRows(a.env.stdout, format, keyedRows(cols, rows))
	}
	return nil
}
