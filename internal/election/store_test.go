package election

import (
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// The vacancy determines whether a deleted key may be acquired (docs/development/proofs.md, hazard 5), so each case is tested.
func TestVacancy_TracksLastDeletedKey(t *testing.T) {
	const now = 100 * time.Second
	led := Cluster{ClusterID: 1, Leader: Leader{Present: true, Name: "a", ModRevision: 7, Lease: 70}}
	theirs := led
	theirs.Members = []Member{{Name: "a", Version: "3.3.0"}}
	gone := Cluster{ClusterID: 1, LeaderEpoch: LeaderEpoch{Epoch: 3, Lease: 60}}
	key := func(rev int64, lease LeaseID) []Leader {
		return []Leader{{Present: true, ModRevision: rev, Lease: lease}}
	}
	rows := []struct {
		name     string
		before   Vacancy
		from, to Cluster
		vanished []Leader
		want     Vacancy
	}{
		{
			name: "an existing key is not a vacancy", before: Vacancy{Since: 1, Revision: 7}, from: gone, to: led,
			want: Vacancy{},
		},
		{
			name: "the last observed key was deleted", from: led, to: gone, vanished: key(7, 70),
			want: Vacancy{Since: now, Revision: 7, Lease: 70},
		},
		{
			name: "a Patroni member's key was deleted", from: theirs, to: gone, vanished: key(7, 70),
			want: Vacancy{Since: now, Revision: 7, Lease: 70, Patroni: "a"},
		},
		{
			name: "a newer key was created and deleted after a Patroni member's", from: theirs, to: gone,
			vanished: key(9, 90),
			want:     Vacancy{Since: now, Revision: 9, Lease: 90},
		},
		{
			name: "a newer key was created and deleted between two snapshots", from: led, to: gone, vanished: key(9, 90),
			want: Vacancy{Since: now, Revision: 9, Lease: 90},
		},
		{
			name: "another member led after an unknown key was deleted", before: Vacancy{Since: 1}, from: gone,
			to:   Cluster{ClusterID: 1, LeaderEpoch: LeaderEpoch{Epoch: 4, Lease: 90, ModRevision: 9}},
			want: Vacancy{Since: now, Revision: 9, Lease: 90},
		},
		{
			name: "another member led, and that deletion event has not arrived yet", from: led, vanished: key(7, 70),
			to:   Cluster{ClusterID: 1, LeaderEpoch: LeaderEpoch{Epoch: 4, Lease: 90, ModRevision: 9}},
			want: Vacancy{Since: now, Revision: 9, Lease: 90},
		},
		{
			name: "the history is compacted, but the store is still trusted", from: led, vanished: key(0, 0),
			to:   Cluster{ClusterID: 1, LeaderEpoch: LeaderEpoch{Epoch: 3, Lease: 70, ModRevision: 7}},
			want: Vacancy{Since: now},
		},
		{
			name: "the history is compacted and the epoch key is missing", from: led, to: gone, vanished: key(0, 0),
			want: Vacancy{Since: now, Replaced: true},
		},
		{
			name:   "a vacancy persists across snapshots",
			before: Vacancy{Since: 5, Revision: 7, Lease: 70, LeaseExpired: pgstate.No},
			from:   gone, to: gone, want: Vacancy{Since: 5, Revision: 7, Lease: 70, LeaseExpired: pgstate.No},
		},
		{
			name: "the first snapshot takes the lease from the leader epoch", to: gone,
			want: Vacancy{Since: now, Lease: 60},
		},
		{
			name: "a rolled-back store has no valid lease information",
			from: Cluster{ClusterID: 1, Leader: led.Leader, LeaderEpoch: LeaderEpoch{Epoch: 4, ModRevision: 7}},
			to:   Cluster{ClusterID: 1, LeaderEpoch: LeaderEpoch{Epoch: 3, Lease: 60, ModRevision: 5}},
			want: Vacancy{Since: now, Replaced: true},
		},
		{
			name: "a replaced store has no valid lease information", from: led,
			to:   Cluster{ClusterID: 2, LeaderEpoch: LeaderEpoch{Epoch: 3, Lease: 60}},
			want: Vacancy{Since: now, Replaced: true},
		},
	}
	for _, r := range rows {
		t.Run(r.name, func(t *testing.T) {
			s := Store{Cluster: r.from, Vacancy: r.before}
			if s.ApplySnapshot(&r.to, r.vanished, now); s.Vacancy != r.want {
				t.Errorf("got %+v, want %+v", s.Vacancy, r.want)
			}
		})
	}
}

// A read of the leader key may be newer or older than the watch.
func TestApplyLeaderRead_OnlyIfNewer(t *testing.T) {
	led := Leader{Present: true, Name: "a", ModRevision: 7, Lease: 70}
	s := Store{}
	s.ApplySnapshot(&Cluster{Revision: 10, Leader: led}, nil, 1)
	if s.ApplyLeaderRead(Leader{}, 10, 2) || s.Cluster.Leader != led {
		t.Errorf("an older proof counts: %+v", s.Cluster.Leader)
	}
	if !s.ApplyLeaderRead(Leader{}, 12, 3) || s.Cluster.Leader.Present || s.Vacancy != (Vacancy{Since: 3}) {
		t.Errorf("a newer proof does not count: %+v, vacant %+v", s.Cluster.Leader, s.Vacancy)
	}
	// A watch that lags behind the read is not a rollback.
	if s.ApplySnapshot(&Cluster{Revision: 11, Leader: led}, nil, 4) {
		t.Error("a lagging watch counts as a rollback")
	}
}

// The last leader and its members are retained during a vacancy.
func TestApplySnapshot_RemembersLastLeader(t *testing.T) {
	s := Store{}
	for i, name := range []string{"a", "b", "b", ""} {
		s.ApplySnapshot(&Cluster{Revision: int64(i), Leader: Leader{Present: name != "", Name: name}, Members: make([]Member, len(name))}, nil, 1)
	}
	if s.LastLeader != "b" || s.PreviousLeader != "a" || len(s.LastMembers) != 1 {
		t.Errorf("got %s after %s, with %d members", s.LastLeader, s.PreviousLeader, len(s.LastMembers))
	}
}

func TestApplySnapshot_RecordsNewVotes(t *testing.T) {
	var s Store
	for i, step := range []struct {
		votes []Vote
		want  Instant
	}{
		{nil, 0},
		{[]Vote{voteOf("b", 100)}, 1},
		{[]Vote{voteOf("b", 100)}, 1},
		{[]Vote{voteOf("b", 100), voteOf("c", 100)}, 3},
		{[]Vote{voteOf("b", 100), {Name: "c", ModRevision: 90}}, 3},
	} {
		if s.ApplySnapshot(&Cluster{Votes: step.votes}, nil, Instant(i)); s.VotedAt != step.want {
			t.Errorf("snapshot %d: got %d, want %d", i, s.VotedAt, step.want)
		}
	}
}

// Patroni writes the sync key only when its set changes. If the quorum configuration stayed valid, no member could vote
// against the Patroni leader and none could lead without votes (seed 72057594037928524).
func TestQuorumConfig_EndsWhenPatroniLeads(t *testing.T) {
	for name, c := range map[string]struct {
		leader Leader
		counts bool
	}{
		"the key of the leader epoch": {Leader{Present: true, Name: "a", ModRevision: 10, Lease: 1}, true},
		"a key written by Patroni":    {Leader{Present: true, Name: "a", ModRevision: 20, Lease: 2}, false},
		"a key before the sync key":   {Leader{Present: true, Name: "a", ModRevision: 12, Lease: 1}, true},
		"a manually written key":      {Leader{Present: true, Name: "a", ModRevision: 20}, true},
	} {
		var s Store
		for _, leader := range []Leader{c.leader, {}} {
			s.ApplySnapshot(&Cluster{
				Revision: s.Revision + 20, Leader: leader,
				LeaderEpoch: LeaderEpoch{Epoch: 1, Holder: "a", ModRevision: 10, Lease: 1},
				Sync:        SyncState{Leader: "a", Standbys: []string{"b"}, ModRevision: 15, QuorumConfig: &QuorumConfig{Epoch: 1}},
			}, nil, 1)
			if got := s.Cluster.Sync.QuorumConfig != nil; got != c.counts {
				t.Errorf("%s, present %t: counts %t", name, leader.Present, got)
			}
		}
	}
}

func TestQuorumConfig_SurvivesDeletedEpoch(t *testing.T) {
	var s Store
	s.ApplySnapshot(&Cluster{
		Revision: 30, Leader: Leader{Present: true, Name: "a", ModRevision: 20, Lease: 1},
		Sync: SyncState{Leader: "a", ModRevision: 15, QuorumConfig: &QuorumConfig{Epoch: 1}},
	}, nil, 1)
	if s.Cluster.Sync.QuorumConfig == nil {
		t.Error("the leader is mistaken for Patroni and would be replaced on lease expiry")
	}
}

// Writing a name to the leader key to force a failover once left a synchronous cluster permanently without a primary
// (seed 72057594037927936).
func TestVotingQuorumConfig_AfterManualLeaderKey(t *testing.T) {
	var v View
	for _, leader := range []Leader{{Present: true, Name: "b", ModRevision: 20}, {}} {
		v.Store.ApplySnapshot(&Cluster{
			Revision: v.Store.Revision + 20, Leader: leader,
			LeaderEpoch: LeaderEpoch{Epoch: 1, Holder: "a", ModRevision: 10, Lease: 1},
			Sync:        SyncState{Leader: "a", Standbys: []string{"b"}, ModRevision: 15, QuorumConfig: &QuorumConfig{Epoch: 1}},
		}, nil, 1)
	}
	if _, counts := v.VotingQuorumConfig(); !counts || vacancyProven(&v) {
		t.Errorf("votes count: %t; vacancy proven: %t", counts, vacancyProven(&v))
	}
}

func TestApplySnapshot_NewEraIsRollback(t *testing.T) {
	var s Store
	for i, step := range []struct {
		era      uint64
		rollback bool
	}{{1, false}, {1, false}, {2, true}, {2, false}} {
		// The revision grows, as if other writes had caught up with a restore.
		c := Cluster{Era: step.era, Revision: int64(i + 1), Leader: Leader{Present: true, Name: "a"}}
		if got := s.ApplySnapshot(&c, nil, testNow); got != step.rollback {
			t.Errorf("snapshot %d: rollback is %t", i, got)
		}
	}
}

// restored modifies the View of a cluster led by b in the second leader epoch, so that the store is restored from a
// backup taken while a was the leader.
func restored(v View) View {
	for i, role := range []string{"replica", "primary", "replica"} {
		v.Store.Cluster.Members[i].Role = role
	}
	v.Store.Rollback = Rollback{
		At: testNow - 100*time.Millisecond, Revision: storeRev - 1,
		LeaderEpoch: LeaderEpoch{Epoch: 2, Holder: "b", ParentTimeline: 1, NextTimeline: 2, Lease: leaseOf("b"), ModRevision: 140},
	}
	v.Local.Timeline = 2
	return v
}

// deposed returns the View of the primary b.
func deposed() View {
	v := healthyLeader()
	v.Self.Name, v.Lease = "b", leaseOf("b")
	v.LeaderLease.Revision, v.LeaderLease.Lease = 140, leaseOf("b")
	v.Fencer.Revision = 140
	return restored(v)
}

// formerLeader returns the View of member a, which follows b and whose lease the old key is attached to.
func formerLeader() View {
	v := healthyStandby()
	v.Self.Name, v.Lease = "a", leaseOf("a")
	v.Local.Upstream, v.Local.UpstreamConnURL = "b", urlOf("b")
	return restored(v)
}

func rollbackRows() []row {
	sync := SyncState{Leader: "b", Quorum: 1, Standbys: []string{"a", "c"}}
	again := func(s SyncState) []Action {
		return []Action{RestoreLeaderKey{Sync: s, LeaderEpoch: LeaderEpoch{Epoch: 3, Holder: "b", ParentTimeline: 2, NextTimeline: 3, LSN: 100, Lease: leaseOf("b"), StatusRevision: statusRev}}}
	}
	return []row{
		{name: "the primary restores its key", view: deposed(), rule: "store.restore_leader_key", problem: true, want: again(SyncState{}), wake: shortRetry},
		{
			name: "the sync key is restored too", view: deposed(), rule: "store.restore_leader_key", problem: true,
			want: again(sync),
			with: func(v *View) { v.Store.Rollback.Sync = sync },
		},
		{
			name: "while paused, even after the leader lease has expired", view: deposed(),
			rule: "store.restore_leader_key", problem: true, want: again(SyncState{}),
			with: func(v *View) { v.Policy.Pause, v.LeaderLease = true, LeaderLease{} },
		},
		{
			name: "by an agent that has just started", view: deposed(), rule: "store.restore_leader_key", problem: true,
			want: again(SyncState{}),
			with: func(v *View) { v.LeaderLease = LeaderLease{} },
		},
		{
			name: "after the old key has expired", view: deposed(), rule: "store.restore_leader_key", problem: true,
			want: again(SyncState{}),
			with: func(v *View) { v.Store.Cluster.Leader = Leader{} },
		},
		{
			name: "not before the agent has a lease", view: deposed(), rule: "store.restore_leader_key", problem: true,
			wake: shortRetry,
			with: func(v *View) { v.Lease = 0 },
		},
		{
			name: "not after the leader lease has expired", view: deposed(), rule: "lease.taken", problem: true,
			want: []Action{Demote{Why: "leader key taken"}},
			with: func(v *View) { v.LeaderLease.Sent = testNow - testTTL },
		},
		{
			// Seed 1152930652406195828: the fencer was suspended and its deadline had passed.
			name: "not after the fencer's deadline has passed", view: deposed(), rule: "lease.taken", problem: true,
			want: []Action{Demote{Why: "leader key taken"}},
			with: func(v *View) { v.Fencer.Until = testNow },
		},
		{
			name: "not over a key that was won since", view: deposed(), rule: "lease.taken", problem: true,
			want: []Action{Demote{Why: "leader key taken"}},
			with: func(v *View) {
				v.Store.Cluster.Revision = 150
				v.Store.Cluster.LeaderEpoch.ModRevision, v.Store.Cluster.Leader.ModRevision = 145, 145
			},
		},
		{name: "the old key gives a standby no leader lease", view: formerLeader(), rule: "store.wait_after_rollback", problem: true, contains: "when a was the leader: b has become the leader since"},
		{
			name: "the old key gives no leader lease while paused", view: formerLeader(),
			rule: "store.wait_after_rollback", problem: true,
			with: func(v *View) { v.Policy.Pause = true },
		},
		{
			name: "the old key gives a stopped former primary no leader lease", view: formerLeader(),
			rule: "store.wait_after_rollback", problem: true,
			with: func(v *View) { v.Local.Server, v.Local.Role, v.Local.Signal = ServerDown, pgstate.RoleUnknown, false },
		},
		{
			name: "a standby keeps following the primary", view: formerLeader(), rule: "store.wait_after_rollback",
			problem: true,
			with:    func(v *View) { v.Self.Name, v.Lease = "c", leaseOf("c") },
		},
		{
			name: "no bootstrap if the store is now empty", view: formerLeader(), rule: "store.wait_after_rollback",
			problem: true,
			with: func(v *View) {
				v.Store.Cluster, v.Local = Cluster{Revision: 3, ClusterID: 1, Initialize: Initialize{State: BootstrapNever}}, emptyStore().Local
			},
		},
		{
			name: "the primary restores its key to an empty store", view: deposed(), rule: "store.restore_leader_key",
			problem: true,
			with: func(v *View) {
				v.Store.Cluster = Cluster{Revision: 3, ClusterID: 1, Initialize: Initialize{State: BootstrapNever}}
			},
			want: []Action{RestoreLeaderKey{LeaderEpoch: LeaderEpoch{Epoch: 3, Holder: "b", ParentTimeline: 2, NextTimeline: 3, LSN: 100, Lease: leaseOf("b")}}},
		},
		{
			name: "the wait after a rollback is bounded", view: formerLeader(), rule: "member.follow",
			with: func(v *View) {
				v.Self.Name, v.Lease, v.Store.Rollback.At = "c", leaseOf("c"), testNow-staleKeyTTLs*testTTL
			},
			want: []Action{Follow{Upstream: "a", ConnURL: urlOf("a")}},
		},
		{
			name: "waits for the lease of a deleted old key that its holder renewed", view: formerLeader(),
			rule: "race.wait_lease", wake: leaseCheckInterval,
			with: func(v *View) {
				w := vacant()
				v.Store.Rollback.At = testNow - 2*testTTL
				v.Self.Name, v.Lease = "b", leaseOf("b")
				v.Store.Cluster.Leader, v.Store.Cluster.Members = Leader{}, w.Store.Cluster.Members
				v.Store.Vacancy, v.Probes = w.Store.Vacancy, w.Probes
				v.Store.Vacancy.LeaseExpired = pgstate.No
			},
			want: []Action{CheckLease{Lease: leaseOf("a")}},
		},
		{
			name: "the key was on another lease at the rollback (sim seed 1152921505506851546)", view: vacant(),
			rule: "race.wait_lease", wake: leaseCheckInterval,
			with: func(v *View) {
				v.Store.Rollback = Rollback{At: testNow - time.Second, Revision: storeRev - 1, LeaderEpoch: v.Store.Cluster.LeaderEpoch}
			},
		},
		{
			name: "the next leader epoch continues from the newest", view: formerLeader(), rule: "race.acquire",
			wake: raceRetry,
			with: func(v *View) {
				w := vacant()
				v.Store.Rollback.At = testNow - VacancyWait(assumedLostTTL, v.Policy.Margin)
				v.Self.Name, v.Lease = "b", leaseOf("b")
				v.Store.Cluster.Leader, v.Store.Cluster.Members = Leader{}, w.Store.Cluster.Members
				v.Store.Vacancy, v.Probes = w.Store.Vacancy, w.Probes
			},
			want: []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{Epoch: 3, Holder: "b", ParentTimeline: 2, NextTimeline: 3, LSN: 100, Lease: leaseOf("b"), StatusRevision: statusRev}}},
		},
	}
}

