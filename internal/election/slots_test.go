package election

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

var cdc = pgstate.WantedSlot{Name: "cdc", Database: "app", Plugin: "pgoutput", Permanent: true}

func physical(name string, change ...func(*pgstate.Slot)) pgstate.Slot {
	s := pgstate.Slot{Name: name, Physical: true, RestartLSN: 50}
	for _, c := range change {
		c(&s)
	}
	return s
}

func logical(name string, change ...func(*pgstate.Slot)) pgstate.Slot {
	s := pgstate.Slot{Name: name, RestartLSN: 40, ConfirmedLSN: 60, Database: "app", Plugin: "pgoutput", Xmin: true}
	for _, c := range change {
		c(&s)
	}
	return s
}

func makeSlots(names ...string) SetSlots {
	var c pgstate.SlotChanges
	for _, name := range names {
		c.Create = append(c.Create, pgstate.WantedSlot{Name: name})
	}
	return SetSlots{c}
}

// slotView returns the View of member a, as the leader or as a standby of b, with each kind of member, each kind of
// permanent slot and one formerly permanent slot.
func slotView(leads bool) View {
	v := healthyLeader()
	if !leads {
		v = healthyStandby()
		v.Self.Name, v.Local.SlotsKnown, v.Store.Cluster.Leader.Name = "a", true, "b"
	}
	tagged := func(name string, change func(*Tags)) Member {
		m := testMember(name, "replica")
		change(&m.Tags)
		return m
	}
	v.Store.Cluster.Members = []Member{
		testMember("a", "replica"), testMember("b", "replica"), testMember("new-1", "replica"),
		tagged("archiver", func(t *Tags) { t.NoStream = true }), tagged("fed",
			func(t *Tags) { t.ReplicateFrom = "a" }), tagged("cascaded", func(t *Tags) { t.ReplicateFrom = "b" }),
	}
	v.Store.Departed = []DepartedMember{{testMember("gone", "replica"), testNow - time.Hour}, {testMember("left", "replica"), testNow - time.Second}}
	v.Store.Cluster.Status.Slots = []SlotPosition{{"backup", 70}, {"cdc", 60}}
	v.Policy.Slots = SlotPolicy{KeepFor: time.Minute, Permanent: []pgstate.WantedSlot{{Name: "a"}, {Name: "backup"}, cdc}}
	v.Local.Slots, v.Local.SlotsCreated, v.Local.Redo = nil, []string{"backup", "once"}, 60
	return v
}

