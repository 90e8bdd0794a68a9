package cluster

import (
	"maps"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/problem"
)

// inNodes reports each Kubernetes node that runs several members.
func (f *finder) inNodes() {
	byNode := map[string][]string{}
	for _, m := range f.Cluster.Members {
		if m.Tags.Node != "" {
			byNode[m.Tags.Node] = append(byNode[m.Tags.Node], m.Name)
		}
	}
	for _, node := range slices.Sorted(maps.Keys(byNode)) {
		names := byNode[node]
		if len(names) < 2 {
			continue
		}
		effect := "its loss stops all of them at once, which can block commits"
		if len(names) == len(f.Members) {
			effect = "every copy of the data is on that node"
		}
		f.add("", problem.New(problem.SharedNode, "%s share the Kubernetes node %s", strings.Join(names, ", "), node).
			WithEffect("%s", effect).
			WithRemedy("with a node for each member, set antiAffinity=required; a member on a local volume also "+
				"needs a new volume"))
	}
}
