package server

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// Rows D-64 and D-65: Patroni standbys and permanent slots release WAL only up to the positions that the leader
// publishes.
func TestSlotPositions(t *testing.T) {
	f := newFacts()
	f.Self.Name = "a"
	f.Dynamic.Slots = []config.Slot{{Name: "archive"}, {Name: "cdc", Database: "app", Plugin: "pgoutput"}, {Name: "c"}}
	slots := []postgres.Slot{
		{Name: "archive", Physical: true, RestartLSN: 5},
		{Name: "b_1", Physical: true, RestartLSN: 20},
		{Name: "c", Physical: true, RestartLSN: 30},
		{Name: "cdc", RestartLSN: 1, ConfirmedLSN: 7},
		{Name: "copied", Failover: true, RestartLSN: 1, ConfirmedLSN: 8},
		{Name: "of_an_operator", Physical: true, RestartLSN: 10},
		{Name: "subscriber", RestartLSN: 10, ConfirmedLSN: 10},
	}
	f.Policy.Slots = slotPolicy(f.Dynamic, nil)
	f.Known.Cluster.Members = []election.Member{{Name: "a"}, {Name: "c"}}
	f.Known.Departed = []election.DepartedMember{{Member: election.Member{Name: "b-1"}}}
	positions, names := f.SlotPositions(slots, 40)
	want := []election.SlotPosition{{Name: "a", LSN: 40}, {Name: "archive", LSN: 5}, {Name: "b_1", LSN: 20}, {Name: "c", LSN: 30}, {Name: "cdc", LSN: 7}, {Name: "copied", LSN: 8}}
	if !slices.Equal(positions, want) || !slices.Equal(names, []string{"a", "b_1"}) {
		t.Errorf("got %v, of members %q; want %v", positions, names, want)
	}
}

// A restarted agent recognizes the slots of departed members until they expire.
func TestSlotUsers_SurviveRestart(t *testing.T) {
	f := newFacts()
	f.Self.Name, f.Responding = "a", true
	f.Known.Cluster.Members = []election.Member{{Name: "a"}, {Name: "b-1"}, {Name: "fed", Tags: election.Tags{ReplicateFrom: "a"}}}
	now := f.Policy.Slots.KeepFor + 5
	f.Known.Departed = []election.DepartedMember{{Member: election.Member{Name: "left"}, Since: 6}, {Member: election.Member{Name: "gone"}, Since: 5}, {Member: election.Member{Name: "still-here"}, Since: 5}}
	f.Local.Slots = []postgres.Slot{{Name: "still_here"}}
	dir := t.TempDir()
	b, err := json.Marshal(f.slotUsers(now))
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, slotUsersFile), b, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	next := newFacts()
	if err := next.loadSlotUsers(dir, "a"); err != nil {
		t.Fatal(err)
	}
	for slot, want := range map[string]bool{"a": true, "b_1": true, "fed": true, "left": true, "still_here": true, "gone": false} {
		if m, _ := next.Known.SlotUser(slot); (m != nil) != want || slot == "fed" && m.Tags.ReplicateFrom != "a" || slot == "a" && !m.Tags.NoStream {
			t.Errorf("%s: %+v", slot, m)
		}
	}
}

func TestReportUpdate_FailureIsProblem(t *testing.T) {
	k := &serverSlots{Tracker: agenttest.Tracker()}
	for _, c := range []struct {
		err  error
		want int
	}{
		{postgres.ErrNotRunning, 0},
		{errors.New("slot gone: drop: replication slot is active"), 1},
		{postgres.ErrNotRunning, 1}, // does not clear the problem
		{nil, 0},
	} {
		k.reportUpdate(c.err)
		if reported := problem.Strings(k.Problems()); len(reported) != c.want {
			t.Errorf("after %v: %q", c.err, reported)
		}
	}
}

func TestSharedSlots(t *testing.T) {
	v := election.View{Self: election.Self{Name: "pg-1"}}
	for _, name := range []string{"pg-1", "pg-2", "pg_1"} {
		v.Store.Cluster.Members = append(v.Store.Cluster.Members, election.Member{Name: name})
	}
	if got := problem.Strings(sharedSlots(&v)); len(got) != 0 {
		t.Errorf("reported on a standby: %q", got)
	}
	v.LeaderLease.Revision = 7
	if got := problem.Strings(sharedSlots(&v)); len(got) != 1 || !strings.Contains(got[0], "pg-1 and pg_1 share the replication slot pg_1") {
		t.Errorf("got %q", got)
	}
}

