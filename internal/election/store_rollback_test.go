package election

import (
	"testing"
	"time"
)

// restored puts a member of a cluster that b leads, in its second leader epoch, before a store that was restored from a copy of the
// time when a led.
func restored(v View) View {
	for i, role := range []string{"replica", "primary", "replica"} {
		v.Store.Cluster.Members[i].Role = role
	}
	v.Store.Back = Back{
		At: testNow - 100*time.Millisecond, Revision: storeRev - 1,
		LeaderEpoch: LeaderEpoch{Epoch: 2, Holder: "b", ParentTimeline: 1, NextTimeline: 2, Lease: leaseOf("b"), ModRevision: 140},
	}
	v.Local.Timeline = 2
	return v
}

// deposed is b, the primary.
func deposed() View {
	v := healthyLeader()
	v.Self.Name, v.Lease = "b", leaseOf("b")
	v.Own.Revision, v.Own.Lease = 140, leaseOf("b")
	v.Fencer.Revision = 140
	return restored(v)
}

// formerLeader is a, which follows b, and on whose lease the old key hangs.
func formerLeader() View {
	v := healthyStandby()
	v.Self.Name, v.Lease = "a", leaseOf("a")
	v.Local.Upstream, v.Local.UpstreamConnURL = "b", urlOf("b")
	return restored(v)
}

