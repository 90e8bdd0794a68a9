package member

import (
	"slices"
	"testing"

	"github.com/pgha/pgha/internal/election"
)

func TestAwaitedStandbys_OmitsOnlyTrailingAuxiliaryMembers(t *testing.T) {
	auxiliary := election.Tags{NoFailover: true, NoSync: true}
	v := &election.View{Self: election.Self{Name: "leader"}}
	v.Store.Cluster.Sync.Standbys = []string{"leaving"}
	v.Store.Cluster.Members = []election.Member{
		{Name: "leader"},
		{Name: "disconnected"},
		{Name: "leaving", Tags: auxiliary},
		{Name: "reports", Tags: auxiliary, ReplicationState: "streaming"},
		{Name: "delayed", Tags: auxiliary, ReplicationState: "streaming", Behind: true},
		{Name: "replaying", Tags: auxiliary},
	}
	var names []string
	for _, m := range awaitedStandbys(v) {
		names = append(names, m.Name)
	}
	if !slices.Equal(names, []string{"disconnected", "leaving", "reports"}) {
		t.Errorf("got %q", names)
	}
}