// An unmanaged slot is missing on the next primary, and can fill the old one's volume.
func TestSlotProblems_UnmanagedSlots(t *testing.T) {
	f := newFacts()
	f.Known.Cluster.Members = []election.Member{{Name: "a"}, {Name: "b"}}
	f.SlotMemory.Missed.Names = []string{"barman", "debezium"}
	f.Local.LSN = 3 * inactiveSlotLimit
	slots := func(s ...postgres.Slot) []postgres.Slot { return s }
	for _, c := range []struct {
		name  string
		slots []postgres.Slot
		leads bool
		now   election.Instant
		want  []string
	}{
		{"missing", nil, true, 1, []string{"missing here: barman, debezium;"}},
		{"one was recreated", slots(postgres.Slot{Name: "debezium", RestartLSN: f.Local.LSN}), true, 1, []string{"missing here: barman;"}},
		{"after a day", nil, true, member.MissedFor, nil},
		{"a standby needs none", nil, false, 1, nil},
		{"outrun", slots(postgres.Slot{Name: "barman", WALStatus: "lost"}), false, 1, []string{"slot barman (wal_removed)"}},
		{"conflict", slots(postgres.Slot{Name: "x", WALStatus: "lost", Invalidation: "rows_removed"}), false, 1, []string{"slot x (rows_removed)"}},
	} {
		f.Local.Slots = c.slots
		got := problem.Strings(f.slotProblems(c.leads, nil, c.now))
		if len(got) != len(c.want) || len(got) > 0 && !strings.Contains(got[0], c.want[0]) {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
	f.Local.Slots = slots(postgres.Slot{Name: "b"}, postgres.Slot{Name: "sub"}, postgres.Slot{Name: "pg_basebackup_1", Temporary: true})
	f.Local.SlotsKnown = true
	var status election.Status
	if f.PublishSlots(&status, 1); !slices.Equal(status.UnmanagedSlots, []string{"barman", "debezium", "sub"}) {
		t.Errorf("published %q", status.UnmanagedSlots)
	}
}

func TestStandbySlots_OmitsOwnSlot(t *testing.T) {
	for list, want := range map[string]string{"a,b": "b", `b, "pg_1" ,c`: "b,c", "pg_1": "", "pg_10": "pg_10"} {
		self := "pg-1"
		if list == "a,b" {
			self = "a"
		}
		if got := standbySlots(list, self); got != want {
			t.Errorf("%s on %s: %q, want %q", list, self, got, want)
		}
	}
}

// The primary vacuums rows that a logical slot needs unless every standby in the chain sends feedback.
func TestGivesFeedback(t *testing.T) {
	f := newFacts()
	f.Dynamic.Slots = []config.Slot{{Name: "cdc", Database: "app", Plugin: "pgoutput"}}
	f.Policy.Slots = slotPolicy(f.Dynamic, map[string]string{"wal_level": "logical"})
	f.Self.Name = "a"
	gives := func(when string, want bool) {
		t.Helper()
		if got := f.GivesFeedback(); got != want {
			t.Errorf("%s: %t", when, got)
		}
	}
	gives("eligible", true)
	f.Self.Tags.NoFailover = true
	gives("nofailover", false)
	f.Known.Cluster.Members = []election.Member{{Name: "b", Tags: election.Tags{ReplicateFrom: "a"}}}
	gives("an eligible member streams from it", true)
	f.Known.Cluster.Members[0].Tags.NoFailover = true
	gives("a nofailover member streams from it", false)
	f.Known.Cluster.Members[0].Tags.NoFailover, f.Self.Tags.NoStream = false, true
	f.Known.Cluster.Members = append(f.Known.Cluster.Members, election.Member{Name: "a", Tags: f.Self.Tags})
	gives("nostream", false)
	f.Self.Tags, f.Known.Cluster.Members[1].Tags = election.Tags{ReplicateFrom: "b"}, election.Tags{ReplicateFrom: "b"}
	gives("two that follow each other", true)
}

func TestSlotProblems_RecentlyCopiedSlots(t *testing.T) {
	for after, reported := range map[election.Instant]bool{slotFresh - 1: true, slotFresh: false} {
		f := newFacts()
		f.slots.fresh = member.SlotNames{Names: []string{"cdc"}, At: 1}
		f.expireFresh(&election.View{Now: 1 + after})
		if got := problem.Strings(f.slotProblems(false, nil, 1+after)); len(got) != 0 {
			t.Errorf("reported on a standby: %q", got)
		}
		v := election.View{Now: 1 + 2*slotFresh, LeaderLease: election.LeaderLease{Revision: 7}}
		f.expireFresh(&v)
		if got := problem.Strings(f.slotProblems(true, nil, v.Now)); (len(got) == 1 && strings.Contains(got[0], "cdc")) != reported || !reported && len(got) != 0 {
			t.Errorf("copied %s before the promotion: %q", after, got)
		}
	}
}

func TestLogicalSlots_Version19NeedsNoLogicalWALLevel(t *testing.T) {
	f, d := newFacts(), config.DefaultDynamic()
	d.Slots = []config.Slot{{Name: "cdc", Database: "app", Plugin: "pgoutput"}}
	f.SetConfig(&config.Config{Name: "a"}, d)
	for _, version := range []int{180006, 190000, 180006} {
		f.setLastResponse(postgres.Observation{Version: version})
		if got := f.LogicalSlots(election.Tags{}); (len(got) == 1) != (version == 190000) {
			t.Errorf("version %d: got %v", version, got)
		}
	}
}

// A standby restarts once for a logical slot, and not again if the copy failed.
func TestObserveSlots_RestartsOnceForLogicalSlot(t *testing.T) {
	f := newFacts()
	f.Dynamic.Slots = []config.Slot{{Name: "cdc", Database: "app", Plugin: "pgoutput"}}
	f.Policy.Slots = slotPolicy(f.Dynamic, map[string]string{"wal_level": "logical"})
	cdc := []postgres.Slot{{Name: "cdc"}}
	lacks := func(when string, slots []postgres.Slot, now, want election.Instant) {
		t.Helper()
		seen := member.Observation{Response: &postgres.Observation{Role: pgstate.RoleStandby, Slots: slots}}
		f.ObserveSlots(&seen, now)
		if f.Local.SlotsMissingSince = seen.SlotsMissingSince; f.Local.SlotsMissingSince != want {
			t.Errorf("%s: since %d, want %d", when, f.Local.SlotsMissingSince, want)
		}
	}
	c := &f.Known.Cluster
	c.Leader.Name, c.Members = "z", []election.Member{{Name: "z", State: election.StateRunning, Role: "primary"}}
	lacks("the leader has none yet", nil, 1, 0)
	c.Status.Slots, c.Members[0].Role = []election.SlotPosition{{Name: "cdc", LSN: 5}}, "replica"
	lacks("the leader is not promoted yet", nil, 1, 0)
	f.TrySlots()
	c.Members[0].Role = "primary"
	lacks("the last start preceded the promotion", nil, 2, 2)
	lacks("still", nil, 3, 2)
	f.TrySlots()
	lacks("the copy at startup failed", nil, 4, 0)
	lacks("the next copy succeeded", cdc, 5, 0)
	lacks("it is gone again", nil, 6, 6)
	f.Policy.Slots = slotPolicy(f.Dynamic, map[string]string{"wal_level": "replica"})
	lacks("no server would start with it", nil, 7, 0)
}

// slotServer is a server with its state directory.
type slotServer struct {
	slotManager
	agenttest.Calls
	unwritten error
}

func (s *slotServer) SaveState(_ string, content []byte) error {
	s.Record("note %s", content)
	return s.unwritten
}

func (s *slotServer) SetSlots(context.Context, pgstate.SlotChanges) (postgres.SlotChanges, error) {
	s.Record("make")
	return postgres.SlotChanges{}, nil
}

// Otherwise the next agent would treat it as unmanaged and retain WAL for it forever.
func TestSetSlots_SavesPermanentSlotBeforeCreating(t *testing.T) {
	pg := new(slotServer)
	k := &serverSlots{Tracker: agenttest.Tracker(), pg: pg, facts: &Facts{Facts: new(member.Facts)}}
	changes := pgstate.SlotChanges{Create: []pgstate.WantedSlot{{Name: "b"}, {Name: "cdc", Permanent: true}}}
	for _, step := range []struct {
		unwritten error
		did       string
	}{{errBroken, `note ["cdc"]`}, {nil, `note ["cdc"], make`}, {nil, "make"}} {
		pg.unwritten = step.unwritten
		err := k.SetSlots(t.Context(), changes)
		if did := pg.Take(); !errors.Is(err, step.unwritten) || did != step.did || k.Has("slots") != (err != nil) {
			t.Errorf("error %v, calls %q, want %q; problems %q", err, did, step.did, agenttest.Problems(k.Tracker))
		}
	}
}

func TestUnsaved_AdoptsPatronisPermanentSlot(t *testing.T) {
	pg, f := new(slotServer), &Facts{Facts: new(member.Facts), Clock: func() election.Instant { return 1 }}
	k := &serverSlots{Tracker: agenttest.Tracker(), pg: pg, facts: f}
	f.Responding = true
	v := &election.View{Local: election.Local{Slots: []pgstate.Slot{{Name: "barman", Physical: true}, {Name: "other", Physical: true}}}}
	v.Policy.Slots.Permanent = []pgstate.WantedSlot{{Name: "barman", Permanent: true}}
	if k.unsaved(v) != nil {
		t.Error("saved before /config was read")
	}
	f.RawConfig = []byte("{}")
	f.Policy, f.Local = v.Policy, v.Local
	save := k.unsaved(v)
	if save == nil {
		t.Fatal("nothing to save")
	}
	if err := save(t.Context()); err != nil || !slices.Equal(f.slots.created, []string{"barman"}) || k.unsaved(v) != nil {
		t.Errorf("saved %q, %v", f.slots.created, err)
	}
}

func TestRetentionProblems_NameAmountAndConsumer(t *testing.T) {
	const mb, end = 1 << 20, 10 << 30
	for _, c := range []struct {
		name, slot     string
		retained, free pgstate.LSN
		leads, active  bool
		want           string
		severity       problem.Severity
	}{
		{"little for the volume", "b_1", 200 * mb, 801 * mb, true, false, "", ""},
		{"much for the volume", "b_1", 200 * mb, 799 * mb, true, false, "more than 128 MB of WAL for member b-1", problem.Warning},
		{"on a standby", "b_1", 200 * mb, 799 * mb, false, false, "for member b-1", problem.Warning},
		{"connected but stalled", "b_1", 200 * mb, 300 * mb, true, true, "for member b-1", problem.Warning},
		{"large volume", "b_1", 3 << 30, 1 << 40, true, false, "more than 2 GB of WAL for member b-1", problem.Warning},
		{"large volume of a standby", "b_1", 3 << 30, 1 << 40, false, false, "", ""},
		{"left on a former primary", "barman", 3 << 30, 1 << 40, false, false, "pg_drop_replication_slot('barman')", problem.Warning},
		{"in use", "barman", 3 << 30, 1 << 40, true, true, "", ""},
		{"about to fill the volume", "barman", 200 * mb, 199 * mb, true, false, "slot barman", problem.Critical},
	} {
		var v election.View
		v.Store.Cluster.Members = []election.Member{{Name: "b-1"}}
		if c.leads {
			v.LeaderLease.Revision = 7
		}
		v.Local = election.Local{
			LSN: end, Redo: end, WALSpace: pgstate.WALSpace{FullAt: end + c.free, Segment: 16 * mb},
			Slots: []pgstate.Slot{{Name: c.slot, Physical: true, Active: c.active, RestartLSN: end - c.retained}},
		}
		got := retentionProblems(&v)
		if (len(got) == 0) != (c.want == "") || len(got) > 0 && (!strings.Contains(got[0].String(), c.want) ||
			got[0].Severity != c.severity || got[0].Fields["retained_bytes"] != float64(c.retained)) {
			t.Errorf("%s: got %+v, want %q", c.name, got, c.want)
		}
	}
}
