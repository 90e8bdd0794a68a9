package server

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

func TestCommitsWait_OnlyInPreloadedRunThatResponds(t *testing.T) {
	o, responds := &postgres.Observation{CheckpointerPID: 7}, true
	s := &serverSync{lastObservation: func() *postgres.Observation { return o }, responds: func() bool { return responds }}
	check := func(when string, want bool) {
		t.Helper()
		if got := s.commitsWait(); got != want {
			t.Errorf("%s: got %t", when, got)
		}
	}
	check("before the preload", false)
	s.SetPreloaded(o.Incarnation())
	check("after the preload", true)
	responds = false
	check("while the server does not respond", false)
	responds, o.CheckpointerPID = true, 8
	check("after a restart", false)
}

// syncServer is a fake server in a synchronous cluster, with the serverSync under test.
type syncServer struct {
	syncSetter
	agenttest.Calls
	part *serverSync
	seen postgres.Observation
	// loadedBy, result, proven and failure are the values that the fake returns.
	loadedBy postgres.Incarnation
	result   postgres.SyncResult
	proven   bool
	failure  error
}

func synchronous() *syncServer {
	s := &syncServer{seen: postgres.Observation{CheckpointerPID: 7}}
	s.loadedBy = s.seen.Incarnation()
	s.part = &serverSync{
		Tracker: agenttest.Tracker(), pg: s, lastObservation: func() *postgres.Observation { return &s.seen }, responds: func() bool { return true },
	}
	return s
}

func (s *syncServer) MarkUnprovenStandbys(names []string) { s.Record("doubt %v", names) }
func (s *syncServer) HasProven(postgres.Observation) bool { return s.proven }

func (s *syncServer) LoadSync(_ context.Context, want pgstate.SyncSetting, _ postgres.Reload) (postgres.Incarnation, error) {
	s.Record("load %v", want.Names)
	return s.loadedBy, s.failure
}

func (s *syncServer) SetSync(_ context.Context, want pgstate.SyncSetting, _ postgres.Reload) (postgres.SyncResult, error) {
	s.Record("set %d of %v", want.Wait, want.Names)
	return s.result, s.failure
}

func (s *syncServer) AdmitProven(context.Context, postgres.Observation, postgres.Reload) ([]string, error) {
	s.Record("admit")
	return []string{"b"}, s.failure
}

// Otherwise the new primary's first commits might not wait for any standby.
func TestLoadSync_SkipsProofOnlyIfPreloaded(t *testing.T) {
	const loads = "doubt [c], load [b]"
	for name, r := range map[string]struct {
		change func(*syncServer, *pgstate.SyncSetting)
		done   bool
		did    string
	}{
		"it was prepared":           {func(*syncServer, *pgstate.SyncSetting) {}, true, loads},
		"it was not":                {func(s *syncServer, _ *pgstate.SyncSetting) { s.part.SetPreloaded(postgres.Incarnation{}) }, false, "doubt [c]"},
		"commits are not to wait":   {func(_ *syncServer, set *pgstate.SyncSetting) { set.Wait = 0 }, false, "doubt [c]"},
		"it restarted a moment ago": {func(s *syncServer, _ *pgstate.SyncSetting) { s.loadedBy.Checkpointer++ }, false, loads},
		"the setting did not load":  {func(s *syncServer, _ *pgstate.SyncSetting) { s.failure = errBroken }, false, loads},
	} {
		s, setting := synchronous(), pgstate.SyncSetting{Wait: 1, Names: []string{"b"}}
		s.part.SetPreloaded(s.seen.Incarnation())
		r.change(s, &setting)
		done, err := s.part.LoadSync(t.Context(), setting, []string{"c"})
		if did := s.Take(); err != nil || done != r.done || did != r.did {
			t.Errorf("%s: done: %t, %v, did %q", name, done, err, did)
		}
	}
}

func TestPreload_ReportsOnlyWhatTheServerLoaded(t *testing.T) {
	s, setting := synchronous(), pgstate.SyncSetting{Wait: 2, Names: []string{"b", "c"}}
	s.part.SetPreloaded(s.seen.Incarnation())
	for _, loaded := range []bool{true, false} {
		for _, s.failure = range []error{nil, errBroken} {
			s.result = postgres.SyncResult{Standby: true, Loaded: loaded}
			proof, err := s.part.Preload(t.Context(), setting)
			if calls := s.Take(); proof.Loaded != loaded || !errors.Is(err, s.failure) || calls != "set 2 of [b c]" {
				t.Errorf("got %+v, error %v, calls %q", proof, err, calls)
			}
		}
	}
}

func TestAdmit_ReturnsNamesAndError(t *testing.T) {
	s := synchronous()
	for _, s.proven = range []bool{false, true} {
		if got := s.part.CanAdmit(s.seen); got != s.proven {
			t.Errorf("CanAdmit returned %t", got)
		}
	}
	for _, s.failure = range []error{nil, errBroken} {
		if names, err := s.part.Admit(t.Context(), s.seen); len(names) != 1 || !errors.Is(err, s.failure) {
			t.Errorf("got %q and error %v", names, err)
		}
	}
}

