package etcdserver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	etcderrors "go.etcd.io/etcd/server/v3/etcdserver/errors"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// joining returns settings for members that have only the client address of the first.
func joining(t *testing.T, names ...string) []Config {
	t.Helper()
	cfgs := configs(t, names...)
	for i := range cfgs {
		cfgs[i].fast = true
		cfgs[i].Seeds = list(cfgs[0])
	}
	cfgs[0].Seeds = nil
	return cfgs
}

// list returns a Seeds function for the given members.
func list(members ...Config) func() []string {
	addresses := make([]string, len(members))
	for i, m := range members {
		addresses[i] = m.ListenClient
	}
	return func() []string { return addresses }
}

func (r *running) isLearner() bool { return r.member.etcd.Server.IsLearner() }

func TestJoin_SingleMemberGrows(t *testing.T) {
	t.Parallel()
	cfgs := joining(t, "a", "b", "c")
	a := start(t, cfgs[0])
	a.wait(t)
	put(t, cfgs[0].ListenClient, "k", "v")

	// With two voters both would be required, so the second waits for the third.
	b := start(t, cfgs[1])
	b.wait(t)
	if b.member.voteHelps(t.Context()) || !b.isLearner() {
		t.Error("the second member is a voter, so the loss of either would stop the cluster")
	}
	eventually(t, "the probe rejects the learner", func() (bool, string) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		text := fmt.Sprint(Probe(ctx, cfgs[1]))
		return strings.Contains(text, "does not vote"), text
	})
	c := start(t, cfgs[2])
	c.wait(t)
	eventually(t, "three voters", func() (bool, string) {
		return !b.isLearner() && !c.isLearner(), fmt.Sprintf("b is a learner: %t, c is a learner: %t", b.isLearner(), c.isLearner())
	})
	if err := a.stop(t); err != nil {
		t.Fatal(err)
	}
	put(t, cfgs[2].ListenClient, "k", "w")

	// The first member has lost its data. Without seeds it would create a new cluster; with them it joins the
	// others.
	if err := os.RemoveAll(cfgs[0].DataDir); err != nil {
		t.Fatal(err)
	}
	cfgs[0].Seeds = list(cfgs...)
	a = start(t, cfgs[0])
	a.wait(t)
	eventually(t, "a voter again", func() (bool, string) { return !a.isLearner(), "still a learner" })
	if got := get(t, cfgs[0].ListenClient, "k"); got != "w" {
		t.Errorf("got %q, want w", got)
	}
}

func TestJoin_WaitsForCluster(t *testing.T) {
	t.Parallel()
	cfgs := joining(t, "a", "b")
	b := start(t, cfgs[1])
	b.awaitStatus(t, cfgs[0].ListenClient+" does not respond")
	start(t, cfgs[0]).wait(t)
	b.wait(t)
}

// An address is reused while its previous owner, which still has data, is down.
func TestJoin_RefusesAddressOfAnotherMember(t *testing.T) {
	t.Parallel()
	cfgs := joining(t, "a", "b", "d")
	start(t, cfgs[0]).wait(t)
	b := start(t, cfgs[1])
	b.wait(t)
	if err := b.stop(t); err != nil {
		t.Fatal(err)
	}
	cfgs[2].ListenPeer = cfgs[1].ListenPeer
	d := start(t, cfgs[2])
	d.awaitStatus(t, "cannot join through "+cfgs[0].ListenClient)
	if err := d.stop(t); err != nil {
		t.Fatal(err)
	}
	start(t, cfgs[1]).wait(t)
}

func TestRun_PublishesNewPeerAddress(t *testing.T) {
	t.Parallel()
	cfgs := joining(t, "a", "b")
	a := start(t, cfgs[0])
	a.wait(t)
	if err := a.stop(t); err != nil {
		t.Fatal(err)
	}
	cfgs[0].ListenPeer = pgtest.FreeAddress(t)
	a = start(t, cfgs[0])
	a.wait(t)
	eventually(t, "the new address is known", func() (bool, string) {
		urls := a.member.etcd.Server.Cluster().Member(a.member.etcd.Server.MemberID()).PeerURLs
		return urls[0] == "http://"+cfgs[0].ListenPeer, urls[0]
	})
	start(t, cfgs[1]).wait(t)
}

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
	checkFirstMemberRejoins(t, true)
}

func TestSeeds_RecreatedFirstContainerRejoins(t *testing.T) {
	t.Parallel()
	checkFirstMemberRejoins(t, false)
}

// checkFirstMemberRejoins grows a cluster from a member whose seeds are itself or empty, and then erases that member.
func checkFirstMemberRejoins(t *testing.T, listsItself bool) {
	t.Helper()
	cfgs, _ := joinConfigs(t, "a", "b", "c")
	identity, err := pki.Load(pki.Options{Secret: "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGH"})
	if err != nil {
		t.Fatal(err)
	}
	var rs []*running
	for i := range cfgs {
		cfgs[i].Seeds, cfgs[i].Identity = list(cfgs[:i+1]...), identity
		if i == 0 && !listsItself {
			cfgs[i].Seeds = nil
		}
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

// The leader applies its own removal, and serves clients for another second.
func TestRemoval_StatusRequestDoesNotPanic(t *testing.T) {
	t.Parallel()
	// If a follower applies the removal first, it rejects the leader, which stops at once. That needs another cluster.
	for range 10 {
		m := leaderOfThree(t)
		_, err := m.etcd.Server.RemoveMember(t.Context(), uint64(m.etcd.Server.MemberID()))
		if errors.Is(err, etcderrors.ErrStopped) {
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		if st := m.cfg.status(t.Context(), []string{"http://" + m.cfg.AdvertiseClient}); st != nil || m.isLearner() {
			t.Errorf("the removed member reports %v", st)
		}
		return
	}
	t.Fatal("no leader has applied its own removal")
}

func leaderOfThree(t *testing.T) *Member {
	t.Helper()
	cfgs, _ := joinConfigs(t, "a", "b", "c")
	var rs []*running
	for i := range cfgs {
		cfgs[i].Seeds = list(cfgs[:i+1]...)
		rs = append(rs, start(t, cfgs[i]))
		rs[i].wait(t)
	}
	voters(t, rs...)
	leader := -1
	eventually(t, "a member leads", func() (bool, string) {
		leader = slices.IndexFunc(rs, func(r *running) bool {
			return r.member.etcd.Server.Leader() == r.member.etcd.Server.MemberID()
		})
		return leader >= 0, "no leader"
	})
	return rs[leader].member
}
