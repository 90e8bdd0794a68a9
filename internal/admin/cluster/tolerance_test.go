package cluster

import (
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
)

func TestAddFaultTolerance(t *testing.T) {
	etcd := func(names ...string) (members []dcs.StoreMember) {
		for i, name := range names {
			name, down := strings.CutPrefix(name, "-")
			members = append(members, dcs.StoreMember{ID: uint64(i + 1), Name: name, Endpoint: name + ":2379", Healthy: !down})
		}
		return members
	}
	for name, c := range map[string]struct {
		etcd                []dcs.StoreMember
		failsafe, oneStream bool
		want                string
	}{
		"healthy":                 {etcd("a", "b", "c"), true, false, ""},
		"two voters":              {etcd("a", "b"), true, false, "only 2 voters|make c a voter"},
		"voter down":              {etcd("a", "b", "-c"), true, false, "only 2 of 3 etcd voters respond|start etcd on c; if"},
		"one of five down":        {etcd("a", "b", "-c", "x", "y"), true, false, ""},
		"separate etcd":           {etcd("x"), false, false, "only 1 voter|run etcd on three hosts"},
		"separate etcd, failsafe": {etcd("x"), true, false, ""},
		"single standby":          {etcd("a", "b", "c"), true, true, "only the standby b|wait until another"},
		"both":                    {etcd("a", "b", "-c"), true, true, "respond; strict mode has only the standby b|start etcd"},
	} {
		state := ledByA()
		state.Members = append(state.Members[:2], state.Members[1])
		state.Members[2].Name = "c"
		state.Config.SyncMode, state.Config.syncStrict, state.Config.failsafe = "quorum", true, c.failsafe
		state.Members[1].ReplicationState, state.Members[2].ReplicationState = "streaming", "streaming"
		if c.oneStream {
			state.Members[2].ReplicationState = ""
		}
		v := ViewOf(state, "")
		v.Etcd, v.Headline.Writable = c.etcd, true
		if name == "voter down" {
			v.Problems = []Problem{{Problem: problem.New(problem.EtcdEndpointUnhealthy, "etcd at c:2379 does not respond")}}
			v.Problems[0].Fields = map[string]float64{"unreachable_servers": 1}
		}
		v.AddFaultTolerance()
		if c.want == "" && len(v.Problems) > 0 ||
			c.want != "" && (len(v.Problems) != 1 || !strings.Contains(v.Problems[0].Summary+"|"+v.Problems[0].Remedy, c.want)) {
			t.Errorf("%s: got %+v, want %q", name, v.Problems, c.want)
		}
	}
}
