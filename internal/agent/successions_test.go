package agent

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/problem"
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
