package election

import (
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
