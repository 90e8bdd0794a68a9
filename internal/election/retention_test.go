package election

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// lowOnSpace leaves room for 400 bytes of WAL after position 1000. The checkpoint is at 900.
func lowOnSpace(v *View, slots ...pgstate.Slot) {
	v.Local.LSN, v.Local.Redo, v.Local.WALSpace = 1000, 900, pgstate.WALSpace{FullAt: 1400, Segment: 10}
	v.Local.Slots, v.Local.SlotsKnown = slots, true
	v.Store.Cluster.Status.Optime = 1000
}

func restartAt(lsn pgstate.LSN) func(*pgstate.Slot) {
	return func(s *pgstate.Slot) { s.RestartLSN = lsn }
}

func retentionRows() []row {
	return []row{{
		name: "the WAL of a member that is down is released", view: healthyLeader(), rule: "leader.steady",
		with: func(v *View) { lowOnSpace(v, physical("b", restartAt(1000)), physical("c")) },
		also: []RuleID{"reconcile.release_slots"}, want: []Action{ReleaseSlots{[]pgstate.Slot{physical("c")}}},
	}}
}

func TestReleaseSlots_OnlyExpendableSlotsOverTheirLimit(t *testing.T) {
	active := func(s *pgstate.Slot) { s.Active = true }
	copies := func(v *View) {
		v.Local.SlotsCreated = []string{"backup", "cdc"}
		v.Store.Cluster.Status.Slots = []SlotPosition{{"backup", 50}, {"cdc", 60}}
		v.Store.Cluster.Status.ModRevision = v.Store.Cluster.LeaderEpoch.ModRevision + 1
	}
	c, permanent := []pgstate.Slot{physical("c")}, []pgstate.Slot{physical("backup"), logical("cdc")}
	for _, tc := range []struct {
		name  string
		view  View
		slots []pgstate.Slot
		with  func(*View)
		want  string
	}{
		{"at the limit", healthyLeader(), []pgstate.Slot{physical("c", restartAt(600))}, nil, ""},
		{"over the limit", healthyLeader(), []pgstate.Slot{physical("c", restartAt(599))}, nil, "c"},
		{"connected, at its limit", healthyLeader(), []pgstate.Slot{physical("c", restartAt(200), active)}, nil, ""},
		{"connected, over its limit", healthyLeader(), []pgstate.Slot{physical("c", restartAt(199), active)}, nil, "c"},
		{"on a standby", healthyStandby(), c, nil, "c"},
		{"paused", healthyLeader(), c, func(v *View) { v.Policy.Pause = true }, "c"},
		{"use_slots was turned off", healthyLeader(), c, func(v *View) { v.Policy.UseSlots = false }, "c"},
		{"standby without the store", healthyStandby(), c, func(v *View) { v.Now += time.Hour }, "c"},
		{"not measured", healthyLeader(), c, func(v *View) { v.Local.WALSpace = pgstate.WALSpace{} }, ""},
		{"needed by the checkpoint", healthyLeader(), c, func(v *View) { v.Local.Redo = 50 }, ""},
		{"already removed", healthyLeader(), c, func(v *View) { v.Local.WALSpace.Oldest = 800 }, ""},
		{"full for another reason", healthyLeader(), []pgstate.Slot{physical("c", restartAt(970))}, func(v *View) {
			v.Local.Redo, v.Local.WALSpace.FullAt = 1000, 1000
		}, ""},
		{"ignored", healthyLeader(), c, func(v *View) { v.Policy.Slots.Ignore = []SlotPattern{{Name: "c"}} }, ""},
		{"the user's slot retains it too", healthyLeader(), []pgstate.Slot{physical("c"), logical("user")}, nil, ""},
		{"unmanaged", healthyStandby(), []pgstate.Slot{physical("user")}, nil, ""},
		{"permanent slots on the leader", healthyLeader(), permanent, copies, ""},
		{"their copies", healthyStandby(), permanent, copies, "backup cdc"},
		{"copies that the leader lacks", healthyStandby(), permanent, func(v *View) {
			copies(v)
			v.Store.Cluster.Status.Slots = nil
		}, ""},
	} {
		v := tc.view
		if lowOnSpace(&v, tc.slots...); tc.with != nil {
			tc.with(&v)
		}
		p := Decide(v)
		var got []string
		for _, a := range p.Actions {
			if a, ok := a.(ReleaseSlots); ok {
				for _, s := range a.Slots {
					got = append(got, s.Name)
				}
			}
		}
		if strings.Join(got, " ") != tc.want || p.Rule == ruleRefused {
			t.Errorf("%s: released %q, want %q: %s", tc.name, got, tc.want, p)
		}
	}
}

func TestGuard_RefusesUnsafeRelease(t *testing.T) {
	v := healthyLeader()
	lowOnSpace(&v, physical("b", restartAt(800)), logical("c"), physical("user"))
	for i, s := range slices.Concat(v.Local.Slots, []pgstate.Slot{physical("unseen")}) {
		want := []string{"endanger", "neither", "neither", "not been observed"}[i]
		if why := Violation(v, Plan{Actions: []Action{ReleaseSlots{[]pgstate.Slot{s}}}}); !strings.Contains(why, want) {
			t.Errorf("%s: got %q, want %q", s.Name, why, want)
		}
	}
}
