package ctlcmd

import (
	"cmp"
	"net"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/admin/cluster"
)

// memberRow is a member with its indentation in the topology tree.
type memberRow struct {
	cluster.MemberView
	indent string
}

// orderMembers sorts members by name, or as a tree (row L-18).
func orderMembers(v *cluster.View, tree bool) []memberRow {
	var rows []memberRow
	if !tree {
		for _, m := range v.Members {
			rows = append(rows, memberRow{MemberView: m})
		}
		return rows
	}
	parents := treeParents(v)
	children := map[string][]cluster.MemberView{}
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
			rows = append(rows, memberRow{MemberView: m, indent: indent})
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
func hostCell(v *cluster.View, m cluster.MemberView) string {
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
func stateColor(v *cluster.View, m cluster.MemberView) color {
	switch leader := m.Name == v.Leader; {
	case m.State == "streaming", leader && m.State == "running":
		return green
	case leader, m.NotResponding:
		return red
	}
	return yellow
}
