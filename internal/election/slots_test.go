package election

import (
	"slices"
	"strings"
	"testing"
	"time"
)

var cdc = WantedSlot{Name: "cdc", Database: "app", Plugin: "pgoutput", Permanent: true}

func physical(name string, change ...func(*Slot)) Slot {
	s := Slot{Name: name, Physical: true, RestartLSN: 50}
	for _, c := range change {
		c(&s)
	}
	return s
}

func logical(name string, change ...func(*Slot)) Slot {
	s := Slot{Name: name, RestartLSN: 40, ConfirmedLSN: 60, Database: "app", Plugin: "pgoutput", Xmin: true}
	for _, c := range change {
		c(&s)
	}
	return s
}

func makeSlots(names ...string) SetSlots {
	var c SlotChanges
	for _, name := range names {
		c.Make = append(c.Make, WantedSlot{Name: name})
	}
	return SetSlots{c}
}

// slotWorld is a, which leads or follows b, with a member of each kind, a permanent slot of each kind, and one that was permanent.
func slotWorld(leads bool) View {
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
		tagged("archiver", func(t *Tags) { t.NoStream = true }), tagged("fed", func(t *Tags) { t.ReplicateFrom = "a" }), tagged("cascaded", func(t *Tags) { t.ReplicateFrom = "b" }),
	}
	v.Store.Gone = []Gone{{testMember("gone", "replica"), testNow - time.Hour}, {testMember("left", "replica"), testNow - time.Second}}
	v.Store.Cluster.Status.Slots = []SlotPosition{{"backup", 70}, {"cdc", 60}}
	v.Policy.Slots = SlotPolicy{KeepFor: time.Minute, Permanent: []WantedSlot{{Name: "a"}, {Name: "backup"}, cdc}}
	v.Local.Slots, v.Local.SlotsMade, v.Local.Redo = nil, []string{"backup", "once"}, 60
	return v
}

