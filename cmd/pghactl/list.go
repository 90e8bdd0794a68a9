package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/cluster"
	"github.com/pgha/pgha/internal/dcs"
)

type listOptions struct {
	extended  bool
	timestamp bool
	tree      bool
	format    string // value of -f
	watch     watchOptions
}

func newListCmd(a *app) *cobra.Command {
	var opt listOptions
	cmd := &cobra.Command{
		Use:        "list [CLUSTER…]",
		Aliases:    []string{"ls"},
		SuggestFor: []string{"status", "members"},
		Short:      "Show the status of a cluster's members",
		Long: `Show the role, state, timeline and replication lag of each member of one or more clusters. Lag is
measured in bytes from the leader's last published WAL position.

Problems are listed below the table with their cause and a suggested action. They are marked by
severity, in descending order: "!", "*" (warning) and "-" (notice).`,
		Example: `  pghactl list
  pghactl list mycluster -o json
  pghactl list --watch 1`,
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.runList(cmd.Context(), args, opt)
		},
	}
	cmd.Flags().BoolVarP(&opt.extended, "extended", "e", false, "also show agent versions, tags and scheduled restarts")
	cmd.Flags().BoolVarP(&opt.timestamp, "timestamp", "t", false, "print the current time before the table")
	addFormatFlag(cmd, &opt.format)
	opt.watch.add(cmd)
	return cmd
}

func newTopologyCmd(a *app) *cobra.Command {
	opt := listOptions{tree: true}
	cmd := &cobra.Command{
		Use:   "topology [CLUSTER…]",
		Short: "Show the replication topology as a tree",
		Long: `Show the members of a cluster as a tree, with the leader at the root. A member with a replicatefrom
tag appears below the member that it streams from. All other members appear below the leader.`,
		Example: `  pghactl topology`,
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.runList(cmd.Context(), args, opt)
		},
	}
	cmd.Flags().BoolVarP(&opt.extended, "extended", "e", false, "also show agent versions, tags and scheduled restarts")
	addFormatFlag(cmd, &opt.format)
	opt.watch.add(cmd)
	return cmd
}

func (a *app) runList(ctx context.Context, clusters []string, opt listOptions) error {
	format, err := checkFormat(opt.format)
	if err != nil {
		return err
	}
	if opt.format = format; format == "" && a.env.patronictl && !a.out.structured() {
		opt.format = formatPretty
	}
	if len(clusters) == 0 {
		clusters = []string{""}
	}
	return a.repeat(ctx, opt.watch, func(ctx context.Context, w io.Writer) error {
		views, err := a.loadViews(ctx, clusters, opt.format == "")
		if err != nil {
			return err
		}
		if opt.timestamp && !a.out.structured() {
			fmt.Fprintln(w, a.env.now().UTC().Format("2006-01-02 15:04:05"))
		}
		return a.printViews(w, views, opt)
	})
}

// loadViews loads the status of clusters. If explain is set, it also collects the problems that the agents report.
func (a *app) loadViews(ctx context.Context, clusters []string, explain bool) ([]*cluster.View, error) {
	var views []*cluster.View
	for _, name := range clusters {
		v, err := a.loadView(ctx, name, explain)
		if err != nil {
			return nil, err
		}
		views = append(views, v)
	}
	return views, nil
}

func (a *app) loadView(ctx context.Context, name string, explain bool) (*cluster.View, error) {
	s, err := a.connect(ctx, name)
	if err != nil {
		return nil, err
	}
	defer s.close()
	c, err := s.Load(ctx)
	if errors.Is(err, admin.ErrNoCluster) && a.env.patronictl { // patronictl shows an empty cluster
		c, err = cluster.Decode(dcs.Snapshot{}, s.settings.scope), nil
	}
	if err != nil {
		return nil, withStoreHint(err, s.settings)
	}
	v := s.Status(c)
	if explain {
		s.AddReports(ctx, v)
	}
	return v, nil
}

func (a *app) printViews(w io.Writer, views []*cluster.View, opt listOptions) error {
	switch {
	case opt.format != "":
		return printCompat(w, views, opt)
	case a.out.structured():
		return encode(w, a.out.format, struct {
			Clusters []*cluster.View `json:"clusters"`
		}{views})
	}
	for i, v := range views {
		if i > 0 {
			fmt.Fprintln(w)
		}
		printCluster(w, v, opt)
	}
	return nil
}