// Dropping a slot releases WAL that its consumer may need, so removals are tested most thoroughly.
func TestSlotChanges(t *testing.T) {
	active, lost := func(s *pgstate.Slot) { s.Active = true }, func(s *pgstate.Slot) { s.WALStatus = "lost" }
	xmin, unreserved := func(s *pgstate.Slot) { s.Xmin = true }, func(s *pgstate.Slot) { s.RestartLSN = 0 }
	at := func(lsn pgstate.LSN) func(*pgstate.Slot) {
		return func(s *pgstate.Slot) { s.RestartLSN, s.ConfirmedLSN = lsn, lsn }
	}
	failover := func(s *pgstate.Slot) { s.Failover = true }
	copied := func(v *View) {
		v.Policy.Slots.Synced, v.Store.Cluster.LeaderEpoch.ModRevision = true, statusRev-1
		v.Store.Cluster.Status.Slots = []SlotPosition{{"backup", 70}, {"cdc", 60}, {"subscriber", 60}}
	}
	ownCopy := func(v *View) { v.Local.SlotsCreated = []string{"cdc"} }
	const leader, standby = true, false
	const all = "b backup cascaded fed left new_1"
	for _, c := range []struct {
		name  string
		leads bool
		slots []pgstate.Slot // in addition to the slots that need no change
		with  func(*View)
		want  string // expected changes; missing slots are created
	}{
		{"a leader without slots", leader, []pgstate.Slot{}, nil, "create " + all},
		{"a standby without slots", standby, []pgstate.Slot{}, nil, "create " + all},
		{"a standby that may not lead", standby, []pgstate.Slot{}, func(v *View) { v.Self.Tags.NoFailover = true }, "create fed"},
		{"a leader that retains no WAL for absent members", leader, []pgstate.Slot{}, func(v *View) { v.Policy.Slots.KeepFor = 0 }, "create b backup fed new_1"},
		{"a standby that retains no WAL for absent members", standby, []pgstate.Slot{}, func(v *View) { v.Policy.Slots.KeepFor = 0 }, "create backup fed"},
		{"a standby without the consumer's position", standby, []pgstate.Slot{}, func(v *View) { v.Store.Cluster.Status = Status{} }, "create b cascaded fed left new_1"},
		{"the slot of a cascaded member is advanced", leader, []pgstate.Slot{physical("cascaded")}, nil, "advance cascaded to 0/64"},
		{"the leader's position overrides the member key", standby, []pgstate.Slot{physical("new_1")}, func(v *View) {
			setMember(v, "new-1", func(m *Member) { m.XlogLocation = 70 })
			v.Store.Cluster.Status.Slots = append(v.Store.Cluster.Status.Slots, SlotPosition{"new_1", 90})
		}, "advance new_1 to 0/5A"},
		{"slots of consumers on other servers are advanced", standby, []pgstate.Slot{physical("left"), physical("new_1"), physical("backup"), logical("cdc", at(20))}, nil, "advance backup to 0/46 cdc to 0/3C left to 0/64 new_1 to 0/64"},
		{"the leader's slot stays at the last checkpoint for a rewind", standby, []pgstate.Slot{physical("b")}, nil, "advance b to 0/3C"},
		{"obsolete slots are dropped", leader, []pgstate.Slot{physical("archiver"), physical("gone"), physical("once")}, nil, "drop archiver gone once"},
		{"obsolete slots are dropped on a standby", standby, []pgstate.Slot{physical("archiver"), physical("gone"), physical("once")}, nil, "drop archiver gone once"},
		{"slots in use are kept", leader, []pgstate.Slot{physical("gone", active), physical("once", active)}, nil, ""},
		{"temporary and failover slots are kept", leader, []pgstate.Slot{physical("gone", func(s *pgstate.Slot) { s.Temporary = true }), logical("subscriber", failover)}, nil, ""},
		{"a failover slot is dropped with its configuration", leader, []pgstate.Slot{logical("once", failover)}, nil, "drop once"},
		{"a synchronized failover slot outlives its configuration", leader, []pgstate.Slot{logical("once", failover)}, copied, ""},
		{"the copy of a failover slot is advanced", standby, []pgstate.Slot{logical("cdc", failover, at(20))}, ownCopy, "advance cdc to 0/3C"},
		{"an invalidated copy is dropped", standby, []pgstate.Slot{logical("cdc", lost, at(20))}, ownCopy, "drop cdc"},
		{"an invalidated copy is not advanced while paused", standby, []pgstate.Slot{logical("cdc", lost, at(20))}, func(v *View) { ownCopy(v); v.Policy.Pause = true }, ""},
		{"an invalidated copy is kept if the leader has no valid slot", standby, []pgstate.Slot{logical("cdc", lost)}, func(v *View) { ownCopy(v); v.Store.Cluster.Status.Slots = nil }, ""},
		{"the leader keeps its invalidated slot", leader, []pgstate.Slot{logical("cdc", lost)}, ownCopy, ""},
		{"a failover slot that PostgreSQL will synchronize is dropped", standby, []pgstate.Slot{logical("once", failover), logical("subscriber", failover)}, copied, "drop subscriber"},
		{"a failover slot is kept without synchronization", standby, []pgstate.Slot{logical("subscriber", failover)}, func(v *View) { copied(v); v.Policy.Slots.Synced = false }, ""},
		{"already up to date", standby, []pgstate.Slot{logical("subscriber", failover, func(s *pgstate.Slot) { s.Synced = true })}, copied, ""},
		{"a failover slot is kept until the new leader publishes it", standby, []pgstate.Slot{logical("subscriber", failover)}, func(v *View) { copied(v); v.Store.Cluster.LeaderEpoch.ModRevision = statusRev }, ""},
		{"a failover slot is kept on the leader", leader, []pgstate.Slot{logical("subscriber", failover)}, copied, ""},
		{"no slot is dropped while paused", leader, []pgstate.Slot{physical("gone"), physical("b", lost)}, func(v *View) { v.Policy.Pause = true }, ""},
		{"ignored", leader, []pgstate.Slot{physical("gone"), physical("once")}, func(v *View) { v.Policy.Slots.Ignore = []SlotPattern{{Name: "once", Type: "physical"}} }, "drop gone"},
		{"ignored, with the name of a member", leader, []pgstate.Slot{logical("b")}, func(v *View) { v.Policy.Slots.Ignore = []SlotPattern{{Name: "b", Type: "logical"}} }, ""},
		{"unmanaged slots are kept", standby, []pgstate.Slot{physical("stranger"), logical("subscriber")}, nil, ""},
		{"broken slots are recreated", leader, []pgstate.Slot{physical("b", lost), physical("backup", unreserved), logical("new_1")}, nil, "drop b backup new_1 create b backup new_1"},
		{"a broken slot that predates the configuration", leader, []pgstate.Slot{physical("backup", lost)}, func(v *View) { v.Local.SlotsCreated = nil }, "drop backup create backup"},
		{"a broken slot whose consumer's position is unknown", standby, []pgstate.Slot{physical("backup", lost)}, func(v *View) { v.Local.SlotsCreated, v.Store.Cluster.Status = nil, Status{} }, ""},
		{"an active slot that reserves no WAL yet", leader, []pgstate.Slot{physical("b", unreserved, active)}, nil, ""},
		{"a broken logical slot is never recreated", leader, []pgstate.Slot{logical("cdc", lost)}, nil, ""},
		{"a managed slot of the wrong kind", leader, []pgstate.Slot{logical("backup")}, nil, "drop backup create backup"},
		{"an unmanaged slot of the wrong kind", leader, []pgstate.Slot{physical("cdc")}, nil, ""},
		{"a slot of the former leader would hold back vacuum", standby, []pgstate.Slot{physical("new_1", xmin)}, nil, "drop new_1 create new_1"},
		{"a slot with xmin is kept if it retains WAL that a new one would not", standby, []pgstate.Slot{physical("backup", xmin)}, func(v *View) { v.Local.Redo = 80 }, "advance backup to 0/46"},
		{"a slot with xmin is kept if its consumer is further behind", standby, []pgstate.Slot{physical("backup", xmin, at(75))}, nil, ""},
		{"a local consumer may hold back vacuum", leader, []pgstate.Slot{physical("backup", xmin)}, nil, ""},
	} {
		v := slotView(c.leads)
		if c.with != nil {
			c.with(&v)
		}
		v.Local.Slots = c.slots
		if len(c.slots) > 0 {
			for name := range strings.FieldsSeq(all) {
				if !v.hasSlot(name) {
					v.Local.Slots = append(v.Local.Slots, physical(name, active))
				}
			}
		}
		slices.SortFunc(v.Local.Slots, func(a, b pgstate.Slot) int { return strings.Compare(a.Name, b.Name) })
		if got := v.SlotChanges().String(); got != c.want {
			t.Errorf("%s:\n got %s\nwant %s", c.name, got, c.want)
		}
		if why := slotsViolation(&v, SetSlots{v.SlotChanges()}); why != "" {
			t.Errorf("%s: %s", c.name, why)
		}
	}
}

