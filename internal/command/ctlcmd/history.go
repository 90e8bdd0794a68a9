package ctlcmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/base/problem"
)

type historyOptions struct{ format string }

func newHistoryCmd(a *app) *cobra.Command {
	var opt historyOptions
	cmd := a.clusterCommand(opt.run, &cobra.Command{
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
	})
	addFormatFlag(cmd, &opt.format)
	return cmd
}

func (opt *historyOptions) run(_ context.Context, s *session, c *cluster.State) error {
	if format := s.compatFormat(opt.format); format != "" {
		return printCompatHistory(s.env.stdout, c, format)
	}
	rows, log := admin.History(c), history.Decode(c.Snapshot)
	view := struct {
		Cluster string               `json:"cluster"`
		History []admin.HistoryEntry `json:"history"`
		history.Log
	}{c.Scope, rows, log}
	events := log.Events(unrecordedTimelines(c, rows, log.RoleChanges)...)
	if len(events) == 0 {
		return s.result(view, "The leader has not changed yet.")
	}
	t := table{cols: []column{{title: "When (UTC)"}, {title: "Event", wrap: true}}}
	for _, e := range events {
		t.rows = append(t.rows, []string{cmp.Or(operationTime(e.Time), "unknown"), e.Summary})
	}
	t.color = func(row, _ int) color { return severityColor(events[row].Severity) }
	t.note = func(row int) string { return strings.Join(events[row].Notes, "\n") }
	return s.print(view, t.render)
}

// unrecordedTimelines returns an event for each timeline that ended without a record of a role change.
func unrecordedTimelines(
	c *cluster.State, ends []admin.HistoryEntry, changes []history.RoleChange,
) (events []history.Event) {
	for _, h := range ends {
		ended := func(r history.RoleChange) bool { return r.Ended(c.Initialize.SystemID, h.Timeline) }
		if !slices.ContainsFunc(changes, ended) {
			e := history.Event{Severity: problem.Info, Notes: []string{h.Reason}}
			e.Time, _ = time.Parse(time.RFC3339, h.Timestamp) // zero if it is unknown
			e.Summary = fmt.Sprintf("timeline %d ended at %s", h.Timeline, h.LSN) + prefixed("; leader: ", h.NewLeader)
			events = append(events, e)
		}
	}
	return events
}

// printCompatHistory prints the history in patronictl's format, with decimal WAL positions (row L-34).
func printCompatHistory(w io.Writer, c *cluster.State, format string) error {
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
		drawBox(w, "", cols, cellTexts(rows, cellText))
	case formatTSV:
		printTSV(w, cols, rows, true)
	default:
		return encodeRows(w, format, keyedRows(cols, rows))
	}
	return nil
}
