package member

import (
	"testing"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// A verdict may cost this member its data. Only the leader's history is worth that.
func TestOnlyTheLeadersHistoryCondemnsTheDataHere(t *testing.T) {
	v := &election.View{}
	v.Store.Cluster.Leader = election.Leader{Present: true, Name: "b"}
	for name, c := range map[string]struct {
		source  string
		found   postgres.Verdict
		follows bool
		want    election.Divergence
	}{
		"the leader's history fits":      {source: "b", found: postgres.VerdictStreamable, follows: true},
		"it parts from the leader's":     {source: "b", found: postgres.VerdictNeedsRewind, want: election.DivergenceRewind},
		"no rewind reaches the leader's": {source: "b", found: postgres.VerdictNeedsClone, want: election.DivergenceClone},
		"the leader is another system":   {source: "b", found: postgres.VerdictDifferentSystem, want: election.DivergenceWrongOwner},
		"it parts from a standby's":      {source: "c", found: postgres.VerdictNeedsRewind},
	} {
		if got, err := MayFollow(v, c.source, postgres.Divergence{Verdict: c.found}); got.Verdict != c.want || (err == nil) != c.follows {
			t.Errorf("%s: verdict %v, %v", name, got.Verdict, err)
		}
	}
}
