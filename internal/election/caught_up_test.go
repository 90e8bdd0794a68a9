package election

import (
	"slices"
	"testing"
)

func TestOnlyWhoIsKnownToBeLevelMayConfirmAtOnce(t *testing.T) {
	level := Level{Epoch: 4, Names: []string{"b"}}
	for _, tc := range []struct {
		name  string
		level Level
		with  func(*View)
		want  []string
	}{
		{"its voters", level, func(*View) {}, []string{"c"}},
		{"after a clean stop of which it has everything", Level{Epoch: 4, All: true}, func(*View) {}, nil},
		{"of an earlier leader epoch", Level{Epoch: 3, All: true, Names: []string{"b"}}, func(*View) {}, []string{"b", "c"}},
		{"of another one's leader epoch", level, func(v *View) { v.Store.Cluster.LeaderEpoch.Holder = "c" }, []string{"b", "c"}},
		{"handed over by the last leader", Level{}, func(v *View) {
			v.Store.Cluster.Release = Release{ModRevision: v.Own.Revision, Checkpoint: 100}
		}, nil},
		{"released by a leader that crashed", Level{}, func(v *View) {
			v.Store.Cluster.Release = Release{ModRevision: v.Own.Revision}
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

func TestWhatALeaderEpochBeginsWith(t *testing.T) {
	for _, tc := range []struct {
		name string
		with func(*View, *Release)
		want bool
	}{
		{"everything of a clean stop", func(*View, *Release) {}, true},
		{"not all of it", func(v *View, rel *Release) { rel.Checkpoint = v.Local.LSN + 1 }, false},
		{"another history", func(_ *View, rel *Release) { rel.Timeline++ }, false},
		{"a crash", func(_ *View, rel *Release) { rel.Checkpoint = 0 }, false},
		{"the release of an earlier leader", func(_ *View, rel *Release) { rel.LeaderRevision-- }, false},
		{"no release at all", func(_ *View, rel *Release) { *rel = Release{} }, false},
	} {
		v := healthyStandby()
		v.Store.Vacancy.Revision = 50
		rel := Release{LeaderRevision: 50, Checkpoint: v.Local.LSN, Timeline: v.Local.Timeline}
		tc.with(&v, &rel)
		v.Store.Cluster.Release = rel
		if got := LevelOfAcquisition(v, 7); got.All != tc.want || got.Epoch != 7 || got.Names != nil {
			t.Errorf("%s: %+v", tc.name, got)
		}
	}
	took := LevelOfTakeover(TakeOver{LeaderEpoch: LeaderEpoch{Epoch: 8}, Votes: []Vote{{Name: "b"}, {Name: "c"}}})
	if took.Epoch != 8 || took.All || !slices.Equal(took.Names, []string{"b", "c"}) {
		t.Errorf("by votes: %+v", took)
	}
}

func TestWhoIsAheadOfALeaderWaitsForItsPromotion(t *testing.T) {
	for _, tc := range []struct {
		name       string
		upstream   string
		inRecovery Tristate
		own        LSN
		with       func(*View)
		want       bool
	}{
		{"ahead of one that is not promoted", "a", Yes, 101, func(*View) {}, true},
		{"level with it", "a", Yes, 100, func(*View) {}, false},
		{"ahead of one that is", "a", No, 101, func(*View) {}, false},
		{"ahead of a standby in a cascade", "c", Yes, 101, func(*View) {}, false},
		{"in a standby cluster, whose leader is never promoted", "a", Yes, 101, func(v *View) { v.Policy.StandbyCluster = true }, false},
	} {
		v := healthyStandby()
		v.Store.Cluster.Leader.Name = "a"
		tc.with(&v)
		if got := TooEarlyToFollow(v, tc.upstream, tc.inRecovery, tc.own, 100); got != tc.want {
			t.Errorf("%s: %t", tc.name, got)
		}
	}
}
