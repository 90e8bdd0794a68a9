package admin

import (
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
)

// In each case a is registered, and the sync key still lists b and c.
func TestShrink_CountsMembersThatAreDown(t *testing.T) {
	const counted = `{"synchronous_mode": "quorum", "pgha": {"servers": 3}}`
	for _, tt := range []struct {
		settings, removed string
		servers           int
		ends              bool
	}{
		{counted, `["witness"]`, 3, false},
		{counted, `["c"]`, 2, true},
		{counted, `["b", "c"]`, 1, true},
		{strings.Replace(counted, "{", `{"synchronous_mode_strict": true, `, 1), `["c"]`, 2, false},
		{`{"synchronous_mode": "quorum"}`, `["c"]`, 0, false},
	} {
		c := newTestCluster(t, "demo")
		_, err := c.agentStore.Apply(t.Context(), dcs.Txn{Then: []dcs.Op{
			{Key: dcs.MemberKey("b"), Delete: true}, {Key: dcs.MemberKey("c"), Delete: true},
		}})
		must(t, err)
		c.put(dcs.KeyConfig, tt.settings)
		c.put(dcs.KeySync, `{"leader": "a", "sync_standby": "b,c", "quorum": 1}`)
		c.put(string(cluster.RemovedMembers), tt.removed)
		ends, err := c.Shrink(t.Context())
		must(t, err)
		if d, _, _ := config.ParseDynamic(c.state().Config.Raw); d.Servers != tt.servers || ends != tt.ends {
			t.Errorf("%+v: got %d servers, and the end of strict mode: %t", tt, d.Servers, ends)
		}
	}
}
