package majorupgrade

import (
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/election"
)

func TestAuxiliary_DelayedStandbyIsNoSecondCopy(t *testing.T) {
	auxiliary := election.Tags{NoFailover: true, NoSync: true}
	state := &cluster.State{Members: []cluster.Member{
		{Member: election.Member{Name: "a"}},
		{Member: election.Member{Name: "b", ReplicationState: "streaming"}},
		{Member: election.Member{Name: "delayed", ReplicationState: "streaming", Tags: auxiliary, Behind: true}},
		{Member: election.Member{Name: "reports", ReplicationState: "streaming", Tags: auxiliary}},
	}}
	state.Leader = election.Leader{Present: true, Name: "a"}
	if n := completeStandbys(state); n != 2 {
		t.Errorf("got %d complete standbys, want b and reports", n)
	}
	var found findings
	found.checkAuxiliary(state)
	if len(found) != 1 || found.blocked() || !strings.Contains(found[0].Summary, "standby delayed ") {
		t.Errorf("got %+v, want one warning about the delayed standby", found)
	}
	state.Members[1].PghaVersion = "0.1.0"
	if found.checkAuxiliary(state); !found.blocked() {
		t.Errorf("got %+v, want a refusal of different agents", found)
	}
}
