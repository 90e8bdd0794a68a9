package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/cluster"
)

func newHistoryCmd(a *app) *cobra.Command {
	var format string
	cmd := &cobra.Command{
		Use:   "history [CLUSTER]",
		Short: "Show the timeline history",
		Long: `Show the past timelines of a cluster, oldest first: the WAL position and time at which each one
ended, the reason, and the new leader. Transactions that a failover lost are listed once the member
that had them has rejoined.

To see the decisions that led to a leader change, use pghactl why.`,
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
	if format == "" && a.env.patronictl && !a.out.structured() {
		format = formatPretty
	}
	c, err := a.load(ctx, name)
	if err != nil {
		return err
	}
	if format != "" {
		return a.historyCompat(c, format)
	}
	rows := admin.History(c)
	if a.out.structured() {
		return encode(a.env.stdout, a.out.format, map[string]any{"cluster": c.Scope, "history": rows})
	}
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
	t.render(a.env.stdout)
	for _, r := range rows {
		for _, l := range r.Lost {
			count := english.Plural(l.Transactions, "transaction", "")
			if l.AtLeast {
				count = "at least " + count
			}
			if l.Transactions > 0 || l.AtLeast {
				fmt.Fprintf(a.env.stdout, "Lost after timeline %d: %s (%s of WAL) that %s discarded\n",
					r.Timeline, count, humanize.IBytes(uint64(l.Bytes)), l.Member)
			}
		}
	}
	return nil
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
