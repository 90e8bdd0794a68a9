package member

import (
	"testing"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// A verdict can cause the local data to be overwritten, so only the leader's history may produce one.
func TestMayFollow_VerdictOnlyFromLeader(t *testing.T) {
	v := &election.View{}
	v.Store.Cluster.Leader = election.Leader{Present: true, Name: "b"}
	for name, c := range map[string]struct {
		source  string
		found   postgres.Verdict
		follows bool
		want    election.Divergence
	}{
		"compatible with the leader":               {source: "b", found: postgres.VerdictStreamable, follows: true},
		"diverged from the leader":                 {source: "b", found: postgres.VerdictNeedsRewind, want: election.DivergenceRewind},
		"cannot be rewound to the leader":          {source: "b", found: postgres.VerdictNeedsClone, want: election.DivergenceClone},
		"the leader has another system identifier": {source: "b", found: postgres.VerdictDifferentSystem, want: election.DivergenceOtherSystem},
		"diverged from a standby":                  {source: "c", found: postgres.VerdictNeedsRewind},
	} {
		if got, err := MayFollow(v, c.source, postgres.Divergence{Verdict: c.found}); got.Verdict != c.want || (err == nil) != c.follows {
			t.Errorf("%s: verdict %v, %v", name, got.Verdict, err)
		}
	}
}
