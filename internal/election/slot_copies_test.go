package election

import (
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// feedSlot is an undeclared logical slot that the leader first observed at LSN 65.
var feedSlot = pgstate.LogicalSlot{Name: "feed", Plugin: "pgoutput", Since: 65}

// keepingSlots makes v a view of a cluster with pgha.keep_slots, whose leader has published feedSlot at LSN 80.
func keepingSlots(v View) View {
	v.Policy.UseSlots, v.Policy.Slots.KeepAll, v.Policy.Slots.Logical = true, true, true
	c := &v.Store.Cluster
	c.Status.LogicalSlots, c.Status.UnmanagedSlots = []pgstate.LogicalSlot{feedSlot}, []string{"feed"}
	c.Status.Slots, c.Status.ModRevision = []SlotPosition{{"feed", 80}}, c.LeaderEpoch.ModRevision+1
	v.Local.SlotsKnown, v.Local.SlotsCopied, v.Local.LSN = true, []string{"feed"}, 100
	if v.LeaderLease.Held() {
		v.Local.LogicalSlots = c.Status.LogicalSlots
	}
	v.Local.Slots = append(slices.Clone(v.Local.Slots), logical("feed"))
	return v
}

func TestSlotChanges_UndeclaredCopy(t *testing.T) {
	local := func(v *View) *pgstate.Slot { return &v.Local.Slots[len(v.Local.Slots)-1] }
	lost := func(v *View) { v.Store.Cluster.Status.LogicalSlots, v.Store.Cluster.Status.Slots = nil, nil }
	dropped := func(v *View) { lost(v); v.Store.Cluster.Status.UnmanagedSlots = nil }
	inherited := func(v *View) { v.Store.Cluster.LeaderEpoch.ModRevision = v.Store.Cluster.Status.ModRevision }
	for _, c := range []struct {
		name         string
		with         func(*View)
		want, copies string
	}{
		{"it follows the leader's slot", func(*View) {}, "advance 0/50", "feed@41"},
		{"not beyond the replayed WAL", func(v *View) { v.Local.ReplayLag = 30 }, "advance 0/46", "feed@41"},
		{"not to a position of the previous leader", inherited, "", "feed@41"},
		{"the slot was dropped", dropped, "drop", "feed"},
		{"the previous leader lacked it", func(v *View) { dropped(v); inherited(v) }, "", "feed"},
		{"the store has lost the status", func(v *View) { v.Store.Cluster.Status = Status{} }, "", "feed"},
		{"it was dropped during a pause", func(v *View) { dropped(v); v.Policy.Pause = true }, "", "feed"},
		{"the leader has lost it", lost, "", ""},
		{"keep_slots was turned off", func(v *View) { v.Policy.Slots.KeepAll = false }, "drop", ""},
		{"the member may not lead", func(v *View) { v.Self.Tags.NoFailover = true }, "drop", ""},
		{"the name has another plugin now", func(v *View) { local(v).Plugin = "wal2json" }, "drop", ""},
		{"the name has another database now", func(v *View) { local(v).DatabaseID = 7 }, "drop", ""},
		{"it is invalidated", func(v *View) { local(v).WALStatus = "lost" }, "drop", ""},
		{"the name has an earlier position now", func(v *View) { v.Store.Cluster.Status.Slots[0].LSN = 55 }, "", ""},
		{"the previous leader's slot was further", func(v *View) { local(v).ConfirmedLSN = 90 }, "", "feed@41"},
		{"it is beyond the local WAL", func(v *View) { local(v).ConfirmedLSN = 110 }, "", ""},
		{"two_phase was turned off", func(v *View) { local(v).TwoPhase = true }, "advance 0/50", ""},
		{"it was synchronized by hand", func(v *View) { local(v).Synced = true }, "", ""},
		{"a consumer's own slot has the name", func(v *View) { v.Local.SlotsCopied = nil }, "", ""},
		{"a consumer's own slot", func(v *View) { dropped(v); v.Local.SlotsCopied = nil }, "", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			v := keepingSlots(healthyStandby())
			c.with(&v)
			changes, got := v.SlotChanges(), ""
			if slices.Contains(changes.Drop, "feed") {
				got = "drop"
			}
			for _, w := range changes.Advance {
				if w.Name == "feed" {
					got += "advance " + w.Reached.String()
				}
			}
			if got != c.want || Copies(&v) != c.copies {
				t.Errorf("got %q and the copies %q, want %q and %q", got, Copies(&v), c.want, c.copies)
			}
			drop := SetSlots{pgstate.SlotChanges{Drop: []string{"feed"}}}
			if why := slotsViolation(&v, drop); got == "drop" && why != "" {
				t.Errorf("the guard objects: %s", why)
			}
		})
	}
}

