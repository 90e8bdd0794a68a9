package election

import (
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
)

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

// TestZone_BreaksTiesOnly decides for member b. Only c is in the zone of the last leader.
func TestZone_BreaksTiesOnly(t *testing.T) {
	race := func() View {
		v := vacant()
		v.Store.Vacancy.Since = testNow - zoneYieldTimeout/2
		v.Probes.StartedAt, v.Probes.DoneAt = testNow, testNow
		return v
	}
	votes := func(c pgstate.LSN) View {
		v := frozenVoter()
		cast(&v, voteOf("b", 100), voteOf("c", c))
		return v
	}
	response := func(f func(*Probe)) func(*View) { return func(v *View) { setProbe(v, "c", f) } }
	for _, tc := range []struct {
		name string
		view View
		with func(*View)
		rule RuleID
	}{
		{"equal candidates", race(), nil, "race.yield"},
		{"c is behind", race(), response(func(p *Probe) { p.LSN-- }), "race.acquire"},
		{"c does not respond", race(), response(func(p *Probe) { *p = Probe{Name: "c"} }), "race.wait_better"},
		{"c is not eligible", race(), response(func(p *Probe) { p.WatchdogFailed = true }), "race.acquire"},
		{"c does not acquire the key", race(), func(v *View) { v.Store.Vacancy.Since = testNow - zoneYieldTimeout }, "race.acquire"},
		{"b has a higher priority", race(), func(v *View) { v.Self.Tags.FailoverPriority = 2 }, "race.acquire"},
		{"both are in the zone", race(), func(v *View) { inZones(v, "east", "east", "east") }, "race.acquire"},
		{"equal votes", votes(100), nil, "freeze.yield"},
		{"the vote of c is behind", votes(99), nil, "freeze.acquire"},
	} {
		v := tc.view
		v.Store.Cluster.LeaderEpoch.Zone = "east"
		inZones(&v, "west", "west", "east")
		if tc.with != nil {
			tc.with(&v)
		}
		if p := Decide(v); p.Rule != tc.rule {
			t.Errorf("%s: got rule %s, want %s", tc.name, p.Rule, tc.rule)
		}
	}
}

func TestZone_SwitchoverStaysInTheZone(t *testing.T) {
	v := requestSwitchover("")
	v.Store.Cluster.LeaderEpoch.Zone = "east"
	inZones(&v, "east", "west", "east")
	if got := chooseCandidate(&v); got != "c" {
		t.Errorf("the candidate is %q, want c", got)
	}
}
