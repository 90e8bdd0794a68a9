package setup

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/config"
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
		p := &plan{Options: Options{Name: c.name, Address: c.address, Replace: strings.Fields(c.replace)}}
		s, err := p.chooseSeat(admin.Membership{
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

func TestWithSeat_UpdatesRoleAndSeeds(t *testing.T) {
	_, p := interrupted(t, "")
	voter := string(p.configuration())
	client := strings.Replace(voter, "enabled: true", "enabled: false", 1)
	p.Hosts = []string{"10.0.0.1", "10.0.0.2", "10.0.0.4"}
	for _, old := range []string{voter, client} {
		for _, p.voter = range []bool{true, false} {
			text := p.withSeat(old)
			c, err := config.Parse(p.Config, []byte(text), nil)
			if err != nil || c.Pgha.Etcd.Enabled != p.voter || c.Pgha.Etcd.Seeds[2] != "10.0.0.4:2379" || !c.StoreUsesTLS() ||
				len(c.Warnings) > 0 || p.withSeat(text) != text {
				t.Errorf("voter %t: error %v in:\n%s", p.voter, err, text)
			}
		}
	}
}

func TestExistingPlan_FollowsSavedMembers(t *testing.T) {
	o, _ := interrupted(t, "  state_dir: "+t.TempDir()+"\n")
	c, err := config.LoadClient(o.Config, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := config.SaveAddresses(c.EtcdMembersFile(), []string{"10.0.0.5:2379", "10.0.0.1:2379", "[fd00::4]:2379"}); err != nil {
		t.Fatal(err)
	}
	if p, err := existingPlan(o); err != nil || fmt.Sprint(p.Hosts) != "[10.0.0.1 10.0.0.5 fd00::4]" {
		t.Errorf("got %+v, %v", p, err)
	}
	if got := c.CurrentStore().Etcd3.Endpoints(); len(got) != 5 || !strings.HasSuffix(got[1], "10.0.0.5:2379") {
		t.Errorf("got the endpoints %q", got)
	}
}