// The slot of a member that leaves and returns is never treated as unmanaged, regardless of its name.
func TestSlotUser_TracksDepartedMembers(t *testing.T) {
	// as recorded by the previous agent process
	s := Store{Departed: []DepartedMember{{Member{Name: "pg_1"}, 1}, {Member{Name: "pg_2"}, 1}}}
	snapshot := func(now Instant, names ...string) {
		c := Cluster{}
		for _, name := range names {
			c.Members = append(c.Members, Member{Name: name})
		}
		s.ApplySnapshot(&c, nil, now)
	}
	user := func(slot, want string, departedAt Instant) {
		t.Helper()
		m, since := s.SlotUser(slot)
		if m == nil && want != "" || m != nil && m.Name != want || since != departedAt {
			t.Errorf("slot %s belongs to %v, departed at %d; want %q and %d", slot, m, since, want, departedAt)
		}
	}
	snapshot(5, "pg-1", "pg-3")
	user("pg_1", "pg-1", 0)
	user("pg_2", "pg_2", 1)
	snapshot(6, "pg-1")
	snapshot(7, "pg-1")
	user("pg_3", "pg-3", 6)
	snapshot(8, "pg-1", "pg-3")
	user("pg_3", "pg-3", 0)
	user("stranger", "", 0)
}

// A new member may be the next leader, so it also retains WAL for members that left before it joined.
func TestSlotUser_LearnsRetainedSlots(t *testing.T) {
	var s Store
	snapshot := func(now Instant, retained ...string) {
		s.ApplySnapshot(&Cluster{Members: []Member{{Name: "pg-1"}, {Name: "new"}}, Status: Status{RetainSlots: retained}}, nil, now)
	}
	since := func(want Instant) {
		t.Helper()
		if m, departedAt := s.SlotUser("pg_2"); (m != nil) != (want != 0) || departedAt != want {
			t.Errorf("pg_2 belongs to %v, departed at %d; want %d", m, departedAt, want)
		}
	}
	snapshot(5, "pg_1", "pg_2")
	since(5)
	if len(s.Departed) != 1 {
		t.Errorf("departed members: %v", s.Departed)
	}
	snapshot(6, "pg_1", "pg_2")
	since(5)
	s.Departed = nil // its retention has ended, but the leader still publishes it
	snapshot(7, "pg_1", "pg_2")
	since(0)
	snapshot(8, "pg_1")
	snapshot(9, "pg_1", "pg_2") // published by another leader, which retains it from now on
	since(9)
}

