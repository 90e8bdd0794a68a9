package ctlcmd

import (
	"cmp"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/lazy"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature/doctor"
	"github.com/pgha/pgha/internal/feature/security"
)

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
		security.RESTAPIOpen, problem.EtcdOpen, doctor.BackupUnverified, doctor.LowPriority,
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

var remedyWithCommand = lazy.Regexp(`^(.*\brun(?: [^:;,]+)?:) (.+)$`)

// printRemedy gives the command at the end of a long remedy its own line, so that it can be copied.
func printRemedy(w io.Writer, remedy string) {
	const label = "    do:     "
	parts := remedyWithCommand().FindStringSubmatch(remedy)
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
