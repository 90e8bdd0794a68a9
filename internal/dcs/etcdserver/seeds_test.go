package etcdserver

import (
	"os"
	"testing"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"

	"github.com/pgha/pgha/internal/base/pki"
)

func TestSeeds_ReplacedMemberStaysOut(t *testing.T) {
	t.Parallel()
	cfgs, name := joinConfigs(t, "a", "b", "c", "d")
	name(cfgs[:3]...)
	cfgs[3].Seeds = list(cfgs[0], cfgs[1], cfgs[3])
	rs := startAll(t, cfgs[:3])
	a, b, c := rs[0], rs[1], rs[2]
	voters(t, a, b, c)
	if err := Ping(t.Context(), nil, cfgs[0].ListenClient); err != nil {
		t.Errorf("the member does not respond: %v", err)
	}
	id := c.member.etcd.Server.MemberID()
	if err := c.stop(t); err != nil {
		t.Fatal(err)
	}
	eventually(t, "c is removed", func() (bool, string) {
		a.member.removeMember(t.Context(), &membership.Member{ID: id})
		return a.member.etcd.Server.Cluster().Member(id) == nil, "it is a member"
	})
	d := start(t, cfgs[3])
	d.wait(t)
	voters(t, a, b, d)
	// The seeds of a do not list d, which must not be removed for that.
	returned := make(chan struct{})
	go func() { a.member.removeUnlisted(t.Context()); close(returned) }()
	select {
	case <-returned:
	case <-time.After(10 * time.Second):
		t.Error("a member without RemoveUnlisted watches for unlisted members")
	}

	// The replaced member stays out, and agrees to no new cluster.
	c = start(t, cfgs[2])
	c.awaitStatus(t, "was removed from its cluster")
	if got := a.member.cfg.queryMember(t.Context(), cfgs[2].ListenClient); got.state != unresponsive {
		t.Errorf("the removed member %s", got.state)
	}
	if err := os.Remove(RemovedMarker(cfgs[2].DataDir)); err != nil {
		t.Fatal(err)
	}
	c.wait(t)
}

func TestSeeds_KnownMembersDecideAboutNewCluster(t *testing.T) {
	t.Parallel()
	cfgs, _ := joinConfigs(t, "a", "b", "c", "replaced")
	seeds, known := list(cfgs[0], cfgs[3]), list(cfgs[:3]...)
	for i := range cfgs {
		cfgs[i].Seeds, cfgs[i].Known = seeds, known
	}
	a, b := start(t, cfgs[0]), start(t, cfgs[1])
	a.awaitStatus(t, "have no data either: "+cfgs[2].ListenClient+" does not respond")
	c := start(t, cfgs[2])
	for _, r := range []*running{a, b, c} {
		r.wait(t)
	}
	voters(t, a, b, c)
}

func TestSeeds_FirstHostWithoutFilesRejoinsGrownCluster(t *testing.T) {
	t.Parallel()
	cfgs, _ := joinConfigs(t, "a", "b", "c")
	identity, err := pki.Load(pki.Options{Secret: "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGH"})
	if err != nil {
		t.Fatal(err)
	}
	var rs []*running
	for i := range cfgs {
		cfgs[i].Seeds, cfgs[i].Identity = list(cfgs[:i+1]...), identity
		rs = append(rs, start(t, cfgs[i]))
		rs[i].wait(t)
	}
	voters(t, rs...)
	if err := rs[0].stop(t); err != nil {
		t.Fatal(err)
	}
	loseVolume(t, cfgs[0])
	rs[0] = start(t, cfgs[0])
	rs[0].wait(t)
	if got, want := rs[0].member.etcd.Server.Cluster().ID(), rs[1].member.etcd.Server.Cluster().ID(); got != want {
		t.Fatalf("it has created the cluster %s beside %s", got, want)
	}
	voters(t, rs...)
}

// This is the recovery from a lost majority without init.
func TestSeeds_CompleteListOverridesKnownMembers(t *testing.T) {
	t.Parallel()
	cfgs := configs(t, "a", "lost")
	cfgs[0].Seeds, cfgs[0].Known = list(cfgs[0]), list(cfgs...)
	a := start(t, cfgs[0])
	a.awaitStatus(t, cfgs[1].ListenClient+" does not respond")
	if err := a.stop(t); err != nil {
		t.Fatal(err)
	}
	removeUnlisted(cfgs)
	start(t, cfgs[0]).wait(t)
}