func TestGuard_RejectsRestoringForeignKey(t *testing.T) {
	for name, mutate := range map[string]func(*View, *RestoreLeaderKey){
		"another member led last": func(v *View, _ *RestoreLeaderKey) { v.Store.Rollback.LeaderEpoch.Holder = "c" },
		"another server led last": func(v *View, _ *RestoreLeaderKey) { v.Fencer.Revision = 139 },
		"it is a standby":         func(v *View, _ *RestoreLeaderKey) { v.Local.Role = pgstate.RoleStandby },
		"the key is newer": func(v *View,
			_ *RestoreLeaderKey,
		) {
			v.Store.Cluster.Leader.ModRevision = storeRev
		},
		"its deadline has passed":      func(v *View, _ *RestoreLeaderKey) { v.Fencer.Until = testNow },
		"the leader epoch is no newer": func(_ *View, a *RestoreLeaderKey) { a.LeaderEpoch.Epoch = 2 },
	} {
		v := deposed()
		p := Decide(v)
		act, ok := p.Actions[0].(RestoreLeaderKey)
		if !ok || Violation(v, p) != "" {
			t.Fatalf("plan %s: %s", p, Violation(v, p))
		}
		mutate(&v, &act)
		p.Actions[0] = act
		if Violation(v, p) == "" {
			t.Errorf("%s: not refused", name)
		}
	}
}

