package server

import (
	"slices"
	"testing"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
)

func TestSlotPolicy_ByClusterType(t *testing.T) {
	const slots = `"slots": {"both": {"type": "physical"}, "p": {"type": "physical", "cluster_type": "primary"},
		"s": {"type": "physical", "cluster_type": "standby"}, "feed": {"database": "d", "plugin": "pgoutput"}}`
	for more, want := range map[string][]string{"": {"both", "feed", "p"}, `, "standby_cluster": {"host": "far"}`: {"both", "s"}} {
		d, _, err := config.ParseDynamic([]byte("{" + slots + more + "}"))
		var got []string
		for _, w := range slotPolicy(d, nil).Permanent {
			got = append(got, w.Name)
		}
		if slices.Sort(got); err != nil || !slices.Equal(got, want) {
			t.Errorf("with %q: got %q, %v, want %q", more, got, err, want)
		}
	}
}

// The other members stream from the standby leader, and would be delayed twice.
func TestRecoveryConf_OnlyStandbyLeaderIsDelayed(t *testing.T) {
	d, _, err := config.ParseDynamic([]byte(`{"standby_cluster": {"host": "far", "recovery_min_apply_delay": "1h"}}`))
	if err != nil {
		t.Fatal(err)
	}
	s := Settings{Dynamic: d, Effective: config.Effective(config.Default(), d)}
	for revision, want := range map[int64]string{0: "", 7: "1h"} {
		v := &election.View{Policy: election.Policy{StandbyCluster: true}, LeaderLease: election.LeaderLease{Revision: revision}}
		if got := s.recoveryConf(v)["recovery_min_apply_delay"]; got != want {
			t.Errorf("leads %t: got %q, want %q", v.LeaderLease.Held(), got, want)
		}
	}
}
