package election

import "testing"

// The end of a former primary's WAL may have diverged. A standby that receives it before the comparison diverges too.
func TestWithholdsWAL_UntilHistoryIsCompared(t *testing.T) {
	led := Cluster{Leader: Leader{Present: true, Name: "b", ModRevision: 9}}
	for _, tc := range []struct {
		name   string
		change func(*View)
		before bool
		want   bool
	}{
		{name: "no leader", want: true},
		{name: "last ran as a standby", change: func(v *View) { v.Local.Signal = true }},
		{name: "previously started with WAL withheld", change: func(v *View) { v.Local.Signal = true }, before: true, want: true},
		{name: "another member leads and the comparison failed", change: func(v *View) { v.Store.Cluster = led }, want: true},
		{name: "compared with an earlier leader", change: func(v *View) {
			v.Store.Cluster, v.Local.Divergence, v.Local.DivergenceFor = led, DivergenceNone, 8
		}, want: true},
		{name: "compared without divergence", change: func(v *View) {
			v.Store.Cluster, v.Local.Divergence, v.Local.DivergenceFor = led, DivergenceNone, 9
		}, before: true},
		{name: "rewound or cloned again", change: func(v *View) {
			v.Store.Cluster, v.Local.Divergence, v.Local.DivergenceFor = led, DivergenceRewind, 9
		}},
		{name: "first clone", change: func(v *View) { v.Local.Data = DataEmpty }},
		{name: "leader awaiting promotion", change: func(v *View) { v.LeaderLease = LeaderLease{Revision: 9} }, before: true},
		{name: "restores from the archive only", change: func(v *View) { v.Self.Tags.NoStream = true }},
	} {
		v := View{Local: Local{Data: DataCluster}}
		if tc.change != nil {
			tc.change(&v)
		}
		if got := WithholdsWAL(v, tc.before); got != tc.want {
			t.Errorf("%s: %t, want %t", tc.name, got, tc.want)
		}
	}
}