func TestRolledBack(t *testing.T) {
	before := LeaderEpoch{ModRevision: 40}
	for name, c := range map[string]struct {
		now      LeaderEpoch
		revision int64
		want     bool
	}{
		"the same":             {before, 50, false},
		"a later leader epoch": {LeaderEpoch{ModRevision: 60}, 60, false},
		"an older backup":      {LeaderEpoch{ModRevision: 30}, 35, true},
		"an older backup whose revision has caught up": {LeaderEpoch{ModRevision: 30}, 90, true},
		"a backup from before the first leader epoch":  {LeaderEpoch{}, 10, true},
		"a new, empty store":                           {LeaderEpoch{}, 1, true},
		"the keys were deleted":                        {LeaderEpoch{}, 55, false},
	} {
		if got := rolledBack(before, 50, c.now, c.revision); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

// Members retain facts that a rolled-back store has lost: the timelines in use and the TTL of the last leader lease.
func TestRollback_UsesFactsFromMembers(t *testing.T) {
	v := formerLeader()
	v.Store.Rollback.LeaderEpoch.TTL = 5 * testTTL
	if got := v.vacancyWait(); got < 5*testTTL {
		t.Errorf("the wait for the last leader is %s, but its TTL was %s", got, 5*testTTL)
	}
	v.Store.Cluster.LeaderEpoch.TTL = 9 * testTTL
	if got := v.vacancyWait(); got < 9*testTTL {
		t.Errorf("the wait for the holder of the old key is %s, but its TTL was %s", got, 9*testTTL)
	}
	v.Store.Cluster.Members[1].Timeline = 7
	if got := nextLeaderEpoch(&v).NextTimeline; got != 8 {
		t.Errorf("timeline %d is reserved, and another member is on 7", got)
	}
	if _, keep := LeaderEpochToKeep(&v); keep {
		t.Error("the outdated leader epoch would be persisted")
	}
	v.Now = v.Store.Rollback.At + (staleKeyTTLs+1)*testTTL
	if _, keep := LeaderEpochToKeep(&v); !keep {
		t.Error("a leader epoch that was never corrected is never persisted")
	}
}

// While paused, a server that stopped for a switchover restarts unless its history has diverged from the leader's.
func TestHandedOver_DivergedServerStaysDown(t *testing.T) {
	v := downStandby()
	v.Local.Signal, v.Local.CleanShutdown, v.Local.Timeline = false, pgstate.Yes, 1
	v.Store.Cluster.Release = Release{Name: v.Self.Name, Checkpoint: 90, Timeline: 1, ModRevision: leaderRev}
	v.Local.DivergenceFor = v.Store.Cluster.Leader.ModRevision
	for d, comesBack := range map[Divergence]bool{DivergenceNone: true, DivergenceRewind: false, DivergenceClone: false} {
		if v.Local.Divergence = d; handedOver(&v) != comesBack {
			t.Errorf("divergence %d: restarts: %t", d, !comesBack)
		}
	}
}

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
	return append(append(rows, noticeRows()...), row{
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
		"survivor of a standby cluster": {view: healthyLeader(), moves: true, record: true, with: func(v *View) {
			v.Policy.StandbyCluster, v.Store.History.StandbyCluster = true, true
		}},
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
