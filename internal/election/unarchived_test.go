package election

import (
	"slices"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// archiveView returns the View of member a, whose only slot is its archive slot at the given position, if that is not
// zero. The archive has the WAL from 100 to 500, and the leader has the rest.
func archiveView(leads bool, at pgstate.LSN) View {
	v := slotView(leads)
	c := &v.Store.Cluster
	c.Members, v.Store.Departed, v.Policy.Slots.Permanent = c.Members[:1], nil, nil
	c.Status.Inherited, c.Status.Unarchived, c.Status.ModRevision = 100, 500, c.LeaderEpoch.ModRevision+1
	if at != 0 {
		v.Local.Slots = []pgstate.Slot{physical("a", restartAt(at))}
	}
	return v
}

func TestSlotChanges_ArchiveSlot(t *testing.T) {
	const leader, standby = true, false
	notArchiving := func(v *View) { v.Store.Cluster.Status = Status{} }
	for _, c := range []struct {
		name  string
		leads bool
		at    pgstate.LSN
		with  func(*View)
		want  string
	}{
		{"every standby has one", standby, 0, nil, "create a"},
		{"even one that may not lead", standby, 0, func(v *View) { v.Self.Tags.NoFailover = true }, "create a"},
		{"it follows the archive", standby, 100, nil, "advance a to 0/1F4"},
		{"also during a pause", standby, 100, func(v *View) { v.Policy.Pause = true }, "advance a to 0/1F4"},
		{"it stays at the unarchived WAL", standby, 500, nil, ""},
		{"it stays at WAL that the leader lacks", standby, 99, nil, ""},
		{"an invalidated one is replaced", standby, 99, func(v *View) { v.Local.Slots[0].WALStatus = "lost" }, "drop a create a"},
		{"none without archiving", standby, 0, notArchiving, ""},
		{"dropped when archiving ends", standby, 99, notArchiving, "drop a"},
		{"none that would never advance", standby, 0, func(v *View) { v.Policy.Slots.Ignore = []SlotPattern{{Type: "physical"}} }, ""},
		{"none on the leader", leader, 0, nil, ""},
		{"a new leader keeps it until its WAL is queued", leader, 100, nil, ""},
		{"unless it does not archive", leader, 100, notArchiving, "drop a"},
	} {
		v := archiveView(c.leads, c.at)
		if c.with != nil {
			c.with(&v)
		}
		changes := v.SlotChanges()
		if why := unarchivedViolation(&v, changes); changes.String() != c.want || why != "" {
			t.Errorf("%s: got %q, want %q; guard: %s", c.name, changes.String(), c.want, why)
		}
	}
}

func pausedWithoutLeader(v *View, streaming bool) {
	v.Store.Cluster.Leader = Leader{}
	v.Policy.Pause = true
	v.Local.Streaming = streaming
}

func TestReleaseSlots_UnarchivedWALOnlyIfLeaderHasIt(t *testing.T) {
	for _, c := range []struct {
		name     string
		at, room pgstate.LSN
		with     func(*View)
		want     int
	}{
		{"at four times the free space, which also spares the other slots", 500, 125, nil, 0},
		{"over that limit", 500, 124, nil, 2},
		{"the leader lacks it", 99, 1, nil, 0},
		{"a new leader may lack it", 500, 1, func(v *View) { v.Store.Cluster.Status.ModRevision-- }, 0},
		{"the primary is lost", 500, 1, func(v *View) { pausedWithoutLeader(v, false) }, 0},
		{"a paused primary runs without its agent", 500, 1, func(v *View) { pausedWithoutLeader(v, true) }, 2},
		{"that primary lacks it", 99, 1, func(v *View) { pausedWithoutLeader(v, true) }, 0},
		{"use_slots was turned off, so nothing moves it", 99, 1, func(v *View) { v.Policy.UseSlots = false }, 2},
	} {
		v := archiveView(false, 0)
		v.Store.Cluster.Members = append(v.Store.Cluster.Members, testMember("c", "replica"))
		lowOnSpace(&v, physical("a", restartAt(c.at)), physical("c", restartAt(c.at)))
		v.Local.WALSpace.FullAt = v.Local.LSN + c.room
		if c.with != nil {
			c.with(&v)
		}
		got := slotsToRelease(&v)
		if why := unarchivedViolation(&v, pgstate.SlotChanges{Release: got}); len(got) != c.want || why != "" {
			t.Errorf("%s: released %v; guard: %s", c.name, got, why)
		}
	}
}

func TestUnarchivedViolation(t *testing.T) {
	advance := func(to pgstate.LSN) pgstate.SlotChanges {
		return pgstate.SlotChanges{Advance: []pgstate.WantedSlot{{Name: "a", Reached: to}}}
	}
	for name, c := range map[string]struct {
		view    View
		changes pgstate.SlotChanges
	}{
		"past the archive":               {archiveView(false, 100), advance(501)},
		"past WAL that the leader lacks": {archiveView(false, 99), advance(100)},
		"on a new leader":                {archiveView(true, 100), advance(500)},
		"dropped":                        {archiveView(false, 100), pgstate.SlotChanges{Drop: []string{"a"}}},
		"the only copy is released":      {archiveView(false, 99), pgstate.SlotChanges{Release: []pgstate.Slot{physical("a")}}},
	} {
		if unarchivedViolation(&c.view, c.changes) == "" {
			t.Errorf("%s: not refused", name)
		}
	}
}

func TestStatus_TakeOver(t *testing.T) {
	for name, c := range map[string]struct {
		inherited, unarchived, slot, oldest pgstate.LSN
		from, next                          pgstate.LSN
	}{
		"the successor has all WAL":           {100, 500, 400, 400, 500, 100},
		"it lacks some":                       {100, 500, 700, 700, 500, 700},
		"it has WAL that the leader lacked":   {100, 500, 50, 50, 50, 50},
		"the first leader archived all":       {0, 500, 400, 400, 500, 1},
		"the position was lost with the keys": {0, 0, 400, 300, 400, 400},
		"after Patroni":                       {0, 0, 0, 300, 0, 300},
	} {
		s := Status{Inherited: c.inherited, Unarchived: c.unarchived}
		from := s.TakeOverFrom(c.slot)
		if next := s.InheritedBy(max(from, c.oldest)); from != c.from || next != c.next {
			t.Errorf("%s: queued from %d and published %d, want %d and %d", name, from, next, c.from, c.next)
		}
	}
}

func TestWALToGiveUp_OnlyConfirmedFilesOfStalledArchiver(t *testing.T) {
	b := pgstate.ArchiveBacklog{Stalled: true, Paused: true, Waiting: []pgstate.WaitingSegment{{Name: "A"}, {Name: "B"}, {Name: "C"}}}
	got := WALToGiveUp(b, "B").Paths
	if why := GiveUpViolation(b, "B", got); !slices.Equal(got, []string{"A", "B"}) || why != "" {
		t.Errorf("got %v; guard: %s", got, why)
	}
	if GiveUpViolation(b, "A", got) == "" {
		t.Error("the guard accepted a file that was not confirmed")
	}
	b.Stalled = false
	if none := WALToGiveUp(b, "C").Paths; len(none) > 0 || GiveUpViolation(b, "C", got) == "" {
		t.Errorf("archiving works, but the rule selected %v or the guard accepted %v", none, got)
	}
}