func TestSlotPattern_Matches(t *testing.T) {
	for _, c := range []struct {
		p    SlotPattern
		s    pgstate.Slot
		fits bool
	}{
		{SlotPattern{}, physical("x"), true},
		{SlotPattern{Name: "x"}, logical("x"), true},
		{SlotPattern{Name: "x", Type: "physical"}, logical("x"), false},
		{SlotPattern{Type: "logical", Database: "app", Plugin: "pgoutput"}, logical("x"), true},
		{SlotPattern{Type: "logical", Plugin: "wal2json"}, logical("x"), false},
		{SlotPattern{Database: "app"}, physical("x"), false},
	} {
		if c.p.Matches(&c.s) != c.fits {
			t.Errorf("%+v and %+v: want %t", c.p, c.s, c.fits)
		}
	}
}

func TestSlotName(t *testing.T) {
	for in, want := range map[string]string{
		"Node-1.example":        "node_1_example",
		"a b":                   "au0032b",
		"ä":                     "u0228",
		"x_9":                   "x_9",
		"日":                     "u26085",
		strings.Repeat("n", 80): strings.Repeat("n", 63),
	} {
		if got := pgstate.SlotName(in); got != want || pgstate.SlotName(got) != got {
			t.Errorf("SlotName(%q) = %q, want %q", in, got, want)
		}
	}
}

func TestSlotsViolation_ConfiguredLogicalSlot(t *testing.T) {
	for _, c := range []struct {
		leads   bool
		status  string
		refused bool
	}{{false, "lost", false}, {false, "reserved", true}, {true, "lost", true}} {
		v := slotView(c.leads)
		v.Local.Slots = []pgstate.Slot{logical("cdc", func(s *pgstate.Slot) { s.WALStatus = c.status })}
		v.Local.SlotsCreated = []string{"cdc"}
		if why := slotsViolation(&v, SetSlots{pgstate.SlotChanges{Drop: []string{"cdc"}}}); (why != "") != c.refused {
			t.Errorf("%+v: got %q", c, why)
		}
	}
}

func TestSwitchoverRefusal_CandidateLacksLogicalSlot(t *testing.T) {
	for _, c := range []struct {
		lacking, leader string
		refused         bool
	}{{"b", "a", true}, {"c", "a", false}, {"b c", "a", false}, {"b", "", false}} {
		v := healthyLeader()
		v.Store.Cluster.Failover = FailoverRequest{Leader: c.leader, Candidate: "b", ModRevision: 99}
		v.Local.Walsenders = []Walsender{
			{Name: "b", State: "streaming", LSN: v.Local.LSN}, {Name: "c", State: "streaming", LSN: v.Local.LSN},
		}
		for name := range strings.FieldsSeq(c.lacking) {
			degrade(&v, name, DegradedSlotNotReady)
		}
		if why := switchoverRefusal(&v); strings.Contains(why, "logical replication slot") != c.refused {
			t.Errorf("%+v: got %q", c, why)
		}
	}
}

func TestSlotsToAdopt(t *testing.T) {
	for _, c := range []struct {
		name  string
		slot  pgstate.Slot
		found bool
	}{
		{"a physical slot", physical("backup"), true},
		{"an active logical slot", logical("cdc", func(s *pgstate.Slot) { s.Active = true }), true},
		{"a slot that is not configured", physical("other"), false},
		{"a member's slot", physical("b"), false},
		{"a slot of the wrong kind", physical("cdc"), false},
		{"a temporary slot", physical("backup", func(s *pgstate.Slot) { s.Temporary = true }), false},
		{"a failover slot", logical("cdc", func(s *pgstate.Slot) { s.Failover = true }), true},
		{"a synchronized slot", logical("cdc", func(s *pgstate.Slot) { s.Failover, s.Synced = true, true }), false},
	} {
		v := slotView(true)
		v.Local.Slots, v.Local.SlotsCreated = []pgstate.Slot{c.slot}, nil
		if got := v.SlotsToAdopt(); (len(got) == 1) != c.found {
			t.Errorf("%s: got %q", c.name, got)
		}
	}
}
