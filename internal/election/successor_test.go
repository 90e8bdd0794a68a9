package election

import (
	"testing"
	"time"
)

func TestExpectsSuccessor_IncludesStandbysThatCatchUp(t *testing.T) {
	for name, tc := range map[string]struct {
		with func(*View)
		want bool
	}{
		"the standbys lag":                         {func(v *View) { v.Local.LSN += 1 << 32 }, true},
		"the primary has just restarted":           {func(v *View) { v.Local.Walsenders, v.Local.Since = nil, v.Now }, true},
		"the standbys have long been disconnected": {func(v *View) { v.Local.Walsenders = nil; v.Now += time.Hour }, false},
		"the standbys may not lead": {func(v *View) {
			for i := range v.Store.Cluster.Members {
				v.Store.Cluster.Members[i].Tags.NoFailover = true
			}
		}, false},
	} {
		v := healthyLeader()
		tc.with(&v)
		if named, got := successor(&v), ExpectsSuccessor(&v); named != "" || got != tc.want {
			t.Errorf("%s: got the successor %q and %t, want none and %t", name, named, got, tc.want)
		}
	}
}

func TestSuccessors_NeedNotStream(t *testing.T) {
	for name, tc := range map[string]struct {
		with func(*View)
		want string
	}{
		"both are eligible":     {func(*View) {}, "bc"},
		"one may not lead":      {func(v *View) { setMember(v, "c", func(m *Member) { m.Tags.NoFailover = true }) }, "b"},
		"one is stopping":       {func(v *View) { setMember(v, "c", func(m *Member) { m.State = StateStopping }) }, "b"},
		"one may have diverged": {func(v *View) { setMember(v, "b", func(m *Member) { m.Timeline++ }) }, "c"},
		"one is asynchronous":   {func(v *View) { publish(v, syncOf(setOf(1, "b"))) }, "b"},
	} {
		v := healthyLeader()
		v.Local.Walsenders = nil
		tc.with(&v)
		got := ""
		for _, m := range Successors(&v) {
			got += m.Name
		}
		if got != tc.want {
			t.Errorf("%s: got the successors %q, want %q", name, got, tc.want)
		}
	}
}