func TestSlotsViolation_UndeclaredSlot(t *testing.T) {
	for name, v := range map[string]View{"the leader's slot": keepingSlots(healthyLeader()), "a copy": keepingSlots(healthyStandby())} {
		v.Store.Cluster.Status.LogicalSlots = nil // only this slot is left
		if slices.Contains(v.SlotChanges().Drop, "feed") ||
			slotsViolation(&v, SetSlots{pgstate.SlotChanges{Drop: []string{"feed"}}}) == "" {
			t.Errorf("%s may be dropped", name)
		}
	}
}

func TestLostSlots(t *testing.T) {
	for name, c := range map[string]struct {
		slots []pgstate.Slot
		lost  bool
	}{
		"a copy":         {[]pgstate.Slot{logical("feed")}, false},
		"no copy":        {nil, true},
		"not persisted":  {[]pgstate.Slot{logical("feed", func(s *pgstate.Slot) { s.Temporary = true })}, true},
		"beyond the WAL": {[]pgstate.Slot{logical("feed", func(s *pgstate.Slot) { s.ConfirmedLSN = 110 })}, true},
	} {
		v := keepingSlots(healthyStandby())
		v.Local.Slots = c.slots
		if got := LostSlots(&v); slices.Contains(got, "feed") != c.lost {
			t.Errorf("%s: lost %v", name, got)
		}
	}
}

func TestSlotRefusal_KeepAll(t *testing.T) {
	for copies, want := range map[string]string{
		"feed@41": "", "": "no valid copy", "feed@12": "no valid copy", "feed@41,old@3": "dropped replication slot old",
	} {
		v := keepingSlots(requestSwitchover("b"))
		setMember(&v, "b", func(m *Member) { m.Copies = copies })
		if got := slotRefusal(&v, "b"); (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("with the copies %q: got %q, want %q", copies, got, want)
		}
		v.Store.Cluster.Failover.Leader = ""
		if got := slotRefusal(&v, "b"); got != "" {
			t.Errorf("with the copies %q, a manual failover is refused: %s", copies, got)
		}
	}
}

func TestSlotRestartObstacle(t *testing.T) {
	streaming := Member{Name: "c", State: StateRunning, ReplicationState: "streaming"}
	leaving := streaming
	leaving.Tags.NoSync = true
	for name, c := range map[string]struct {
		others          []Member
		strict, allowed bool
	}{
		"another standby confirms":        {[]Member{streaming}, true, true},
		"the other has announced its own": {[]Member{leaving}, true, false},
		"the only standby":                {nil, true, false},
		"the only standby, not strict":    {nil, false, true},
		"the other restarts":              {[]Member{{Name: "c", State: StateRestarting}}, false, false},
		"the other reconnects":            {[]Member{{Name: "c", State: StateRunning}}, false, false},
	} {
		policy := Policy{Slots: SlotPolicy{KeepAll: true}, Sync: SyncPolicy{Mode: SyncQuorum, Strict: c.strict}}
		if why := SlotRestartObstacle(&Cluster{Members: c.others}, &policy, "b"); (why == "") != c.allowed {
			t.Errorf("%s: the obstacle is %q", name, why)
		}
	}
}
