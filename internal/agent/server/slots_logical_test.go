package server

import (
	"cmp"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// consumerView returns the view of the leader a, with the voters b and c and the failover slot cdc.
func consumerView() *election.View {
	v := &election.View{Self: election.Self{Name: "a"}, LeaderLease: election.LeaderLease{Revision: 7}}
	v.Policy.UseSlots, v.Policy.Sync.Mode, v.Local.SlotsKnown = true, election.SyncQuorum, true
	v.Store.LastLeader = "a"
	v.Store.Cluster.Members = []election.Member{{Name: "a"}, {Name: "b"}, {Name: "c"}, {Name: "d"}}
	v.Store.Cluster.Sync = election.SyncState{Leader: "a", Standbys: []string{"b", "c"}}
	v.Local.Slots = []pgstate.Slot{{Name: "cdc", Failover: true}}
	for _, name := range []string{"b", "d", "site"} {
		v.Local.Slots = append(v.Local.Slots, pgstate.Slot{Name: name, Physical: true})
	}
	return v
}

func TestWantedStandbySlots(t *testing.T) {
	for _, c := range []struct {
		name, user, want string
		with             func(*election.View)
	}{
		{"the voters", "", "b,c", func(*election.View) {}},
		{"no failover slot", "", "unmanaged", func(v *election.View) { v.Local.Slots = nil }},
		{"no member slots", "b", "unmanaged", func(v *election.View) { v.Policy.UseSlots = false }},
		{"the user's slots", `a, d, removed, "site"`, "b,c,site", func(*election.View) {}},
		{"before a start", "d,site,in valid", "b,c,site", func(v *election.View) { v.Local = election.Local{} }},
		{"a changing set", "", "b,c,d", func(v *election.View) {
			v.Store.Cluster.Sync.Standbys = nil
			v.Store.Cluster.Sync.QuorumConfig = &election.QuorumConfig{Sets: []election.VoterSet{
				{Voters: []pgstate.Voter{{Name: "b"}, {Name: "c"}}}, {Voters: []pgstate.Voter{{Name: "d"}}},
			}}
		}},
		{"an unpublished set", "", "d", func(v *election.View) {
			v.Store.Cluster.Sync.Standbys = nil
			v.Local.Sync.Setting.Names = []string{"d", election.StrictPlaceholder}
		}},
		{"a standby lists the leader and existing slots", "", "d", func(v *election.View) {
			v.LeaderLease = election.LeaderLease{}
			v.Store.Cluster.Sync = election.SyncState{Leader: "d", Standbys: []string{"a", "c"}}
		}},
		{"asynchronous", "", "b", func(v *election.View) {
			v.Policy.Sync.Mode, v.Store.Cluster.Sync = election.SyncOff, election.SyncState{}
			m := v.Store.Cluster.Members
			m[1].ReplicationState, m[3].ReplicationState, m[3].Tags.NoFailover = "streaming", "streaming", true
		}},
	} {
		v, got := consumerView(), "unmanaged"
		c.with(v)
		if list := wantedStandbySlots(v, c.user); list != nil {
			got = *list
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestConsumerProblems(t *testing.T) {
	rejoined := func(v *election.View) { v.Local.Streamed = []election.Streamed{{Name: "b"}} }
	const (
		unknown = "may have discarded WAL of b"
		none    = `{"member": "b", "timeline": 1}`
		two     = `{"member": "b", "timeline": 1, "bytes": 90, "transactions": 2}`
		change  = `[{"from": "b", "to": "a", "from_timeline": 1, "timeline": 2, "slots": ["cdc"]`
	)
	absent := func(*election.View) {}
	for _, c := range []struct {
		name, lost, changes string
		with                func(*election.View)
		want                string
	}{
		{"the former primary is absent", "", "", absent, unknown},
		{"it was rebuilt", "", change + "}]", rejoined, unknown},
		{"it recorded no loss", none, change + "}]", absent, ""},
		{"it recorded no loss before the change was stored", none, "", absent, ""},
		{"it lacks WAL that it had published", none, change + `, "lag_bytes": 9}]`, rejoined, unknown},
		{"it discarded commits", two, change + "}]", rejoined, "timeline 1 discarded WAL"},
		{"a switchover", "", "", func(v *election.View) { v.Store.Cluster.Release = election.Release{Timeline: 1, Checkpoint: 9} }, ""},
		{"a stored switchover", "", change + `, "lossless": true}]`, absent, ""},
		{"a switchover from Patroni", "", change + `, "cause": "switchover"}]`, absent, ""},
		{"its record is not stored yet", "", "", func(v *election.View) { v.Wall = v.Wall.Add(time.Second - time.Hour) }, ""},
		{"a protected slot", two, "", func(v *election.View) { v.Local.Slots[0].Failover = true }, ""},
		{"a younger slot", two, change + "}]", func(v *election.View) { v.Local.Slots[0].Name = "new" }, ""},
		{"a day later", two, "", func(v *election.View) { v.Wall = v.Wall.Add(member.MissedFor) }, ""},
	} {
		f, v := newFacts(), consumerView()
		v.Wall, v.Store.PreviousLeader, v.Local.Slots[0].Failover = time.Date(2026, 1, 1, 1, 0, 0, 0, time.UTC), "b", false
		v.Store.Cluster.History = []election.TimelineRecord{{Timeline: 1, Timestamp: "2026-01-01T00:00:00.000000+00:00", NewLeader: "a"}}
		c.with(v)
		log := `{"role_changes": ` + cmp.Or(c.changes, "[]") + `, "losses": [` + c.lost + "]}"
		f.Snapshot.KVs = []dcs.KV{{Key: string(history.Key), Value: []byte(log)}}
		got := strings.Join(problem.Strings(f.consumerProblems(v)), "\n")
		if !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

// copyFacts returns the facts of a standby whose leader has the permanent logical slot cdc.
func copyFacts() *Facts {
	f := newFacts()
	f.Dynamic.Slots = []config.Slot{{Name: "cdc", Database: "app", Plugin: "pgoutput"}}
	f.Policy.Slots = slotPolicy(f.Dynamic, map[string]string{"wal_level": "logical"})
	c := &f.Known.Cluster
	c.Leader.Name, c.Members = "z", []election.Member{{Name: "z", State: election.StateRunning, Role: "primary"}}
	c.Status = election.Status{Slots: []election.SlotPosition{{Name: "cdc", LSN: 5}}, UnmanagedSlots: []string{"cdc"}}
	return f
}

func TestCopyProblems_InvalidatedCopy(t *testing.T) {
	f := copyFacts()
	v := &election.View{Self: election.Self{Name: "a"}, Store: f.Known, Local: election.Local{Role: pgstate.RoleStandby}}
	expect := func(want string, lacks bool, slots ...pgstate.Slot) {
		t.Helper()
		v.Local.Slots = slots
		problems := f.copyProblems(v)
		got, m := strings.Join(problem.Strings(problems), "\n"), election.Member{Degraded: Degraded(problems)}
		if !strings.Contains(got, want) || want == "" && got != "" || m.LacksSlot() != lacks {
			t.Errorf("got %q, degraded by %q; want %q", got, m.Degraded, want)
		}
	}
	expect("slot cdc is not protected yet", true)
	expect("cdc (rows_removed)", true, pgstate.Slot{Name: "cdc", WALStatus: "lost", Invalidation: "rows_removed"})
	expect("cdc (rows_removed)", true) // dropped
	expect("", false, pgstate.Slot{Name: "cdc", Plugin: "pgoutput"})
	v.Store.Cluster.Status.Slots, _ = f.SlotPositions([]pgstate.Slot{{Name: "cdc", ConfirmedLSN: 5, WALStatus: "lost"}}, 9)
	expect("switchover --candidate a", false, pgstate.Slot{Name: "cdc"})
	expect("", false)
}

// A copy that is invalidated as soon as it is made must not cause a loop of restarts.
func TestObserveSlots_RepeatedInvalidationDelaysRestart(t *testing.T) {
	f := copyFacts()
	restarts := func(now election.Instant, slots ...pgstate.Slot) bool {
		seen := member.Observation{Response: &postgres.Observation{Role: pgstate.RoleStandby, Slots: slots}}
		f.ObserveSlots(&seen, now)
		return seen.SlotsMissingSince != 0
	}
	lost := pgstate.Slot{Name: "cdc", WALStatus: "lost"}
	if restarts(1, lost) || !restarts(2) {
		t.Error("the first invalidated copy was not replaced immediately after it was dropped")
	}
	if restarts(time.Minute, lost) || restarts(2*time.Minute) || !restarts(11*time.Minute) {
		t.Error("the second one was not replaced ten minutes after the first")
	}
}

func TestForgetAcknowledgedSlots_OnlyInAcknowledgedEpoch(t *testing.T) {
	for _, c := range []struct {
		name      string
		with      func(*election.View)
		published int
	}{
		{"acknowledged", func(*election.View) {}, 0},
		{"a later epoch", func(v *election.View) { v.Store.Cluster.LeaderEpoch.Epoch++ }, 1},
		{"a snapshot from before this leader", func(v *election.View) { v.Store.Revision-- }, 1},
	} {
		f, v := newFacts(), consumerView()
		f.SlotMemory.Missed.Names, f.Local.SlotsKnown = []string{"lost"}, true
		f.Snapshot.KVs = []dcs.KV{{Key: string(history.Key), Value: []byte(`{"slot_loss_acknowledged": 4}`)}}
		v.Store.Revision, v.Store.Cluster.LeaderEpoch = v.LeaderLease.Revision, election.LeaderEpoch{Epoch: 4, Holder: "a"}
		c.with(v)
		f.forgetAcknowledgedSlots(v)
		var status election.Status
		f.PublishSlots(&status, v.Now)
		problems := f.slotProblems(true, nil, v.Now)
		if len(status.UnmanagedSlots) != c.published || len(problems) != c.published {
			t.Errorf("%s: published %q, and reported %v", c.name, status.UnmanagedSlots, problems)
		}
	}
}