func TestSyncTasks_RecoverFromPanic(t *testing.T) {
	s := synchronous()
	s.part.pg = nil
	_, _ = s.part.Admit(t.Context(), s.seen)
	proof, _ := s.part.Preload(t.Context(), pgstate.SyncSetting{})
	if problems := s.part.Problems(); proof.Loaded || proof.Applied || len(problems) != 2 {
		t.Errorf("got %+v and problems %v", proof, problems)
	}
}

func TestSetSync_PreloadedStandbyNeedsNoProof(t *testing.T) {
	for name, r := range map[string]struct {
		change func(*syncServer)
		did    string
	}{
		"preloaded standby": {func(*syncServer) {}, "load [b]"},
		"primary":           {func(s *syncServer) { s.seen.Role = pgstate.RolePrimary }, "set 1 of [b]"},
		"not preloaded":     {func(s *syncServer) { s.part.SetPreloaded(postgres.Incarnation{}) }, "set 1 of [b]"},
		"just restarted":    {func(s *syncServer) { s.loadedBy.Checkpointer++ }, "load [b], set 1 of [b]"},
	} {
		s := synchronous()
		s.seen.Role = pgstate.RoleStandby
		s.part.SetPreloaded(s.seen.Incarnation())
		r.change(s)
		proof, err := s.part.SetSync(t.Context(), pgstate.SyncSetting{Wait: 1, Names: []string{"b"}})
		if did := s.Take(); err != nil || proof.Applied || proof.Loaded != (r.did == "load [b]") || did != r.did {
			t.Errorf("%s: got %+v, error %v, calls %q", name, proof, err, did)
		}
	}
}

const ownB = "b (10.0.0.2:5432)"

func sending(pid int, name string) postgres.WalSender {
	return postgres.WalSender{PID: pid, ApplicationName: name, User: "replicator", ClientAddr: "10.0.0.9", State: "streaming", FlushLSN: 100}
}

func slotOf(name string, pid int) postgres.Slot {
	return postgres.Slot{Name: name, Physical: true, Active: pid != 0, ActivePID: pid}
}

// A sender is proven by its slot, the member's unique name, or the receiver that its agent published, but not by its
// plain name.
func TestSenders_Classify(t *testing.T) {
	slotted := election.Member{Name: "b", ModRevision: 1, Stream: election.Stream{UniqueName: ownB, Receiver: "7", Slot: true}}
	plain := election.Member{Name: "b", ModRevision: 1, Stream: election.Stream{UniqueName: ownB, Receiver: "7"}}
	patroni := election.Member{Name: "b", ModRevision: 1}
	again := plain
	again.Stream.Receiver = "8"
	type observation struct {
		member  election.Member
		senders []postgres.WalSender
		slots   []postgres.Slot
		setting string
		want    []int // PIDs of the unknown senders
	}
	for _, tc := range []struct {
		name   string
		noSlot bool // use_slots is off
		calls  []observation
	}{
		{"a member by its slot", false, []observation{{member: slotted, senders: []postgres.WalSender{sending(1, "b")}, slots: []postgres.Slot{slotOf("b", 1)}}}},
		{"a second receiver with its name", false, []observation{{member: slotted, senders: []postgres.WalSender{sending(1, "b"), sending(2, "b")}, slots: []postgres.Slot{slotOf("b", 1)}, want: []int{2}}}},
		{"only the receiver is left", false, []observation{{member: slotted, senders: []postgres.WalSender{sending(2, "b")}, slots: []postgres.Slot{slotOf("b", 0)}, want: []int{2}}}},
		{"a receiver with the name in another case", false, []observation{{member: slotted, senders: []postgres.WalSender{sending(2, "B")}, slots: []postgres.Slot{slotOf("b", 0)}, want: []int{2}}}},
		{"a receiver with a slot of its own", false, []observation{{member: slotted, senders: []postgres.WalSender{sending(2, "b")}, slots: []postgres.Slot{slotOf("b", 0), slotOf("archive", 2)}, want: []int{2}}}},
		{"a receiver with another name is ignored", false, []observation{{member: slotted, senders: []postgres.WalSender{sending(2, "archive")}}}},
		{"a Patroni by its slot", false, []observation{{member: patroni, senders: []postgres.WalSender{sending(1, "b"), sending(2, "b")}, slots: []postgres.Slot{slotOf("b", 1)}, want: []int{2}}}},
		{"a member by its unique name", true, []observation{{member: plain, senders: []postgres.WalSender{sending(1, ownB), sending(2, "b")}, want: []int{2}}}},
		{"without slots: published receiver", true, []observation{{member: plain, senders: []postgres.WalSender{sending(1, "b")}}}},
		{"without slots: a later sender is not covered", true, []observation{
			{member: plain, senders: []postgres.WalSender{sending(1, "b")}}, {member: plain, senders: []postgres.WalSender{sending(2, "b")}, want: []int{2}},
		}},
		{"without slots: the member reconnected", true, []observation{
			{member: plain, senders: []postgres.WalSender{sending(1, "b")}}, {member: again, senders: []postgres.WalSender{sending(2, "b")}},
		}},
		{"without slots: a proven sender stays proven", true, []observation{
			{member: plain, senders: []postgres.WalSender{sending(1, "b")}}, {member: plain, senders: []postgres.WalSender{sending(1, "b"), sending(2, "b")}, want: []int{2}},
		}},
		{"without slots: two senders are ambiguous", true, []observation{{member: plain, senders: []postgres.WalSender{sending(1, "b"), sending(2, "b")}, want: []int{1, 2}}}},
		{"a member without slots in a cluster with them", false, []observation{{member: plain, senders: []postgres.WalSender{sending(1, "b")}, slots: []postgres.Slot{slotOf("b", 0)}}}},
		{"the agent is gone, its server is not", false, []observation{{senders: []postgres.WalSender{sending(1, "b")}, slots: []postgres.Slot{slotOf("b", 1)}, setting: "b"}}},
		{"agent and server are gone", false, []observation{{senders: []postgres.WalSender{sending(2, "b")}, slots: []postgres.Slot{slotOf("b", 0)}, setting: "b", want: []int{2}}}},
	} {
		var s senders
		for n, l := range tc.calls {
			members := []election.Member{l.member}
			if l.member.Name == "" {
				members = nil
			}
			var got []int
			for _, at := range []time.Duration{time.Hour, time.Hour + unknownSenderAge} { // slots and senders are not read at one moment
				o := postgres.Observation{Role: pgstate.RolePrimary, SyncNames: l.setting, Replication: slices.Clone(l.senders), Slots: l.slots}
				found, unsure := s.classify(&o, members, !tc.noSlot, at+time.Duration(n)*time.Minute)
				got = nil
				for _, x := range found {
					got = append(got, x.PID)
				}
				if at == time.Hour && (len(found) > 0 || unsure != (len(l.want) > 0)) {
					t.Errorf("%s, observation %d: immediately %v, unsure %t", tc.name, n, got, unsure)
				}
				for _, w := range o.Replication {
					if (w.State == postgres.UnknownStandby) != slices.Contains(l.want, w.PID) {
						t.Errorf("%s, observation %d: process %d is %s", tc.name, n, w.PID, w.State)
					}
				}
			}
			if !slices.Equal(got, l.want) {
				t.Errorf("%s, observation %d: unknown senders %v, want %v", tc.name, n, got, l.want)
			}
		}
	}
}

