package ctlcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature/doctor"
	"github.com/pgha/pgha/internal/feature/security"
)

type listOptions struct {
	extended  bool
	timestamp bool
	tree      bool
	format    string // value of -f
	watch     watchOptions
	agents    []string // value of --agent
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

The first lines state whether the cluster accepts writes. A member whose agent does not respond is
shown as "not responding", and one that has left the consensus store as "missing". etcd's members,
if any, follow the table, and then the incidents, each with its cause, its effect and the next step.
pghactl why and -o json also show their symptoms. Hints about the setup are only counted; -e and
pghactl doctor show them.

If the store is unavailable, the status comes from the agents and the exit status is 1. This needs
an agent's configuration file (-c), or --agent. Set NO_COLOR to turn off color on a terminal.`,
		Example: `  pghactl list
  pghactl list mycluster -o json
  pghactl list --watch 1
  pghactl list mycluster --agent 10.0.0.1:8008`,
	}
	cmd.Flags().BoolVarP(&opt.timestamp, "timestamp", "t", false, "print the current time before the table")
	cmd.Flags().StringSliceVar(&opt.agents, "agent", nil, "agents to query if the store is unavailable (HOST:PORT)")
	return a.withListAction(&opt, cmd)
}

func newTopologyCmd(a *app) *cobra.Command {
	return a.withListAction(&listOptions{tree: true}, &cobra.Command{
		Use:   "topology [CLUSTER…]",
		Short: "Show the replication topology as a tree",
		Long: `Show the members of a cluster as a tree, with the leader at the root. A member with a replicatefrom
tag appears below the member that it streams from. All other members appear below the leader.`,
		Example: `  pghactl topology`,
	})
}

// withListAction adds the flags and the action that list and topology share.
func (a *app) withListAction(opt *listOptions, cmd *cobra.Command) *cobra.Command {
	cmd.RunE = func(cmd *cobra.Command, args []string) error { return a.runList(cmd.Context(), args, *opt) }
	cmd.Flags().BoolVarP(&opt.extended, "extended", "e", false, "also show versions, tags, scheduled restarts and hints")
	addFormatFlag(cmd, &opt.format)
	opt.watch.add(cmd)
	return cmd
}

func (a *app) runList(ctx context.Context, clusters []string, opt listOptions) error {
	opt.format = a.compatFormat(opt.format)
	if len(clusters) == 0 {
		clusters = []string{""}
	}
	return a.repeat(ctx, opt.watch, func(ctx context.Context, w io.Writer) (err error) {
		views := make([]*cluster.View, len(clusters))
		for i, name := range clusters {
			if views[i], err = a.loadView(ctx, name, opt); err != nil {
				return err
			}
		}
		if opt.timestamp && !a.structured() {
			fmt.Fprintln(w, a.env.now().UTC().Format("2006-01-02 15:04:05"))
		}
		if err := a.printViews(a.env.colored(w), views, opt); err != nil {
			return err
		}
		if slices.ContainsFunc(views, func(v *cluster.View) bool { return v.FromAgents }) {
			return errors.New(
				"could not read the cluster from the consensus store; the status above comes from the agents",
			)
		}
		return nil
	})
}

// loadView loads the status of a cluster. Except for patronictl's formats, it also queries the agents.
func (a *app) loadView(ctx context.Context, name string, opt listOptions) (*cluster.View, error) {
	s, err := a.connect(ctx, name)
	if err != nil {
		return nil, err
	}
	defer s.close()
	var v *cluster.View
	if opt.format == "" {
		v, err = s.Observe(ctx, s.settings.fallbackAgents(opt.agents)...)
	} else if c, loadErr := s.Load(ctx); loadErr == nil {
		v = s.Status(c)
	} else {
		err = loadErr
	}
	switch {
	case errors.Is(err, admin.ErrNoCluster) && a.env.ui.policy().missingClusterIsEmpty:
		return s.Status(cluster.Decode(dcs.Snapshot{}, s.settings.scope)), nil
	case err != nil:
		return nil, a.withLoadHint(ctx, err, s.settings)
	case opt.extended && opt.format == "":
		s.AddVersions(ctx, v)
	}
	return v, nil
}

// fallbackAgents returns the agents to query if the store is unavailable. The agent of the configuration file counts
// only for its own cluster.
func (s settings) fallbackAgents(given []string) []string {
	if len(given) > 0 || s.localAPI == "" || s.scope != s.configuredScope {
		return given
	}
	return []string{s.localAPI}
}

