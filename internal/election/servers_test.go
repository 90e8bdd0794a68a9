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
		if got := CountServers(&v, c.recorded); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}
