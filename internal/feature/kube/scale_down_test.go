package kube

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature/kube/kubetest"
)

func TestPlanLeave(t *testing.T) {
	const strict, async = `{"synchronous_mode": "quorum", "synchronous_mode_strict": true}`, `{}`
	for _, tt := range []struct {
		name, config, voters, self, staying string
		successor                           string
		needed                              bool
	}{
		{"a member that stays", strict, "b,c", "a", "a", "", false},
		{"the leader is removed", strict, "b,c", "a", "c", "c", true},
		{"the successor is no voter yet", strict, "b", "a", "c", "", true},
		{"the last standby in strict mode", strict, "b,c", "b", "a", "", true},
		{"another standby stays", strict, "b,c", "b", "a c", "", false},
		{"strict mode has ended", async, "", "b", "a", "", false},
		{"the only voter would keep the leader waiting", strict, "b", "b", "c", "", false},
		{"the leader, while the member that stays restarts", async, "", "a", "d", "", true},
		{"a standby, while the member that stays restarts", strict, "b,c", "b", "d", "", true},
		{"shutdown of the leader", strict, "b,c", "a", "", "", false},
		{"shutdown of a standby", strict, "b,c", "b", "", "", false},
		{"maintenance mode", `{"pause": true}`, "", "a", "b", "", false},
	} {
		keys := map[string]string{dcs.KeyConfig: tt.config, dcs.KeyLeader: "a"}
		if tt.voters != "" {
			keys[dcs.KeySync] = `{"leader": "a", "quorum": 0, "sync_standby": "` + tt.voters + `"}`
		}
		for name, role := range map[string]string{"a": "primary", "b": "replica", "c": "replica"} {
			keys[dcs.PrefixMembers+name] = `{"role": "` + role + `", "state": "running", "replication_state": "streaming",
				"api_url": "http://` + name + `/patroni"}`
		}
		var snapshot dcs.Snapshot
		for _, key := range slices.Sorted(maps.Keys(keys)) {
			snapshot.KVs = append(snapshot.KVs, dcs.KV{Key: key, Value: []byte(keys[key]), ModRevision: 1, Lease: 1})
		}
		state := cluster.Decode(snapshot, "s")
		successor, needed := planLeave(state, tt.self, strings.Fields(tt.staying))
		if successor != tt.successor || needed != tt.needed {
			t.Errorf("%s: got %q, %t", tt.name, successor, needed)
		}
	}
}

// The removed member b has just handed over to a, and strict mode is off.
func TestPlanLeave_FormerLeaderStaysUntilItStreams(t *testing.T) {
	both := election.VoterSet{Voters: []pgstate.Voter{{Name: "a"}, {Name: "b"}}, Quorum: 1}
	awaited := []election.VoterSet{both, {Voters: both.Voters[1:], Wait: 1, Quorum: 1}}
	for _, tt := range []struct {
		name, replication string
		sets              []election.VoterSet
		needed            bool
	}{
		{"it is starting", "", awaited, true},
		{"it streams", "streaming", awaited, false},
		{"the leader no longer waits for it", "", nil, false},
	} {
		state := &cluster.State{Members: []cluster.Member{
			{Member: election.Member{Name: "a"}},
			{Member: election.Member{Name: "b", ReplicationState: tt.replication}},
		}}
		state.Leader.Present, state.Leader.Name = true, "a"
		state.Sync.QuorumConfig = &election.QuorumConfig{Sets: tt.sets}
		if successor, needed := planLeave(state, "b", []string{"a"}); successor != "" || needed != tt.needed {
			t.Errorf("%s: got %q, %t", tt.name, successor, needed)
		}
	}
}

// The leader's pod would otherwise be replaced while only members that are leaving can take over.
func TestRollingUpdate_WaitsForScaleDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, client := kubetest.New()
		s.SetRevision("r2")
		kubetest.Merge(s.Objects["/apis/apps/v1/namespaces/db/statefulsets/pg"], map[string]any{
			"spec": map[string]any{"replicas": 2}, "status": map[string]any{"replicas": 3},
		})
		s.AddPod("pg-0", "replica", "r2")
		s.AddPod("pg-1", "primary", "r1")
		s.AddPod("pg-4", "replica", "r1")
		s.SetMetadata("pg-4", map[string]any{"deletionTimestamp": "2030-01-01T00:00:00Z"})
		c := &fakeCluster{self: "pg-1"}
		c.setLeader("pg-1", "pg-0", "pg-4")
		run(t, client, c)
		time.Sleep(3 * leaderSyncInterval)
		if got := s.Roles(); got != "pg-0=replica pg-1=primary pg-4=replica" {
			t.Errorf("the pods are %s", got)
		}
	})
}