// printCluster prints a cluster as a table, followed by its problems.
func printCluster(w io.Writer, v *cluster.View, opt listOptions) {
	paragraph(w, "Cluster: ", fmt.Sprintf("%s (%s)", v.Cluster, v.Identity()))
	t := table{cols: []column{
		{title: "Member", wrap: true},
		{title: "Host", wrap: true},
		{title: "Role", wrap: true},
		{title: "State", wrap: true},
		{title: "TL", right: true},
		{title: "Receive lag", right: true},
		{title: "Replay lag", right: true},
	}}
	for _, row := range orderMembers(v, opt.tree) {
		m := row.MemberView
		t.rows = append(t.rows, []string{
			row.indent + m.Name, hostCell(v, m), titleRole(m.Role), m.State,
			numberCell(uint64(m.Timeline)), lagCell(v, m, m.ReceiveLag), lagCell(v, m, m.ReplayLag),
		})
	}
	t.render(w)
	if opt.extended {
		printDetails(w, v)
	}
	if v.QuorumConfig != nil {
		paragraph(w, "Synchronous: ", v.QuorumConfig.Describe())
	}
	if v.Switchover != nil {
		paragraph(w, "", "Switchover scheduled at "+v.Switchover.At.Format(time.RFC3339)+
			prefixed(" from ", v.Switchover.From)+prefixed(" to ", v.Switchover.To))
	}
	for _, m := range v.Members {
		if m.ScheduledRestart != nil && !opt.extended {
			paragraph(w, "", "Restart of "+m.Name+" scheduled at "+scheduledCell(m))
		}
	}
	printProblems(w, v.Problems)
}

// printProblems prints problems. A problem that several members share is printed once, with all their names.
func printProblems(w io.Writer, problems []cluster.Problem) {
	for i, p := range problems {
		same := func(other cluster.Problem) bool {
			return p.Member != "" && other.Member != "" && other.Decision == p.Decision && other.Same(p.Problem)
		}
		if slices.ContainsFunc(problems[:i], same) {
			continue
		}
		for _, other := range problems[i+1:] {
			if same(other) {
				p.Member += ", " + other.Member
			}
		}
		text := fmt.Sprintf("%s%s [%s]", suffixed(p.Member, ": "), p.Summary, p.Code)
		paragraph(w, strings.ToUpper(string(p.Severity))+": ", text)
		if p.Decision != nil {
			paragraph(w, "    why: ", fmt.Sprintf("%s (%s)", p.Decision.Reason, p.Decision.Rule))
			if p.Decision.Change != "" {
				paragraph(w, "    would change: ", p.Decision.Change)
			}
		}
		if p.Remedy != "" {
			paragraph(w, "    do: ", p.Remedy)
		}
	}
}

func prefixed(prefix, text string) string {
	if text == "" {
		return ""
	}
	return prefix + text
}

func suffixed(text, suffix string) string {
	if text == "" {
		return ""
	}
	return text + suffix
}

func numberCell(n uint64) string {
	if n == 0 {
		return ""
	}
	return fmt.Sprint(n)
}

func lagCell(v *cluster.View, m cluster.MemberView, lag *uint64) string {
	switch {
	case m.Name == v.Leader:
		return ""
	case lag == nil:
		return "unknown"
	default:
		return humanize.IBytes(*lag)
	}
}

// printDetails prints the agent version, tags and scheduled restart of each member.
func printDetails(w io.Writer, v *cluster.View) {
	for _, m := range v.Members {
		agent := "Patroni " + m.Version
		if m.PghaVersion != "" {
			agent = "pgha " + m.PghaVersion
		}
		parts := []string{agent}
		if len(m.Tags) > 0 {
			parts = append(parts, "tags "+tagsFlow(m.Tags))
		}
		if m.ScheduledRestart != nil {
			parts = append(parts, "restart scheduled at "+scheduledCell(m))
		}
		paragraph(w, "  "+m.Name+": ", strings.Join(parts, "; "))
	}
}

func scheduledCell(m cluster.MemberView) string {
	text := m.ScheduledRestart.Schedule
	if m.ScheduledRestart.PostgresVersion != "" {
		text += " if version < " + m.ScheduledRestart.PostgresVersion
	}
	return text
}
