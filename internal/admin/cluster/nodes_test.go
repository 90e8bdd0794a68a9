package cluster

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
)

func TestProblems_SharedNode(t *testing.T) {
	for nodes, want := range map[string]string{
		",,":       "",
		"n1,n2,n3": "",
		"n1,n2,n1": "a, c share the Kubernetes node n1: its loss stops all of them at once, which can block commits",
		"n1,n1,n1": "a, b, c share the Kubernetes node n1: every copy of the data is on that node",
	} {
		var snapshot dcs.Snapshot
		for i, node := range strings.Split(nodes, ",") {
			snapshot.KVs = append(snapshot.KVs, dcs.KV{
				Key: dcs.MemberKey("abc"[i : i+1]), Value: fmt.Appendf(nil, `{"tags": {"k8s_node": %q}}`, node),
			})
		}
		got := ""
		for _, p := range Problems(Decode(snapshot, "main")) {
			if p.Code == problem.SharedNode {
				got += p.Summary + ": " + p.Effect
			}
		}
		if got != want {
			t.Errorf("nodes %s: got %q, want %q", nodes, got, want)
		}
	}
}
