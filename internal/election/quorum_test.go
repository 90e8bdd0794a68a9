package election

import (
	"slices"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// quorumConfigOf returns a quorum configuration with one set.
func quorumConfigOf(quorum int, names ...string) *QuorumConfig {
	set := VoterSet{Wait: len(names) + 1 - quorum, Quorum: quorum}
	for _, n := range names {
		set.Voters = append(set.Voters, pgstate.Voter{Name: n, Data: "data-" + n})
	}
	return &QuorumConfig{Epoch: 1, LeaderData: "data-a", Sets: []VoterSet{set}}
}

// A primary that has lost its setting must start with one under which no published quorum can miss a commit.
func TestPublishedSetting(t *testing.T) {
	inherited := quorumConfigOf(2, "b", "c")
	inherited.Sets[0].Wait = 0
	rows := []struct {
		name string
		sync SyncState
		mode SyncMode
		want pgstate.SyncSetting
	}{
		{name: "no sync key"},
		{
			name: "the published set", sync: SyncState{Leader: "a", QuorumConfig: quorumConfigOf(2, "b", "c")},
			mode: SyncQuorum,
			want: pgstate.SyncSetting{Any: true, Wait: 1, Names: []string{"b", "c"}},
		},
		{
			name: "an inherited set", sync: SyncState{Leader: "a", QuorumConfig: inherited}, mode: SyncQuorum,
			want: pgstate.SyncSetting{Any: true, Wait: 1, Names: []string{"b", "c"}},
		},
		{
			name: "all selected standbys", sync: SyncState{Leader: "a", QuorumConfig: quorumConfigOf(1, "b", "c")},
			mode: SyncOn,
			want: pgstate.SyncSetting{Wait: 2, Names: []string{"b", "c"}},
		},
		{
			name: "a list written by Patroni", sync: SyncState{Leader: "a", Standbys: []string{"b", "c"}, Quorum: 1},
			mode: SyncQuorum,
			want: pgstate.SyncSetting{Any: true, Wait: 1, Names: []string{"b", "c"}},
		},
		{name: "only the leader may lead", sync: SyncState{Leader: "a", QuorumConfig: &QuorumConfig{Epoch: 1}}, mode: SyncQuorum},
	}
	for _, r := range rows {
		t.Run(r.name, func(t *testing.T) {
			got := PublishedSetting(r.sync, r.mode)
			if !got.Equal(r.want) {
				t.Errorf("got %s, want %s", got, r.want)
			}
			if r.sync.QuorumConfig == nil {
				return
			}
			for _, s := range r.sync.QuorumConfig.Sets {
				if got.Wait+s.Quorum <= len(s.Voters) {
					t.Errorf("%d acknowledgments and %d votes of %d need not intersect", got.Wait, s.Quorum,
						len(s.Voters))
				}
			}
		})
	}
}

func TestMayBeAhead_ExcludesCaughtUpMembers(t *testing.T) {
	level := CaughtUp{Epoch: 4, Names: []string{"b"}}
	for _, tc := range []struct {
		name  string
		level CaughtUp
		with  func(*View)
		want  []string
	}{
		{"counted voters", level, func(*View) {}, []string{"c"}},
		{"clean shutdown with all WAL received", CaughtUp{Epoch: 4, All: true}, func(*View) {}, nil},
		{"earlier leader epoch", CaughtUp{Epoch: 3, All: true, Names: []string{"b"}}, func(*View) {}, []string{"b", "c"}},
		{"epoch of another member", level, func(v *View) { v.Store.Cluster.LeaderEpoch.Holder = "c" }, []string{"b", "c"}},
		{"handover from the previous leader", CaughtUp{}, func(v *View) {
			v.Store.Cluster.Release = Release{ModRevision: v.LeaderLease.Revision, Checkpoint: 100}
		}, nil},
		{"released by a leader that crashed", CaughtUp{}, func(v *View) {
			v.Store.Cluster.Release = Release{ModRevision: v.LeaderLease.Revision}
		}, []string{"b", "c"}},
	} {
		v := healthyLeader()
		v.Store.Cluster.LeaderEpoch.Epoch, v.Store.Cluster.LeaderEpoch.Holder, v.Store.Cluster.Release = 4, v.Self.Name, Release{}
		tc.with(&v)
		if got := tc.level.MayBeAhead(v, []string{"b", "c"}); !slices.Equal(got, tc.want) {
			t.Errorf("%s: %v may be ahead, want %v", tc.name, got, tc.want)
		}
	}
}

func TestCaughtUp_AtStartOfEpoch(t *testing.T) {
	for _, tc := range []struct {
		name string
		with func(*View, *Release)
		want bool
	}{
		{"all WAL of a clean shutdown", func(*View, *Release) {}, true},
		{"WAL missing", func(v *View, rel *Release) { rel.Checkpoint = v.Local.LSN + 1 }, false},
		{"different timeline", func(_ *View, rel *Release) { rel.Timeline++ }, false},
		{"a crash", func(_ *View, rel *Release) { rel.Checkpoint = 0 }, false},
		{"the release of an earlier leader", func(_ *View, rel *Release) { rel.LeaderRevision-- }, false},
		{"no release record", func(_ *View, rel *Release) { *rel = Release{} }, false},
	} {
		v := healthyStandby()
		v.Store.Vacancy.Revision = 50
		rel := Release{LeaderRevision: 50, Checkpoint: v.Local.LSN, Timeline: v.Local.Timeline}
		tc.with(&v, &rel)
		v.Store.Cluster.Release = rel
		if got := CaughtUpAtAcquisition(v, 7); got.All != tc.want || got.Epoch != 7 || got.Names != nil {
			t.Errorf("%s: %+v", tc.name, got)
		}
	}
	took := CaughtUpAtQuorumFailover(QuorumFailover{LeaderEpoch: LeaderEpoch{Epoch: 8}, Votes: []Vote{{Name: "b"}, {Name: "c"}}})
	if took.Epoch != 8 || took.All || !slices.Equal(took.Names, []string{"b", "c"}) {
		t.Errorf("quorum failover: %+v", took)
	}
}

func TestTooEarlyToFollow_AheadOfUnpromotedLeader(t *testing.T) {
	for _, tc := range []struct {
		name       string
		upstream   string
		inRecovery pgstate.Tristate
		own        pgstate.LSN
		with       func(*View)
		want       bool
	}{
		{"ahead of an unpromoted leader", "a", pgstate.Yes, 101, func(*View) {}, true},
		{"same position as the leader", "a", pgstate.Yes, 100, func(*View) {}, false},
		{"ahead of a promoted leader", "a", pgstate.No, 101, func(*View) {}, false},
		{"ahead of a standby in a cascade", "c", pgstate.Yes, 101, func(*View) {}, false},
		{"in a standby cluster, whose leader is never promoted", "a", pgstate.Yes, 101, func(v *View) { v.Policy.StandbyCluster = true }, false},
	} {
		v := healthyStandby()
		v.Store.Cluster.Leader.Name = "a"
		tc.with(&v)
		if got := TooEarlyToFollow(v, tc.upstream, tc.inRecovery, tc.own, 100, false); got != tc.want {
			t.Errorf("%s: %t", tc.name, got)
		}
		if got := TooEarlyToFollow(v, tc.upstream, tc.inRecovery, 100, 100, tc.own > 100); got != tc.want {
			t.Errorf("%s, by an incomplete record: %t", tc.name, got)
		}
	}
}