func (a *app) printViews(w io.Writer, views []*cluster.View, opt listOptions) error {
	switch {
	case opt.format != "":
		return printCompat(w, views, opt)
	case a.structured():
		return encode(w, a.output, struct {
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
	printHeadline(w, v.Headline)
	t := table{cols: []column{
		{title: "Member", wrap: true},
		{title: "Host", wrap: true},
		{title: "Role", wrap: true},
		{title: "State", wrap: true},
		{title: "TL", right: true},
		{title: "Receive lag", right: true},
		{title: "Replay lag", right: true},
	}}
	var colors []color
	for _, row := range orderMembers(v, opt.tree) {
		m := row.MemberStatus
		cells := []string{
			row.indent + m.Name, hostCell(v, m), titleRole(m.Role), m.State,
			numberCell(uint64(m.Timeline)), lagCell(v, m, m.ReceiveLag), lagCell(v, m, m.ReplayLag),
		}
		if m.NotResponding { // its last published lag says nothing about the present
			cells[5], cells[6] = "", ""
		}
		t.rows, colors = append(t.rows, cells), append(colors, stateColor(v, m))
	}
	for _, m := range v.Missing {
		host := hostCell(v, api.MemberStatus{Host: m.Host, Port: m.Port})
		t.rows, colors = append(t.rows, []string{m.Name, host, "", m.State(), "", "", ""}), append(colors, red)
	}
	t.color = func(row, col int) color {
		if t.cols[col].title != "State" {
			return noColor
		}
		return colors[row]
	}
	t.render(w)
	if summary := v.EtcdSummary(); summary != "" {
		paragraph(w, "etcd: ", summary)
	}
	if opt.extended {
		printDetails(w, v)
	}
	several := len(v.Members)+len(v.Missing) > 1
	if v.QuorumConfig != nil && (several || len(v.QuorumConfig.Sets) > 0) {
		paragraph(w, "Synchronous: ", v.QuorumConfig.Describe())
	} else if v.Synchronous == "off" && v.Bootstrap == "done" && !v.StandbyOf && several {
		paragraph(w, "Synchronous: ", "off, so a failover can lose commits")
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
	if opt.extended {
		printProblems(w, v.Incidents)
		return
	}
	current := slices.DeleteFunc(slices.Clone(v.Incidents), isAdvice)
	printProblems(w, current)
	if n := len(v.Incidents) - len(current); n > 0 {
		paragraph(w, "", english.Plural(n, "hint", "")+" about the setup: run pghactl doctor")
	}
}

// isAdvice reports whether p describes a lasting choice and not the present state, so that each list would repeat it.
func isAdvice(p cluster.Problem) bool {
	return p.Severity == problem.Info && slices.Contains([]problem.Code{
		security.RESTAPIOpen, security.EtcdOpen, doctor.BackupUnverified, doctor.LowPriority,
		doctor.NetworkFenceOff, problem.OrphanedFiles,
	}, p.Code)
}

func printHeadline(w io.Writer, h cluster.Headline) {
	if h.Text == "" {
		return
	}
	for i, line := range wrapText(h.Text, tableWidth-len("Status:  ")) {
		prefix := "Status:  "
		if i > 0 {
			prefix = strings.Repeat(" ", len(prefix))
		}
		fmt.Fprintln(w, prefix+paint(w, cmp.Or(severityColor(h.Severity), green), line))
	}
}

// printProblems prints each problem as a paragraph.
func printProblems(w io.Writer, problems []cluster.Problem) {
	for _, p := range problems {
		fmt.Fprintln(w)
		printProblem(w, p)
	}
}

func printProblem(w io.Writer, p cluster.Problem) {
	paragraph(w, paint(w, severityColor(p.Severity), strings.ToUpper(string(p.Severity))+":")+" ",
		fmt.Sprintf("%s [%s]", p.Cause(), p.Code))
	if p.Decision != nil {
		paragraph(w, "    why:    ", p.Decision.Reason+prefixed("; waiting for: ", p.Decision.Change))
	}
	if p.Effect != "" {
		paragraph(w, "    effect: ", p.Effect)
	}
	if p.Remedy != "" {
		printRemedy(w, p.Remedy)
	}
}

// printRemedy gives the command at the end of a long remedy its own line, so that it can be copied.
func printRemedy(w io.Writer, remedy string) {
	const label = "    do:     "
	parts := regexp.MustCompile(`^(.*\brun(?: [^:;,]+)?:) (.+)$`).FindStringSubmatch(remedy)
	if parts == nil || textWidth(label+remedy) <= tableWidth {
		paragraph(w, label, remedy)
		return
	}
	paragraph(w, label, parts[1])
	paragraph(w, strings.Repeat(" ", len(label)), parts[2])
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

func lagCell(v *cluster.View, m api.MemberStatus, lag *uint64) string {
	switch {
	case m.Name == v.Leader:
		return ""
	case lag == nil:
		return "unknown"
	default:
		return humanize.IBytes(*lag)
	}
}

// printDetails prints the versions, tags and scheduled restart of each member.
func printDetails(w io.Writer, v *cluster.View) {
	for _, m := range v.Members {
		agent := "Patroni " + m.Version
		if m.PghaVersion != "" {
			agent = "pgha " + m.PghaVersion
		}
		parts := []string{agent}
		if m.PostgreSQLVersion != "" {
			parts = append(parts, "PostgreSQL "+m.PostgreSQLVersion)
		}
		if len(m.Tags) > 0 {
			parts = append(parts, "tags "+tagsFlow(m.Tags))
		}
		if m.ScheduledRestart != nil {
			parts = append(parts, "restart scheduled at "+scheduledCell(m))
		}
		paragraph(w, "  "+m.Name+": ", strings.Join(parts, "; "))
	}
	for _, m := range v.Etcd {
		paragraph(w, "  etcd"+prefixed(" ", m.Name)+": ",
			suffixed(m.Endpoint, "; ")+cmp.Or(m.Error, "version "+m.Version))
	}
}

func scheduledCell(m api.MemberStatus) string {
	text := m.ScheduledRestart.Schedule
	if m.ScheduledRestart.PostgresVersion != "" {
		text += " if version < " + m.ScheduledRestart.PostgresVersion
	}
	return text
}

// memberRow is a member with its indentation in the topology tree.
type memberRow struct {
	api.MemberStatus
	indent string
}

// orderMembers sorts members by name, or as a tree (row L-18).
func orderMembers(v *cluster.View, tree bool) []memberRow {
	var rows []memberRow
	if !tree {
		for _, m := range v.Members {
			rows = append(rows, memberRow{MemberStatus: m})
		}
		return rows
	}
	parents := treeParents(v)
	children := map[string][]api.MemberStatus{}
	for _, m := range v.Members {
		children[parents[m.Name]] = append(children[parents[m.Name]], m)
	}
	var walk func(parent string, depth int)
	walk = func(parent string, depth int) {
		for _, m := range children[parent] {
			indent := ""
			if depth > 0 {
				indent = strings.Repeat("  ", depth-1) + "+ "
			}
			rows = append(rows, memberRow{MemberStatus: m, indent: indent})
			walk(m.Name, depth+1)
		}
	}
	walk("", 0)
	return rows
}

// treeParents returns the parent of each member in the topology tree, or "" for a root. That is its published
// upstream, or else its replicatefrom tag. If the tag is missing, unknown or part of a cycle, the parent is the
// leader, if there is one.
func treeParents(v *cluster.View) map[string]string {
	known := map[string]string{}
	for _, m := range v.Members {
		from, _ := m.Tags["replicatefrom"].(string)
		known[m.Name] = cmp.Or(m.Upstream, from)
	}
	parents := map[string]string{}
	for _, m := range v.Members {
		parent := known[m.Name]
		if _, ok := known[parent]; !ok || parent == m.Name || inCycle(known, m.Name) {
			parent = v.Leader
		}
		if _, ok := known[parent]; !ok || m.Name == v.Leader {
			parent = ""
		}
		parents[m.Name] = parent
	}
	return parents
}

func inCycle(from map[string]string, start string) bool {
	seen := map[string]bool{}
	for at := from[start]; at != ""; at = from[at] {
		if at == start {
			return true
		}
		if seen[at] {
			return false
		}
		seen[at] = true
	}
	return false
}

// hostCell returns a member's host. It includes the port if any member uses a non-default port or two members share a
// host (row L-14).
func hostCell(v *cluster.View, m api.MemberStatus) string {
	if m.Host == "" {
		return ""
	}
	hosts := map[string]bool{}
	withPort := false
	for _, other := range v.Members {
		withPort = withPort || (other.Port != 0 && other.Port != 5432) || hosts[other.Host] && other.Host != ""
		hosts[other.Host] = true
	}
	if !withPort || m.Port == 0 {
		return m.Host
	}
	return net.JoinHostPort(m.Host, strconv.Itoa(m.Port))
}

// titleRole formats a role for display: "sync_standby" becomes "Sync Standby".
func titleRole(role string) string {
	words := strings.Split(role, "_")
	for i, w := range words {
		if w != "" {
			words[i] = strings.ToUpper(w[:1]) + w[1:]
		}
	}
	return strings.Join(words, " ")
}

// stateColor returns the color of a member's state.
func stateColor(v *cluster.View, m api.MemberStatus) color {
	switch leader := m.Name == v.Leader; {
	case m.State == "streaming", leader && m.State == "running":
		return green
	case leader, m.NotResponding:
		return red
	}
	return yellow
}