// A member whose name differs from the setting could not confirm commits, which would then block.
func TestStream_KeepsNamesWhileSettingIsUnconfirmed(t *testing.T) {
	f := newFacts()
	f.Policy.Sync.Mode, f.senders.named = election.SyncOn, "b"
	f.Known.Cluster.Members = []election.Member{{Name: "a", Stream: election.Stream{UniquelyNamed: "c"}}}
	for _, tc := range []struct {
		name                        string
		role                        pgstate.Role
		responding, appliedSettings bool
		want                        string
	}{
		{"the setting is applied", pgstate.RolePrimary, true, true, "b"},
		{"it is being changed, or the agent has just started", pgstate.RolePrimary, true, false, "c"},
		{"the server does not respond", pgstate.RolePrimary, false, true, "c"},
		{"standby", pgstate.RoleStandby, true, false, ""},
	} {
		f.Local.Role, f.Responding, f.Local.Sync.Applied = tc.role, tc.responding, tc.appliedSettings
		if got := f.Stream().UniquelyNamed; got != tc.want {
			t.Errorf("%s: members with unique names: %q, want %q", tc.name, got, tc.want)
		}
	}
}

// The name must match the leader's setting, or be one that no member of the remote cluster can have.
func TestStreamName(t *testing.T) {
	const own = "a (10.0.0.1:5432)"
	for _, tc := range []struct {
		name, upstream, apart, address, want string
	}{
		{"no unknown standby", "b", "", "10.0.0.1:5432", ""},
		{"an unknown standby has this member's name", "b", "c\na", "10.0.0.1:5432", own},
		{"an unknown standby has another member's name", "b", "c", "10.0.0.1:5432", ""},
		{"upstream is not the leader", "c", "a", "10.0.0.1:5432", ""},
		{"its source has left the cluster", "d", "a", "10.0.0.1:5432", ""},
		{"no address for a unique name", "b", "a", "", ""},
		{"the remote cluster, whose members may have the same names", pgstate.RemoteCluster, "", "10.0.0.1:5432", "dr/a"},
	} {
		c := &config.Config{Scope: "dr", Name: "a"}
		c.PostgreSQL.ConnectAddress = tc.address
		stream := election.Stream{UniquelyNamed: tc.apart}
		cluster := &election.Cluster{Members: []election.Member{{Name: "a"}, {Name: "b", Stream: stream}, {Name: "c", Stream: stream}}}
		cluster.Leader.Name = "b"
		if got := StreamName(c, cluster, tc.upstream); got != tc.want {
			t.Errorf("%s: it streams as %q, want %q", tc.name, got, tc.want)
		}
	}
}
