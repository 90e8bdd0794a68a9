package setup

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/admin"
)

func TestChooseSeat(t *testing.T) {
	up := func(n string) admin.MemberInfo {
		return admin.MemberInfo{
			Name: "db" + n, Host: n, Role: "replica", State: "streaming",
			Etcd: "voter", EtcdEndpoint: n + ":2379", EtcdResponding: true,
		}
	}
	lost := admin.MemberInfo{Name: "db3", Etcd: "voter", EtcdEndpoint: "3:2379"}
	registered, etcdDown, learner := up("3"), up("3"), up("3")
	learner.Etcd = "learner"
	registered.State, registered.EtcdResponding, etcdDown.EtcdResponding = "not responding", false, false
	for _, c := range []struct {
		third                        admin.MemberInfo
		name, address, replace, want string
	}{
		{up("3"), "db4", "4", "", "voter=false hosts=[1 2 3] lost=0 confirm=false"},
		{learner, "db4", "4", "", "voter=true hosts=[1 2 3 4] lost=0"},
		{lost, "db4", "4", "", "voter=true hosts=[1 2 4] lost=1 confirm=true"},
		{lost, "db4", "4", "db3", "voter=true hosts=[1 2 4] lost=1 confirm=false"},
		{registered, "db3", "4", "", "voter=true hosts=[1 2 4] lost=1 confirm=true"},
		{registered, "db3", "3", "", "voter=true hosts=[1 2 3] lost=1 confirm=false"},
		{lost, "db4", "3", "", "voter=true hosts=[1 2 3] lost=1 confirm=false"},
		{admin.MemberInfo{Name: "db9", State: "missing"}, "db4", "4", "removed", "voter=true hosts=[1 2 4] lost=0"},
		{lost, "db4", "4", "typo", "no such member"},
		{lost, "db4", "4", "db2", "this member is running"},
		{lost, "db2", "4", "", "already has a member of this name"},
		{lost, "db4", "2", "", "has this address"},
		{etcdDown, "db4", "4", "", "its agent is running"},
	} {
		a := applicant{name: c.name, address: c.address, replace: strings.Fields(c.replace)}
		s, err := a.chooseSeat(admin.Membership{
			Members: []admin.MemberInfo{up("1"), up("2"), c.third}, Removed: []string{"removed"},
		})
		got := fmt.Sprintf("voter=%t hosts=%v lost=%d confirm=%t", s.voter, s.hosts, len(s.lost), s.confirm)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}
