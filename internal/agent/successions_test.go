package agent

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

func TestPeersToQuery_NoneInHealthyCluster(t *testing.T) {
	for name, c := range map[string]struct {
		with func(*election.View)
		want string
	}{
		"healthy":         {func(*election.View) {}, ""},
		"absent member":   {func(v *election.View) { v.Store.Cluster.Members = v.Store.Cluster.Members[:1] }, "c"},
		"after a start":   {func(v *election.View) { v.Store.SeenAt = v.Now }, "b,c"},
		"after an outage": {func(v *election.View) { v.Store.FailingAt = v.Now - v.Policy.TTL }, "b,c"},
		"only b has seen the successor": {func(v *election.View) {
			v.Store.Cluster.Members[0].Degraded = string(problem.DiskFull + "," + problem.StoreSuperseded)
		}, "b"},
	} {
		v := &election.View{Now: time.Hour, Policy: election.Policy{TTL: 30 * time.Second}}
		v.Store.Seen = true
		v.Store.Cluster.Members = []election.Member{{Name: "b", PghaVersion: "1"}, {Name: "c", PghaVersion: "1"}}
		c.with(v)
		got := slices.Sorted(maps.Keys(peersToQuery(v, map[string]string{"b": "http://b", "c": "http://c"})))
		if strings.Join(got, ",") != c.want {
			t.Errorf("%s: got %v, want %s", name, got, c.want)
		}
	}
}

func TestNextPeers_KeepsAbsentVoterUntilRemoved(t *testing.T) {
	removal := dcs.Snapshot{KVs: []dcs.KV{{Key: string(cluster.RemovedMembers), Value: []byte(`["b"]`)}}}
	seeds := []string{"a:2379"}
	for name, c := range map[string]struct {
		seeds    []string
		snapshot dcs.Snapshot
		with     func(*election.View)
		kept     bool
	}{
		"embedded etcd": {seeds, dcs.Snapshot{}, func(*election.View) {}, true},
		"external etcd": {nil, dcs.Snapshot{}, func(*election.View) {}, false},
		"removed":       {seeds, removal, func(*election.View) {}, false},
		"in a recovery": {seeds, removal, func(v *election.View) { v.Store.History.Last.ClusterID = 1 }, true},
		"renamed": {seeds, dcs.Snapshot{}, func(v *election.View) {
			v.Store.Cluster.Members = []election.Member{{Name: "x", APIURL: "http://b", PghaVersion: "1"}}
		}, false},
	} {
		s := newIdleAgent(t, Options{}).successions
		s.agent.opt.Config.Pgha.Etcd.Seeds = c.seeds
		s.peers, s.seenAt["b"] = map[string]string{"b": "http://b"}, time.Hour
		v := &election.View{Now: 2 * forgetPeerAfter}
		v.Store.Cluster.Leader.Present = true
		c.with(v)
		if _, kept := s.nextPeers(v, c.snapshot)["b"]; kept != c.kept {
			t.Errorf("%s: the member is kept: %t", name, kept)
		}
	}
}
