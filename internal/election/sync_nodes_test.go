package election

import (
	"fmt"
	"testing"
)

// The leader a and its standbys b and c are on the given nodes.
func TestWantedSet_CommitsReachAnotherNode(t *testing.T) {
	tag := func(name string, change func(*Tags)) func(*View) {
		return func(v *View) { setMember(v, name, func(m *Member) { change(&m.Tags) }) }
	}
	for _, c := range []struct {
		name   string
		nodes  [3]string
		change func(*View)
		want   string
	}{
		{"three nodes", [3]string{"1", "2", "3"}, nil, "1 of [b c]"},
		{"one node", [3]string{"1", "1", "1"}, nil, "1 of [b c]"},
		{"no Kubernetes", [3]string{}, nil, "1 of [b c]"},
		{"the standbys share a node", [3]string{"1", "2", "2"}, nil, "1 of [b c]"},
		{"b shares the leader's node", [3]string{"1", "1", "2"}, nil, "1 of [c]"},
		{"within one zone", [3]string{"1", "1", "2"}, func(v *View) { inZones(v, "x", "x", "x") }, "1 of [c]"},
		{"zones still apply", [3]string{"1", "2", "3"}, func(v *View) { inZones(v, "x", "x", "y") }, "1 of [c]"},
		{"mode on", [3]string{"1", "1", "2"}, func(v *View) { v.Policy.Sync.Mode = SyncOn }, "1 of [c]"},
		{"b has a higher priority", [3]string{"1", "1", "2"}, tag("b", func(t *Tags) { t.SyncPriority = 9 }), "1 of [c]"},
		{"c is degraded", [3]string{"1", "1", "2"}, func(v *View) {
			setMember(v, "c", func(m *Member) { m.Degraded = "disk_space_low" })
		}, "1 of [c]"},
		{"two must confirm", [3]string{"1", "1", "2"}, func(v *View) { v.Policy.Sync.Nodes = 2 }, "2 of [b c]"},
		{"only b may lead", [3]string{"1", "1", "2"}, tag("c", func(t *Tags) { t.NoFailover = true }), "2 of [b c]"},
		{"c is leaving", [3]string{"1", "1", "2"}, tag("c", func(t *Tags) { t.NoSync = true }), "1 of [b]"},
	} {
		v := syncLeader()
		v.Self.Tags.Node = c.nodes[0]
		tag("b", func(t *Tags) { t.Node = c.nodes[1] })(&v)
		tag("c", func(t *Tags) { t.Node = c.nodes[2] })(&v)
		if c.change != nil {
			c.change(&v)
		}
		set := wantedSet(&v)
		if got := fmt.Sprintf("%d of %v", set.Wait, set.Names()); got != c.want {
			t.Errorf("%s: commits wait for %s, want %s", c.name, got, c.want)
		}
	}
}
