package election

import "testing"

func TestCluster_TooFewToCommit(t *testing.T) {
	for _, tc := range []struct {
		name, leaving string
		stopped       int
		strict        bool
		waiver        Waiver
		want          bool
	}{
		{name: "one of three leaves", leaving: "a", strict: true},
		{name: "two run", stopped: 1, strict: true},
		{name: "one of two leaves", leaving: "a", stopped: 1, strict: true, want: true},
		{name: "one runs", stopped: 2, strict: true, want: true},
		{name: "one runs unprotected", stopped: 2, strict: true, waiver: WaiverRequest},
		{name: "one runs without strict mode", stopped: 2},
		{name: "the last one leaves", leaving: "a", stopped: 2, want: true},
	} {
		c := Cluster{Sync: SyncState{Waiver: tc.waiver}}
		for i, name := range []string{"c", "b", "a"} {
			c.Members = append(c.Members, Member{Name: name, State: StateRunning})
			if i < tc.stopped {
				c.Members[i].State = StateStopped
			}
		}
		if got := c.TooFewToCommit(tc.strict, tc.leaving); got != tc.want {
			t.Errorf("%s: got %t", tc.name, got)
		}
	}
}
