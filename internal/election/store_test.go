package election

import (
	"testing"
	"time"
)

// The vacancy decides whether a key that is gone may be taken (docs/safety.md, hole 5), so what is
// believed about the key that went is tested case by case.
func TestTheVacancyIsThatOfTheKeyThatWentLast(t *testing.T) {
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
			name: "a key that is there is no vacancy", before: Vacancy{Since: 1, Revision: 7}, from: gone, to: led,
			want: Vacancy{},
		},
		{
			name: "the key that was seen last is the one that went", from: led, to: gone, vanished: key(7, 70),
			want: Vacancy{Since: now, Revision: 7, Lease: 70},
		},
		{
			name: "a Patroni's key went", from: theirs, to: gone, vanished: key(7, 70),
			want: Vacancy{Since: now, Revision: 7, Lease: 70, Patroni: "a"},
		},
		{
			name: "a newer key came and went after a Patroni's", from: theirs, to: gone, vanished: key(9, 90),
			want: Vacancy{Since: now, Revision: 9, Lease: 90},
		},
		{
			name: "a newer key came and went between two looks", from: led, to: gone, vanished: key(9, 90),
			want: Vacancy{Since: now, Revision: 9, Lease: 90},
		},
		{
			name: "somebody led since a key went of which nothing was known", before: Vacancy{Since: 1}, from: gone,
			to:   Cluster{ClusterID: 1, LeaderEpoch: LeaderEpoch{Epoch: 4, Lease: 90, ModRevision: 9}},
			want: Vacancy{Since: now, Revision: 9, Lease: 90},
		},
		{
			name: "somebody led since, and news of that deletion has not come yet", from: led, vanished: key(7, 70),
			to:   Cluster{ClusterID: 1, LeaderEpoch: LeaderEpoch{Epoch: 4, Lease: 90, ModRevision: 9}},
			want: Vacancy{Since: now, Revision: 9, Lease: 90},
		},
		{
			name: "the store has forgotten what it deleted, and its word still counts", from: led, vanished: key(0, 0),
			to:   Cluster{ClusterID: 1, LeaderEpoch: LeaderEpoch{Epoch: 3, Lease: 70, ModRevision: 7}},
			want: Vacancy{Since: now},
		},
		{
			name: "it has forgotten the leader epoch as well, so only time counts", from: led, to: gone, vanished: key(0, 0),
			want: Vacancy{Since: now, Replaced: true},
		},
		{
			name: "a vacancy goes on from snapshot to snapshot", before: Vacancy{Since: 5, Revision: 7, Lease: 70, LeaseGone: No},
			from: gone, to: gone, want: Vacancy{Since: 5, Revision: 7, Lease: 70, LeaseGone: No},
		},
		{
			name: "at the first look the leader epoch tells the lease", to: gone,
			want: Vacancy{Since: now, Lease: 60},
		},
		{
			name: "an older copy of the store knows nothing about old leases either",
			from: Cluster{ClusterID: 1, Leader: led.Leader, LeaderEpoch: LeaderEpoch{Epoch: 4, ModRevision: 7}}, to: Cluster{ClusterID: 1, LeaderEpoch: LeaderEpoch{Epoch: 3, Lease: 60, ModRevision: 5}},
			want: Vacancy{Since: now, Replaced: true},
		},
		{
			name: "another store knows nothing about old leases", from: led,
			to:   Cluster{ClusterID: 2, LeaderEpoch: LeaderEpoch{Epoch: 3, Lease: 60}},
			want: Vacancy{Since: now, Replaced: true},
		},
	}
	for _, r := range rows {
		t.Run(r.name, func(t *testing.T) {
			s := Store{Cluster: r.from, Vacancy: r.before}
			if s.Take(&r.to, r.vanished, now); s.Vacancy != r.want {
				t.Errorf("got %+v, want %+v", s.Vacancy, r.want)
			}
		})
	}
}