func wentBackRows() []row {
	sync := SyncState{Leader: "b", Quorum: 1, Standbys: []string{"a", "c"}}
	again := func(s SyncState) []Action {
		return []Action{PutBack{Sync: s, LeaderEpoch: LeaderEpoch{Epoch: 3, Holder: "b", ParentTimeline: 2, NextTimeline: 3, LSN: 100, Lease: leaseOf("b"), StatusRevision: statusRev}}}
	}
	return []row{
		{name: "the primary puts its key back", view: deposed(), rule: "store.restore_leader_key", trouble: true, want: again(SyncState{}), wake: shortRetry},
		{
			name: "with what commits wait for", view: deposed(), rule: "store.restore_leader_key", trouble: true, want: again(sync),
			with: func(v *View) { v.Store.Back.Sync = sync },
		},
		{
			name: "in a pause, too, where its leader lease has run out meanwhile", view: deposed(), rule: "store.restore_leader_key", trouble: true, want: again(SyncState{}),
			with: func(v *View) { v.Policy.Pause, v.Own = true, Own{} },
		},
		{
			name: "by an agent that has just started", view: deposed(), rule: "store.restore_leader_key", trouble: true, want: again(SyncState{}),
			with: func(v *View) { v.Own = Own{} },
		},
		{
			name: "where the old key is gone already", view: deposed(), rule: "store.restore_leader_key", trouble: true, want: again(SyncState{}),
			with: func(v *View) { v.Store.Cluster.Leader = Leader{} },
		},
		{
			name: "not before it has a lease there", view: deposed(), rule: "store.restore_leader_key", trouble: true, wake: shortRetry,
			with: func(v *View) { v.Lease = 0 },
		},
		{
			name: "nor when its time is over", view: deposed(), rule: "lease.taken", trouble: true, want: []Action{Demote{Why: "leader key taken"}},
			with: func(v *View) { v.Own.Sent = testNow - testTTL },
		},
		{
			// Seed 1152930652406195828: the fencer had been frozen, and its deadline had passed.
			name: "nor when the fencer has not heard of more time", view: deposed(), rule: "lease.taken", trouble: true, want: []Action{Demote{Why: "leader key taken"}},
			with: func(v *View) { v.Fencer.Until = testNow },
		},
		{
			name: "nor over a key that was won since", view: deposed(), rule: "lease.taken", trouble: true, want: []Action{Demote{Why: "leader key taken"}},
			with: func(v *View) {
				v.Store.Cluster.Revision = 150
				v.Store.Cluster.LeaderEpoch.ModRevision, v.Store.Cluster.Leader.ModRevision = 145, 145
			},
		},
		{name: "the old key gives no leader lease to one that follows another", view: formerLeader(), rule: "store.wait_after_rollback", trouble: true, says: "when a led: b leads since"},
		{
			name: "nor in a pause", view: formerLeader(), rule: "store.wait_after_rollback", trouble: true,
			with: func(v *View) { v.Policy.Pause = true },
		},
		{
			name: "nor to one whose server is down, and was a primary then", view: formerLeader(), rule: "store.wait_after_rollback", trouble: true,
			with: func(v *View) { v.Local.Server, v.Local.Role, v.Local.Signal = ServerDown, RoleUnknown, false },
		},
		{
			name: "a standby stays with the primary", view: formerLeader(), rule: "store.wait_after_rollback", trouble: true,
			with: func(v *View) { v.Self.Name, v.Lease = "c", leaseOf("c") },
		},
		{
			name: "nor does anybody make a new cluster where the store is empty now", view: formerLeader(), rule: "store.wait_after_rollback", trouble: true,
			with: func(v *View) {
				v.Store.Cluster, v.Local = Cluster{Revision: 3, ClusterID: 1, Initialize: Initialize{State: BootstrapNever}}, emptyStore().Local
			},
		},
		{
			name: "the primary takes an empty store up", view: deposed(), rule: "store.restore_leader_key", trouble: true,
			with: func(v *View) {
				v.Store.Cluster = Cluster{Revision: 3, ClusterID: 1, Initialize: Initialize{State: BootstrapNever}}
			},
			want: []Action{PutBack{LeaderEpoch: LeaderEpoch{Epoch: 3, Holder: "b", ParentTimeline: 2, NextTimeline: 3, LSN: 100, Lease: leaseOf("b")}}},
		},
		{
			name: "but not for ever", view: formerLeader(), rule: "member.follow",
			with: func(v *View) {
				v.Self.Name, v.Lease, v.Store.Back.At = "c", leaseOf("c"), testNow-staleKeyTTLs*testTTL
			},
			want: []Action{Follow{Upstream: "a", ConnURL: urlOf("a")}},
		},
		{
			name: "an old key that its holder renewed was deleted: its lease is waited for", view: formerLeader(), rule: "race.wait_lease", wake: leaseCheckInterval,
			with: func(v *View) {
				w := vacant()
				v.Store.Back.At = testNow - 2*testTTL
				v.Self.Name, v.Lease = "b", leaseOf("b")
				v.Store.Cluster.Leader, v.Store.Cluster.Members = Leader{}, w.Store.Cluster.Members
				v.Store.Vacancy, v.Probes = w.Store.Vacancy, w.Probes
				v.Store.Vacancy.LeaseGone = No
			},
			want: []Action{AskLease{Lease: leaseOf("a")}},
		},
		{
			name: "the key hung on another lease when the store went back (sim seed 1152921505506851546)", view: vacant(), rule: "race.wait_lease", wake: leaseCheckInterval,
			with: func(v *View) {
				v.Store.Back = Back{At: testNow - time.Second, Revision: storeRev - 1, LeaderEpoch: v.Store.Cluster.LeaderEpoch}
			},
		},
		{
			name: "the next leader epoch counts on from the newest", view: formerLeader(), rule: "race.acquire", wake: raceRetry,
			with: func(v *View) {
				w := vacant()
				v.Store.Back.At = testNow - VacancyWait(assumedLostTTL, v.Policy.Margin)
				v.Self.Name, v.Lease = "b", leaseOf("b")
				v.Store.Cluster.Leader, v.Store.Cluster.Members = Leader{}, w.Store.Cluster.Members
				v.Store.Vacancy, v.Probes = w.Store.Vacancy, w.Probes
			},
			want: []Action{AcquireLeader{LeaderEpoch: LeaderEpoch{Epoch: 3, Holder: "b", ParentTimeline: 2, NextTimeline: 3, LSN: 100, Lease: leaseOf("b"), StatusRevision: statusRev}}},
		},
	}
}

