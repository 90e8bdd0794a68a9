package election

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// The vacancy determines whether a deleted key may be acquired (docs/concepts/safety.md, hazard 5), so each case is tested.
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
	if _, counts := v.votingQuorumConfig(); !counts || vacancyProven(&v) {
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
