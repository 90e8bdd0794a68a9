package election

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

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