func TestGuardRefusesToPutBackAnothersKey(t *testing.T) {
	for name, spoil := range map[string]func(*View, *PutBack){
		"another led last":             func(v *View, _ *PutBack) { v.Store.Back.LeaderEpoch.Holder = "c" },
		"another server did":           func(v *View, _ *PutBack) { v.Fencer.Revision = 139 },
		"it is a standby":              func(v *View, _ *PutBack) { v.Local.Role = RoleStandby },
		"the key is newer":             func(v *View, _ *PutBack) { v.Store.Cluster.Leader.ModRevision = storeRev },
		"its time is over":             func(v *View, _ *PutBack) { v.Fencer.Until = testNow },
		"the leader epoch is no newer": func(_ *View, a *PutBack) { a.LeaderEpoch.Epoch = 2 },
	} {
		v := deposed()
		p := Decide(v)
		act, ok := p.Actions[0].(PutBack)
		if !ok || Violation(v, p) != "" {
			t.Fatalf("plan %s: %s", p, Violation(v, p))
		}
		spoil(&v, &act)
		p.Actions[0] = act
		if Violation(v, p) == "" {
			t.Errorf("%s: not refused", name)
		}
	}
}

func TestWentBack(t *testing.T) {
	before := LeaderEpoch{ModRevision: 40}
	for name, c := range map[string]struct {
		now      LeaderEpoch
		revision int64
		want     bool
	}{
		"the same":                                    {before, 50, false},
		"a later leader epoch":                        {LeaderEpoch{ModRevision: 60}, 60, false},
		"an older copy":                               {LeaderEpoch{ModRevision: 30}, 35, true},
		"an older copy that has caught up":            {LeaderEpoch{ModRevision: 30}, 90, true},
		"a copy from before there was a leader epoch": {LeaderEpoch{}, 10, true},
		"a new, empty store":                          {LeaderEpoch{}, 1, true},
		"somebody deleted the keys":                   {LeaderEpoch{}, 55, false},
	} {
		if got := rolledBack(before, 50, c.now, c.revision); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

// What the store has forgotten others may still know: which timelines there were, and for how long the last leader lease was good.
func TestWhatAnOlderStoreHasForgottenCounts(t *testing.T) {
	v := formerLeader()
	v.Store.Back.LeaderEpoch.TTL = 5 * testTTL
	if got := v.vacancyWait(); got < 5*testTTL {
		t.Errorf("the last leader is waited for for %s, and its lease was for %s", got, 5*testTTL)
	}
	v.Store.Cluster.LeaderEpoch.TTL = 9 * testTTL
	if got := v.vacancyWait(); got < 9*testTTL {
		t.Errorf("the holder of the old key is waited for for %s, and its lease was for %s", got, 9*testTTL)
	}
	v.Store.Cluster.Members[1].Timeline = 7
	if got := nextLeaderEpoch(&v).NextTimeline; got != 8 {
		t.Errorf("timeline %d is reserved, and another member is on 7", got)
	}
	if _, keep := LeaderEpochToKeep(&v); keep {
		t.Error("the next life of the agent is to believe the older leader epoch")
	}
	v.Now = v.Store.Back.At + (staleKeyTTLs+1)*testTTL
	if _, keep := LeaderEpochToKeep(&v); !keep {
		t.Error("a leader epoch that nobody put right is never believed")
	}
}

// In a pause a server that went down for a switchover comes back, unless its history parted from the leader's meanwhile.
func TestADivergedServerStaysDownInAPause(t *testing.T) {
	v := downStandby()
	v.Local.Signal, v.Local.CleanShutdown, v.Local.Timeline = false, Yes, 1
	v.Store.Cluster.Release = Release{Name: v.Self.Name, Checkpoint: 90, Timeline: 1, ModRevision: leaderRev}
	v.Local.DivergenceFor = v.Store.Cluster.Leader.ModRevision
	for d, comesBack := range map[Divergence]bool{DivergenceNone: true, DivergenceRewind: false, DivergenceClone: false} {
		if v.Local.Divergence = d; handedOver(&v) != comesBack {
			t.Errorf("divergence %d: comes back: %t", d, !comesBack)
		}
	}
}