// A proof of the leader key may be newer than the watch, and older.
func TestAProofOfTheLeaderKeyCountsIfItIsNewer(t *testing.T) {
	led := Leader{Present: true, Name: "a", ModRevision: 7, Lease: 70}
	s := Store{}
	s.Take(&Cluster{Revision: 10, Leader: led}, nil, 1)
	if s.TakeProof(Leader{}, 10, 2) || s.Cluster.Leader != led {
		t.Errorf("an older proof counts: %+v", s.Cluster.Leader)
	}
	if !s.TakeProof(Leader{}, 12, 3) || s.Cluster.Leader.Present || s.Vacancy != (Vacancy{Since: 3}) {
		t.Errorf("a newer proof does not count: %+v, vacant %+v", s.Cluster.Leader, s.Vacancy)
	}
	// The watch is behind the proof, which is no store that went back in time.
	if s.Take(&Cluster{Revision: 11, Leader: led}, nil, 4) {
		t.Error("a late watch counts as an older copy of the store")
	}
}

// Who led, and over whom, is remembered for the time when nobody does.
func TestTheLastLeaderIsRemembered(t *testing.T) {
	s := Store{}
	for i, name := range []string{"a", "b", "b", ""} {
		s.Take(&Cluster{Revision: int64(i), Leader: Leader{Present: name != "", Name: name}, Members: make([]Member, len(name))}, nil, 1)
	}
	if s.LastLeader != "b" || s.PreviousLeader != "a" || len(s.LastMembers) != 1 {
		t.Errorf("got %s after %s, over %d", s.LastLeader, s.PreviousLeader, len(s.LastMembers))
	}
}

// A Patroni writes the sync key only when it wants another set. Nobody could vote against it, and nobody could lead without votes
// (seed 72057594037928524).
func TestAQuorumConfigurationEndsWhenAPatroniLeads(t *testing.T) {
	for name, c := range map[string]struct {
		leader Leader
		counts bool
	}{
		"the key of the leader epoch": {Leader{Present: true, Name: "a", ModRevision: 10, Lease: 1}, true},
		"a Patroni's key":             {Leader{Present: true, Name: "a", ModRevision: 20, Lease: 2}, false},
		"a key before the sync key":   {Leader{Present: true, Name: "a", ModRevision: 12, Lease: 1}, true},
		"a key written by hand":       {Leader{Present: true, Name: "a", ModRevision: 20}, true},
	} {
		var s Store
		for _, leader := range []Leader{c.leader, {}} {
			s.Take(&Cluster{
				Revision: s.Revision + 20, Leader: leader, LeaderEpoch: LeaderEpoch{Epoch: 1, Holder: "a", ModRevision: 10, Lease: 1},
				Sync: SyncState{Leader: "a", Standbys: []string{"b"}, ModRevision: 15, QuorumConfig: &QuorumConfig{Epoch: 1}},
			}, nil, 1)
			if got := s.Cluster.Sync.QuorumConfig != nil; got != c.counts {
				t.Errorf("%s, present %t: counts %t", name, leader.Present, got)
			}
		}
	}
}

func TestAQuorumConfigurationOutlastsALeaderEpochThatWasDeleted(t *testing.T) {
	var s Store
	s.Take(&Cluster{
		Revision: 30, Leader: Leader{Present: true, Name: "a", ModRevision: 20, Lease: 1},
		Sync: SyncState{Leader: "a", ModRevision: 15, QuorumConfig: &QuorumConfig{Epoch: 1}},
	}, nil, 1)
	if s.Cluster.Sync.QuorumConfig == nil {
		t.Error("the leader is taken for a Patroni, and would be replaced by time")
	}
}

// Who writes a name into the leader key to force a failover left a synchronous cluster without a primary for good (seed 72057594037927936).
func TestVotesCountAfterAKeyThatWasWrittenByHand(t *testing.T) {
	var v View
	for _, leader := range []Leader{{Present: true, Name: "b", ModRevision: 20}, {}} {
		v.Store.Take(&Cluster{
			Revision: v.Store.Revision + 20, Leader: leader, LeaderEpoch: LeaderEpoch{Epoch: 1, Holder: "a", ModRevision: 10, Lease: 1},
			Sync: SyncState{Leader: "a", Standbys: []string{"b"}, ModRevision: 15, QuorumConfig: &QuorumConfig{Epoch: 1}},
		}, nil, 1)
	}
	if _, counts := v.votingQuorumConfig(); !counts || vacancyProven(&v) {
		t.Errorf("votes count: %t; the last leader is known to be silent: %t", counts, vacancyProven(&v))
	}
}
