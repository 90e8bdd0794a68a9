package ctlcmd

import (
	"cmp"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
)

func newTopologyCmd(a *app) *cobra.Command {
	return a.withListAction(&listOptions{tree: true}, &cobra.Command{
		Use:   "topology [CLUSTER…]",
		Short: "Show the replication topology as a tree",
		Long: `Show the members of a cluster as a tree, with the leader at the root. A member with a replicatefrom
tag appears below the member that it streams from. All other members appear below the leader.`,
		Example: `  pghactl topology`,
	})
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
