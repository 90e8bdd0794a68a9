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

func TestSuccessorAtShutdown_NoStandbyStreams(t *testing.T) {
	for name, tc := range map[string]struct {
		with func(*View)
		want string
	}{
		"both are unresponsive": {func(*View) {}, "c"},
		"one stalled later":     {func(v *View) { v.Local.Streamed[0].At = v.Now }, "b"},
		"one is catching up":    {func(v *View) { v.Local.Walsenders = []Walsender{{Name: "b", State: "catchup"}} }, "b"},
		"one takes a backup":    {func(v *View) { v.Local.Walsenders = []Walsender{{Name: "b", State: "backup"}} }, "c"},
		"one may not lead":      {func(v *View) { setMember(v, "c", func(m *Member) { m.Tags.NoFailover = true }) }, "b"},
		"one is stopping":       {func(v *View) { setMember(v, "c", func(m *Member) { m.State = StateStopping }) }, "b"},
		"one is asynchronous":   {func(v *View) { publish(v, syncOf(setOf(1, "b"))) }, "b"},
		"both are disconnected": {func(v *View) { v.Local.Streamed[0].Unresponsive, v.Local.Streamed[1].Unresponsive = false, false }, ""},
		"no member catches up":  {func(v *View) { v.Local.Walsenders = []Walsender{{Name: "x", State: "catchup"}} }, "c"},
	} {
		v := healthyLeader()
		v.Local.Walsenders = nil
		v.Local.Streamed = []Streamed{
			{Name: "b", At: v.Now - 4*time.Second, Unresponsive: true},
			{Name: "c", At: v.Now - 3*time.Second, Unresponsive: true},
		}
		tc.with(&v)
		if got := successorAtShutdown(&v); got != tc.want {
			t.Errorf("%s: got the successor %q, want %q", name, got, tc.want)
		}
	}
}
