package election

import "testing"

func TestCountServers(t *testing.T) {
	for name, c := range map[string]struct {
		change         func(*View)
		recorded, want int
	}{
		"two standbys stream":        {func(*View) {}, 1, 3},
		"the cluster does not count": {func(*View) {}, 0, 0},
		"a standby does not stream":  {func(v *View) { v.Local.Walsenders = v.Local.Walsenders[:1] }, 1, 2},
		"a standby is tagged nosync": {func(v *View) { setMember(v, "c", func(m *Member) { m.Tags.NoSync = true }) }, 1, 2},
		"both standbys have failed": {
			func(v *View) { v.Local.Walsenders, v.Store.Cluster.Members = nil, v.Store.Cluster.Members[:1] }, 3, 3,
		},
		"no standby streams": {func(v *View) { v.Local.Walsenders = nil }, 2, 2},
		"not the leader":     {func(v *View) { v.LeaderLease = LeaderLease{} }, 1, 1},
	} {
		v := syncLeader()
		c.change(&v)
		v.Policy.Sync.Servers = c.recorded
		if got := CountServers(&v); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}

// Member b is alone, and the leader key has expired.
func TestDecide_OnlyServerLeadsAfterRenameOrMove(t *testing.T) {
	for name, c := range map[string]struct {
		leader, data string
		change       func(*View)
		leads        bool
	}{
		"renamed":             {"a", dataOf("b"), func(*View) {}, true},
		"on another disk":     {"b", "former", func(*View) {}, true},
		"a former standby":    {"a", dataOf("a"), func(*View) {}, false},
		"one of two servers":  {"b", "former", func(v *View) { v.Policy.Sync.Servers = 2 }, false},
		"servers not counted": {"a", dataOf("b"), func(v *View) { v.Policy.Sync.Servers = 0 }, false},
		"another member is registered": {"b", "former", func(v *View) {
			v.Store.Cluster.Members = append(v.Store.Cluster.Members, Member{Name: "c"})
		}, false},
		"a standby has confirmed commits": {"b", "former", func(v *View) {
			v.Store.Cluster.Sync.QuorumConfig.Sets = []VoterSet{setOf(1, "c")}
		}, false},
	} {
		v := synchronous(vacant())
		v.Policy.Sync.Servers, v.Store.Cluster.Members, v.Probes.Responses = 1, v.Store.Cluster.Members[:1:1], nil
		v.Store.Cluster.LeaderEpoch.Holder = c.leader
		publish(&v, SyncState{Leader: c.leader, QuorumConfig: &QuorumConfig{Epoch: 1, LeaderData: c.data}})
		c.change(&v)
		if p := Decide(v); (p.Rule == "race.acquire") != c.leads {
			t.Errorf("%s: got %s (%s), want to lead: %t", name, p.Rule, p.Reason, c.leads)
		}
		if why := syncViolation(&v, AcquireLeader{LeaderEpoch: LeaderEpoch{Epoch: 2}, Sync: leaderOnlySync(&v)}); (why == "") != c.leads {
			t.Errorf("%s: the guard returns %q, want to lead: %t", name, why, c.leads)
		}
	}
}