// What decides which slots there are, and above all which are dropped: log that somebody needs goes with them.
func TestWhatIsDoneAboutSlots(t *testing.T) {
	active, lost := func(s *Slot) { s.Active = true }, func(s *Slot) { s.WALStatus = "lost" }
	xmin, unreserved := func(s *Slot) { s.Xmin = true }, func(s *Slot) { s.RestartLSN = 0 }
	at := func(lsn LSN) func(*Slot) { return func(s *Slot) { s.RestartLSN, s.ConfirmedLSN = lsn, lsn } }
	failover := func(s *Slot) { s.Failover = true }
	copied := func(v *View) {
		v.Policy.Slots.Synced, v.Store.Cluster.LeaderEpoch.ModRevision = true, statusRev-1
		v.Store.Cluster.Status.Slots = []SlotPosition{{"backup", 70}, {"cdc", 60}, {"subscriber", 60}}
	}
	const leader, standby = true, false
	const all = "b backup cascaded fed left new_1"
	for _, c := range []struct {
		name  string
		leads bool
		slots []Slot // beside those that are as they should be
		with  func(*View)
		want  string // what is done; missing ones are made
	}{
		{"a leader has none yet", leader, []Slot{}, nil, "make " + all},
		{"so has a standby", standby, []Slot{}, nil, "make " + all},
		{"a standby that may not lead", standby, []Slot{}, func(v *View) { v.Self.Tags.NoFailover = true }, "make fed"},
		{"a leader that keeps no log for those that are away", leader, []Slot{}, func(v *View) { v.Policy.Slots.KeepFor = 0 }, "make b backup fed new_1"},
		{"a standby that keeps none", standby, []Slot{}, func(v *View) { v.Policy.Slots.KeepFor = 0 }, "make backup fed"},
		{"a standby that does not know how far the reader is", standby, []Slot{}, func(v *View) { v.Store.Cluster.Status = Status{} }, "make b cascaded fed left new_1"},
		{"who streams from another member is followed", leader, []Slot{physical("cascaded")}, nil, "move cascaded to 0/64"},
		{"the leader knows better than a member's key", standby, []Slot{physical("new_1")}, func(v *View) {
			setMember(v, "new-1", func(m *Member) { m.XlogLocation = 70 })
			v.Store.Cluster.Status.Slots = append(v.Store.Cluster.Status.Slots, SlotPosition{"new_1", 90})
		}, "move new_1 to 0/5A"},
		{"whoever reads elsewhere is", standby, []Slot{physical("left"), physical("new_1"), physical("backup"), logical("cdc", at(20))}, nil, "move backup to 0/46 cdc to 0/3C left to 0/64 new_1 to 0/64"},
		{"the leader needs the log from the last checkpoint if it is rewound", standby, []Slot{physical("b")}, nil, "move b to 0/3C"},
		{"what has had its time goes", leader, []Slot{physical("archiver"), physical("gone"), physical("once")}, nil, "drop archiver gone once"},
		{"on a standby, too", standby, []Slot{physical("archiver"), physical("gone"), physical("once")}, nil, "drop archiver gone once"},
		{"what is in use stays", leader, []Slot{physical("gone", active), physical("once", active)}, nil, ""},
		{"temporary, or failed over by PostgreSQL", leader, []Slot{physical("gone", func(s *Slot) { s.Temporary = true }), logical("once", failover)}, nil, ""},
		{"PostgreSQL copies the new leader's", standby, []Slot{logical("once", failover), logical("subscriber", failover)}, copied, "drop subscriber"},
		{"it does not", standby, []Slot{logical("subscriber", failover)}, func(v *View) { copied(v); v.Policy.Slots.Synced = false }, ""},
		{"it has", standby, []Slot{logical("subscriber", failover, func(s *Slot) { s.Synced = true })}, copied, ""},
		{"it was this server that had it, when it handed over", standby, []Slot{logical("subscriber", failover)}, func(v *View) { copied(v); v.Store.Cluster.LeaderEpoch.ModRevision = statusRev }, ""},
		{"this is the leader", leader, []Slot{logical("subscriber", failover)}, copied, ""},
		{"in pause nothing is dropped", leader, []Slot{physical("gone"), physical("b", lost)}, func(v *View) { v.Policy.Pause = true }, ""},
		{"ignored", leader, []Slot{physical("gone"), physical("once")}, func(v *View) { v.Policy.Slots.Ignore = []SlotPattern{{Name: "once", Type: "physical"}} }, "drop gone"},
		{"ignored, with the name of a member", leader, []Slot{logical("b")}, func(v *View) { v.Policy.Slots.Ignore = []SlotPattern{{Name: "b", Type: "logical"}} }, ""},
		{"strangers stay", standby, []Slot{physical("stranger"), logical("subscriber")}, nil, ""},
		{"broken ones are made anew", leader, []Slot{physical("b", lost), physical("backup", unreserved), logical("new_1")}, nil, "drop b backup new_1 make b backup new_1"},
		{"broken, and there before the configuration asked for it", leader, []Slot{physical("backup", lost)}, func(v *View) { v.Local.SlotsMade = nil }, "drop backup make backup"},
		{"the same where nobody knows how far the reader is", standby, []Slot{physical("backup", lost)}, func(v *View) { v.Local.SlotsMade, v.Store.Cluster.Status = nil, Status{} }, ""},
		{"reserves nothing yet, but in use", leader, []Slot{physical("b", unreserved, active)}, nil, ""},
		{"a logical one never: its reader would not notice", leader, []Slot{logical("cdc", lost)}, nil, ""},
		{"of another kind, made here", leader, []Slot{logical("backup")}, nil, "drop backup make backup"},
		{"of another kind, a stranger's", leader, []Slot{physical("cdc")}, nil, ""},
		{"a slot of the former leader would hold back vacuum", standby, []Slot{physical("new_1", xmin)}, nil, "drop new_1 make new_1"},
		{"but keeps log that a new one would not", standby, []Slot{physical("backup", xmin)}, func(v *View) { v.Local.Redo = 80 }, "move backup to 0/46"},
		{"read from a standby by one that is further behind", standby, []Slot{physical("backup", xmin, at(75))}, nil, ""},
		{"a reader here may", leader, []Slot{physical("backup", xmin)}, nil, ""},
	} {
		v := slotWorld(c.leads)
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
		slices.SortFunc(v.Local.Slots, func(a, b Slot) int { return strings.Compare(a.Name, b.Name) })
		if got := v.SlotChanges().String(); got != c.want {
			t.Errorf("%s:\n got %s\nwant %s", c.name, got, c.want)
		}
		if why := slotsViolation(&v, SetSlots{v.SlotChanges()}); why != "" {
			t.Errorf("%s: %s", c.name, why)
		}
	}
}

