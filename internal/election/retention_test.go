package election

import (
	"fmt"
	"math/rand/v2"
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

// fullVolume has ten waiting segments of 16 bytes, named 0 to 9, on a volume that is just below its reserve.
func fullVolume() pgstate.ArchiveBacklog {
	b := pgstate.ArchiveBacklog{SegmentSize: 16, Stalled: true, Free: 40, Reserve: 48, RetainedFrom: 160}
	for i := range 10 {
		b.Waiting = append(b.Waiting, pgstate.WaitingSegment{Name: fmt.Sprint(i), End: pgstate.LSN(16 * (i + 1))})
	}
	return b
}

func TestWALToDrop(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*pgstate.ArchiveBacklog)
		want   string
	}{
		"until twice the reserve is free": {func(*pgstate.ArchiveBacklog) {}, "[0 1 2 3]"},
		"enough space":                    {func(b *pgstate.ArchiveBacklog) { b.Free = 48 }, "[]"},
		"never":                           {func(b *pgstate.ArchiveBacklog) { b.Free, b.Reserve = 0, 0 }, "[]"},
		"archiving works":                 {func(b *pgstate.ArchiveBacklog) { b.Stalled = false }, "[]"},
		"paused":                          {func(b *pgstate.ArchiveBacklog) { b.Paused = true }, "[]"},
		"tables filled the volume":        {func(b *pgstate.ArchiveBacklog) { b.Waiting = b.Waiting[:2] }, "[]"},
		"a slot retains most of it":       {func(b *pgstate.ArchiveBacklog) { b.RetainedFrom = 40 }, "[0 1]"},
		"retention is unknown":            {func(b *pgstate.ArchiveBacklog) { b.RetainedFrom = 0 }, "[]"},
	} {
		b := fullVolume()
		tc.change(&b)
		if got := fmt.Sprint(WALToDrop(b).Paths); got != tc.want {
			t.Errorf("%s: dropped %s, want %s", name, got, tc.want)
		}
	}
}

func TestDropViolation_RejectsUnsafeRemovals(t *testing.T) {
	for name, change := range map[string]func(*pgstate.ArchiveBacklog){
		"never":           func(b *pgstate.ArchiveBacklog) { b.Reserve = 0 },
		"paused":          func(b *pgstate.ArchiveBacklog) { b.Paused = true },
		"archiving works": func(b *pgstate.ArchiveBacklog) { b.Stalled = false },
		"enough space":    func(b *pgstate.ArchiveBacklog) { b.Free = 48 },
		"retained":        func(b *pgstate.ArchiveBacklog) { b.RetainedFrom = 31 },
		"not the oldest":  func(b *pgstate.ArchiveBacklog) { b.Waiting[0].Name = "older" },
		"not waiting":     func(b *pgstate.ArchiveBacklog) { b.Waiting = b.Waiting[:1] },
	} {
		b := fullVolume()
		change(&b)
		if DropViolation(b, []string{"0", "1"}) == "" {
			t.Errorf("%s: the removal was accepted", name)
		}
	}
}

func TestWALToDrop_AlwaysPassesGuard(t *testing.T) {
	r, dropped := rand.New(rand.NewPCG(1, 2)), 0
	for range 5000 {
		b := fullVolume()
		b.Waiting, b.Stalled, b.Paused = b.Waiting[:r.IntN(11)], r.IntN(4) > 0, r.IntN(4) == 0
		b.Free, b.Reserve, b.RetainedFrom = r.Int64N(100), r.Int64N(100), pgstate.LSN(r.IntN(200))
		names := WALToDrop(b).Paths
		if why := DropViolation(b, names); why != "" {
			t.Fatalf("%+v: %s", b, why)
		}
		dropped += len(names)
	}
	if dropped == 0 {
		t.Error("no case dropped a segment")
	}
}

func storedDumps() []StoredDump {
	return []StoredDump{
		{Name: "1", Own: true, Finished: true, Intact: true},
		{Name: "2", Finished: true, Intact: true},
		{Name: "3", Own: true, Finished: true, Intact: true},
		{Name: "4", Own: true, Finished: true},
		{Name: "5", Own: true},
		{Name: "6", Own: true, Finished: true, Intact: true},
		{Name: "7", Own: true},
	}
}

func TestDumpsToExpire(t *testing.T) {
	for _, c := range []struct {
		fresh string
		keep  int
		want  []string
	}{
		{"6", 3, []string{"5"}},
		{"6", 2, []string{"5", "1"}},
		{"6", 0, []string{"5", "4", "3", "1"}},
		{"1", 1, []string{"6", "4", "3"}},
		{"4", 1, nil},
		{"7", 1, nil},
	} {
		got := DumpsToExpire(storedDumps(), c.fresh, c.keep).Paths
		if why := ExpiryViolation(storedDumps(), c.fresh, c.keep, got); !slices.Equal(got, c.want) || why != "" {
			t.Errorf("after %s, keeping %d: got %v, violation %q; want %v", c.fresh, c.keep, got, why, c.want)
		}
	}
}

func TestExpiryViolation_RejectsUnsafeRemovals(t *testing.T) {
	for _, names := range [][]string{{"2"}, {"6"}, {"7"}, {"1", "3"}} {
		if ExpiryViolation(storedDumps(), "6", 2, names) == "" {
			t.Errorf("the guard allows removing %v", names)
		}
	}
}
