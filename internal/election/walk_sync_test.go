package election

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// voterStates lists the possible states of a voter's freeze record and vote key.
var voterStates = []func(*View){
	func(*View) {},
	func(v *View) {
		v.Local.Freeze = Freeze{Recorded: true, Epoch: 1, LeaderRevision: leaderRev, Since: testNow - time.Second}
	},
	func(v *View) {
		v.Local.Freeze = Freeze{
			Recorded: true, Epoch: 1, LeaderRevision: leaderRev, Proven: true, Timeline: 1, LSN: 100,
			Since: testNow - 3*time.Second, VoteSent: true,
		}
	},
	func(v *View) {
		v.Local.Freeze = Freeze{
			Recorded: true, Epoch: 1, LeaderRevision: leaderRev, Proven: true, Timeline: 1, LSN: 100,
			Since: testNow - time.Second, VoteSent: true,
		}
		cast(v, voteOf("b", 100), voteOf("c", 90))
	},
	func(v *View) { cast(v, voteOf("b", 100)) },
	func(v *View) { cast(v, Vote{Name: "b", ModRevision: 80}) },
}

// quorumConfigs lists the possible values of the sync key.
var quorumConfigs = []SyncState{
	{},
	syncOf(setOf(1, "b", "c")),
	syncOf(setOf(1, "b", "c"), setOf(1, "b", "d")),
	syncOf(),
	{Leader: "a", Quorum: 1, Standbys: []string{"b", "c"}},
	{Leader: "b", QuorumConfig: &QuorumConfig{Epoch: 1, LeaderData: dataOf("b"), Sets: []VoterSet{setOf(1, "a", "c")}}},
	{Leader: "b", Standbys: []string{"a", "c"}, Quorum: 1},
}

// TestDecide_ExhaustiveVoter combines every voter state with every state of the key, the leader lease and the server.
func TestDecide_ExhaustiveVoter(t *testing.T) {
	views, hit := 0, make(map[RuleID]bool)
	walk([]DataState{DataCluster}, []bool{true, false}, func(l Local) {
		for key := range keyStates {
			for own := range leaderLeaseStates {
				for _, sync := range quorumConfigs {
					for i, state := range voterStates {
						v := lostVoter()
						l.DataID, l.Sync = dataOf("b"), pgstate.LocalSync{Known: true, Setting: anyOf(1, "a", "c"), Applied: i%2 == 0, Barrier: 90}
						v.Local = l
						walkKey(&v, key)
						if key == keyOther { // the leader that the votes are against; keyOtherStarting is a Patroni leader
							v.Store.Cluster.Leader.ModRevision = leaderRev
						}
						walkLeaderLease(&v, own)
						publish(&v, sync)
						if sync.Leader == "" {
							v.Store.Cluster.Sync = SyncState{}
						}
						if sync.Leader == "b" && v.Store.Cluster.LeaderEpoch.Epoch != 0 {
							v.Store.Cluster.LeaderEpoch.Holder = "b"
						}
						state(&v)
						if i%2 == 1 {
							probeLost(&v, "c")
						}
						for mask := range 8 {
							w := v
							w.Policy.Pause, w.Stopping, w.Policy.Sync.TimeOnly = mask&1 != 0, mask&2 != 0, mask&4 != 0
							views++
							p, ok := mustBeSound(t, w)
							if !ok {
								t.Fatalf("after %d views", views)
							}
							hit[p.Rule] = true
						}
					}
				}
			}
		}
	})
	for _, id := range []RuleID{
		"freeze.acquire", "freeze.vote", "freeze.prove", "freeze.withdraw", "freeze.thaw", "freeze.probe", "freeze.freeze", "freeze.start", "stop.withdraw_vote",
		"race.wait_votes", "leader.promote", "leader.crash_release",
	} {
		if !hit[id] {
			t.Errorf("the walk never reached %s", id)
		}
	}
	t.Logf("%d views, %d rules", views, len(hit))
}