// A member that comes and goes is not taken for a stranger, whatever its name.
func TestWhoIsGoneIsRemembered(t *testing.T) {
	s := Store{Gone: []Gone{{Member{Name: "pg_1"}, 1}, {Member{Name: "pg_2"}, 1}}} // as the life before knew them
	look := func(now Instant, names ...string) {
		c := Cluster{}
		for _, name := range names {
			c.Members = append(c.Members, Member{Name: name})
		}
		s.Take(&c, nil, now)
	}
	user := func(slot, want string, gone Instant) {
		t.Helper()
		m, since := s.SlotUser(slot)
		if m == nil && want != "" || m != nil && m.Name != want || since != gone {
			t.Errorf("slot %s is of %v, gone at %d; want %q and %d", slot, m, since, want, gone)
		}
	}
	look(5, "pg-1", "pg-3")
	user("pg_1", "pg-1", 0)
	user("pg_2", "pg_2", 1)
	look(6, "pg-1")
	look(7, "pg-1")
	user("pg_3", "pg-3", 6)
	look(8, "pg-1", "pg-3")
	user("pg_3", "pg-3", 0)
	user("stranger", "", 0)
}

// A member that is new has log for those that left before it came, as the others have: it may be the next leader.
func TestANewMemberLearnsWhoseSlotsAreKept(t *testing.T) {
	var s Store
	look := func(now Instant, retained ...string) {
		s.Take(&Cluster{Members: []Member{{Name: "pg-1"}, {Name: "new"}}, Status: Status{RetainSlots: retained}}, nil, now)
	}
	since := func(want Instant) {
		t.Helper()
		if m, gone := s.SlotUser("pg_2"); (m != nil) != (want != 0) || gone != want {
			t.Errorf("pg_2 is of %v, gone at %d; want %d", m, gone, want)
		}
	}
	look(5, "pg_1", "pg_2")
	since(5)
	if len(s.Gone) != 1 {
		t.Errorf("gone are %v", s.Gone)
	}
	look(6, "pg_1", "pg_2")
	since(5)
	s.Gone = nil // its time is over, and the leader has not said so yet
	look(7, "pg_1", "pg_2")
	since(0)
	look(8, "pg_1")
	look(9, "pg_1", "pg_2") // of another leader, which keeps it from now on
	since(9)
}

func TestSlotPatterns(t *testing.T) {
	for _, c := range []struct {
		p    SlotPattern
		s    Slot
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

func TestSlotNameFollowsTheMemberName(t *testing.T) {
	for in, want := range map[string]string{
		"Node-1.example":        "node_1_example",
		"a b":                   "au0032b",
		"ä":                     "u0228",
		"x_9":                   "x_9",
		"日":                     "u26085",
		strings.Repeat("n", 80): strings.Repeat("n", 63),
	} {
		if got := SlotName(in); got != want || SlotName(got) != got {
			t.Errorf("SlotName(%q) = %q, want %q", in, got, want)
		}
	}
}

func TestSlotsOfAPatroniCountAsMadeForTheConfiguration(t *testing.T) {
	for _, c := range []struct {
		name  string
		slot  Slot
		found bool
	}{
		{"a physical one", physical("backup"), true},
		{"a logical one that is read by", logical("cdc", func(s *Slot) { s.Active = true }), true},
		{"one that is not asked for", physical("other"), false},
		{"a member's", physical("b"), false},
		{"one of another kind", physical("cdc"), false},
		{"a temporary one", physical("backup", func(s *Slot) { s.Temporary = true }), false},
		{"one that PostgreSQL fails over", logical("cdc", func(s *Slot) { s.Failover = true }), false},
	} {
		v := slotWorld(true)
		v.Local.Slots, v.Local.SlotsMade = []Slot{c.slot}, nil
		if got := v.SlotsFound(); (len(got) == 1) != c.found {
			t.Errorf("%s: got %q", c.name, got)
		}
	}
}
