package admin

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestCheckRemoval(t *testing.T) {
	up := func(name string) MemberInfo {
		return MemberInfo{Name: name, Etcd: "voter", EtcdID: name + "1", EtcdResponding: true}
	}
	down := func(name string) MemberInfo { return MemberInfo{Name: name, Etcd: "voter", EtcdID: name + "1"} }
	learner := MemberInfo{Name: "l", Etcd: etcdLearner, EtcdResponding: true}
	for _, tt := range []struct {
		members         []MemberInfo
		loadError, name string
		want            string
	}{
		{[]MemberInfo{up("a"), up("b"), down("c")}, "", "c", "<nil>"},
		{[]MemberInfo{up("a"), up("b"), up("c"), down("d"), down("e")}, "", "e1", "<nil>"},
		{[]MemberInfo{up("a"), up("b"), down("c")}, "", "b", "etcd member b is running"},
		{[]MemberInfo{up("a"), up("b"), {Name: "c", Role: "replica", Etcd: "voter"}}, "", "c", "agent of member c is running"},
		{[]MemberInfo{up("a"), down("b"), down("c")}, "timeout", "c", "2 of 3 voters do not respond (b, c)"},
		{[]MemberInfo{up("a"), down("b"), learner}, "", "b", "no majority"},
		{[]MemberInfo{up("a"), up("b"), down("c")}, "timeout", "c", "timeout"},
		{[]MemberInfo{up("a"), up("b"), up("c"), down("c")}, "", "c", "2 members named"},
		{[]MemberInfo{{Name: "a", State: "missing"}}, "", "", "members named"},
	} {
		ms := Membership{Members: tt.members, Error: tt.loadError}
		if _, err := ms.CheckRemoval(tt.name); !strings.Contains(fmt.Sprint(err), tt.want) {
			t.Errorf("removing %q from %+v: got the error %v, want %q", tt.name, tt.members, err, tt.want)
		}
	}
}

// A stopped agent leaves its key until the lease expires.
func TestMembershipAfterStop_WaitsForExpiry(t *testing.T) {
	for want, expires := range map[string]bool{"": true, "does not respond, but is still registered": false} {
		c := newTestCluster(t, "demo")
		c.put(dcs.KeyStatus, `{"optime": 1, "retain_slots": ["c"]}`)
		c.mu.Lock()
		c.agents["c"].key.APIURL = "http://" + pgtest.FreeAddress(t) + "/patroni"
		c.mu.Unlock()
		c.update("c", func(*testAgent) {})
		if expires {
			c.steps = []func(){func() {
				_, err := c.agentStore.Apply(t.Context(), dcs.Txn{Then: []dcs.Op{{Key: dcs.MemberKey("c"), Delete: true}}})
				must(t, err)
			}}
		}
		membership, err := c.MembershipAfterStop(t.Context(), "c")
		must(t, err)
		_, err = membership.CheckRemoval("c")
		expectError(t, err, want)
	}
}
