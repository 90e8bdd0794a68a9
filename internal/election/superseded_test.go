package election

import (
	"slices"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// inStore gives the snapshot of v a cluster ID, and returns its StoreID.
func inStore(v *View, clusterID uint64) StoreID {
	v.Store.Cluster.ClusterID = clusterID
	return v.Store.Cluster.storeID()
}

func supersede(v *View) {
	to := inStore(v, 2)
	v.Store.History = StoreHistory{Successions: []Succession{{From: inStore(v, 1), To: to, Leader: "c"}}}
}

func supersededRows() []row {
	demote := []Action{Demote{Why: "consensus store superseded"}}
	rows := []row{
		{name: "a leader that was elected meanwhile steps down", view: healthyLeader(), want: demote},
		{name: "a pause does not keep it", view: healthyLeader(), want: demote, with: func(v *View) { v.Policy.Pause = true }},
		{name: "a new leader is not promoted", view: healthyLeader(), want: demote, with: toBePromoted},
		{
			name: "a stopped leader is not restarted", view: healthyLeader(), want: []Action{ForgetLeader{}},
			with: func(v *View) { v.Local.Server = ServerDown },
		},
		{name: "a vacant key is not acquired", view: vacant(), contains: "c became the leader"},
		{
			name: "a manual failover does not override it", view: vacant(),
			with: func(v *View) { v.Store.Cluster.Failover.Candidate = v.Self.Name },
		},
		{name: "a standby is left running", view: healthyStandby()},
		{name: "data is not replaced", view: downStandby(), with: func(v *View) { v.Local.Data = DataEmpty }},
	}
	for i, r := range rows {
		rows[i].view, rows[i].with, rows[i].rule, rows[i].problem = r.build(), supersede, RuleSuperseded, true
	}
	return append(rows, row{
		name: "no problem while the old store does not respond", view: healthyStandby(), rule: RuleSuperseded,
		with: func(v *View) { supersede(v); v.Store.FailingAt = v.Now },
	})
}

func TestGuard_RejectsActionsInSupersededStore(t *testing.T) {
	promoting := healthyLeader()
	toBePromoted(&promoting)
	for _, v := range []View{vacant(), promoting} {
		p := Decide(v)
		if supersede(&v); len(p.Actions) == 0 || Violation(v, p) == "" {
			t.Errorf("the guard accepts %s", p)
		}
		if inStore(&v, 2); Violation(v, p) != "" || Decide(v).Rule != p.Rule {
			t.Errorf("in the successor: got %s, want %s", Decide(v), p)
		}
		inStore(&v, 1)
		if v.Store.Cluster.Initialize.ModRevision++; Decide(v).Rule != p.Rule {
			t.Errorf("after the keys were created again: got %s, want %s", Decide(v), p)
		}
	}
}

func TestNextStoreHistory_OnlyLeaderRecordsSuccession(t *testing.T) {
	for name, c := range map[string]struct {
		view          View
		with          func(*View)
		alone         bool
		moves, record bool
	}{
		"leader in a new store":    {view: healthyLeader(), moves: true, record: true},
		"standby in a new store":   {view: healthyStandby(), moves: true},
		"new store without leader": {view: vacant()},
		"only member":              {view: healthyLeader(), alone: true, moves: true},
		"standby cluster":          {view: healthyLeader(), with: func(v *View) { v.Policy.StandbyCluster = true }, moves: true},
		"restored or copied data":  {view: healthyLeader(), with: func(v *View) { v.Store.History.Last = StoreID{} }, moves: true},
		"other system":             {view: healthyLeader(), with: func(v *View) { v.Store.History.Last.SystemID = "1" }, moves: true},
		"lease of the other store": {view: healthyLeader(), with: func(v *View) { v.LeaderLease.Revision++ }},
		"store of another cluster": {view: healthyStandby(), with: func(v *View) { v.Local.SystemID = "1" }},
		"same store, restored": {view: healthyLeader(), moves: true, with: func(v *View) {
			v.Store.History.Last.ClusterID = 2
			v.Store.History.Last.Revision++
		}},
	} {
		v := c.view
		v.Store.History.Last = inStore(&v, 1)
		now := inStore(&v, 2)
		if c.with != nil {
			c.with(&v)
		}
		h := NextStoreHistory(&v, c.alone)
		if (h.Last == now) != c.moves || (len(h.Successions) > 0) != c.record {
			t.Errorf("%s: got %+v", name, h)
		}
	}
	v := downStandby()
	v.Store.History.Last, v.Local.Data = inStore(&v, 1), DataEmpty
	if h := NextStoreHistory(&v, false); h.Last != (StoreID{}) {
		t.Errorf("an empty data directory keeps %+v", h.Last)
	}
}

func TestNextLeaderEpoch_SkipsTimelinesOfReplacedStore(t *testing.T) {
	v := vacant()
	usual := nextLeaderEpoch(&v).NextTimeline
	v.Store.History.Last = inStore(&v, 1)
	for clusterID, want := range map[uint64]pgstate.Timeline{1: usual, 2: usual + ForeignTimelines} {
		if inStore(&v, clusterID); nextLeaderEpoch(&v).NextTimeline != want {
			t.Errorf("store %d: got %+v, want timeline %d", clusterID, nextLeaderEpoch(&v), want)
		}
	}
}

func TestStoreHistory_NewerStoreNeverYields(t *testing.T) {
	step := func(from, to uint64) Succession {
		return Succession{From: StoreID{ClusterID: from}, To: StoreID{ClusterID: to}}
	}
	known := []Succession{step(2, 3), step(1, 2)}
	h := StoreHistory{}.Learn(known).Learn([]Succession{step(2, 1), step(3, 1), step(3, 2), step(3, 3), step(0, 1)})
	if !slices.Equal(h.Successions, known) {
		t.Errorf("got %+v, want %+v", h.Successions, known)
	}
}

func TestReportedSuccessions_NotByMemberThatCameBack(t *testing.T) {
	v := healthyStandby()
	supersede(&v)
	if got := ReportedSuccessions(&v); len(got) != 0 {
		t.Errorf("a member that is back in the old store reports %+v", got)
	}
	witness := v
	witness.Store.History = StoreHistory{Last: inStore(&v, 1)}.Learn(v.Store.History.Successions)
	inStore(&v, 2)
	if len(ReportedSuccessions(&v)) != 1 || len(ReportedSuccessions(&witness)) != 1 {
		t.Error("the member in the new store, or its witness in the old one, reports nothing")
	}
}
