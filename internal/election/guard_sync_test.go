package election

import (
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// TestGuard_RejectsLossOfCommits mutates a plan or a View for each invariant of the synchronous modes and of failsafe
// mode. The unmodified View is the control.
func TestGuard_RejectsLossOfCommits(t *testing.T) {
	one := func(sets ...VoterSet) Action { return WriteSync{State: syncOf(sets...)} }
	over := wonFailover(leaderRev, voteOf("b", 100), voteOf("c", 90))[0]
	same := func(*View) {}
	promotable := func() View {
		v := syncLeader()
		toBePromoted(&v)
		return v
	}
	withdrawn := func() View {
		v := frozenVoter()
		cast(&v, Vote{Name: "b", ModRevision: 80})
		return v
	}
	replaced := func() View { v := winner(); epoch2(&v); return v }
	free := func() View { v := vacant(); v.Fencer.PromiseUntil = 0; return v }
	follow, start := Follow{Upstream: "c", ConnURL: urlOf("c")}, StartStandby{Upstream: "c"}
	for _, tc := range []struct {
		name   string
		view   func() View
		good   Action
		mutate func(*View)
		bad    Action
		want   string
	}{
		{"a set before its barrier (B3)", syncLeader, one(setOf(1, "b", "c")), func(v *View) { publish(v, syncOf()); v.Local.Sync.Barrier = 101 }, nil, "miss"},
		{"a set whose barrier was read with other data IDs (hazard 9)", syncLeader, one(setOf(1, "b", "c")), func(v *View) {
			publish(v, syncOf())
			v.Local.Sync.DataIDs = []pgstate.Voter{{Name: "b", Data: "old"}, {Name: "c", Data: "old"}}
		}, nil, "miss"},
		{"a set whose setting is not proven", syncLeader, one(setOf(1, "b", "c")), func(v *View) { publish(v, syncOf()); v.Local.Sync.Applied = false }, nil, "not proven"},
		{"a set replaced in one step (B14)", syncLeader, one(setOf(1, "b", "c"), setOf(1, "b")), same, one(setOf(1, "b")), "miss"},
		{"fewer votes than the setting needs (B20)", syncLeader, one(setOf(1, "b", "c")), same, one(inheriting(1, "b", "c")), "miss"},
		{"fewer votes than Patroni required, before the barrier", syncLeader, WriteSync{State: SyncState{Leader: "a", Quorum: 1, Standbys: []string{"b", "c"}}}, func(v *View) {
			publish(v, SyncState{Leader: "a", Quorum: 2, Standbys: []string{"b", "c"}})
			v.Local.Sync.Barrier = 101
		}, nil, "miss"},
		{"a set written by a non-leader", syncLeader, one(), func(v *View) { v.LeaderLease = LeaderLease{} }, nil, "not the leader"},
		{"a set that names another leader", syncLeader, one(), func(v *View) { v.Self.Name = "b" }, nil, "names another member"},
		{"a set for another data ID", syncLeader, one(), func(v *View) { v.Local.DataID = "fresh" }, nil, "data ID"},
		{"Patroni's fields describe one of two sets", syncLeader, one(setOf(1, "b", "c"), setOf(1, "b")), same, WriteSync{State: SyncState{
			Leader: "a", Standbys: []string{"b"},
			QuorumConfig: &QuorumConfig{Epoch: 1, LeaderData: dataOf("a"), Sets: []VoterSet{setOf(1, "b", "c"), setOf(1, "b")}},
		}}, "Patroni's fields"},
		{"no synchronous standby under a published set (B13)", syncLeader, SetSync{Setting: anyOf(1, "b", "c")}, same, SetSync{}, "miss"},
		{"commits that wait for too few (B13)", syncLeader, SetSync{Setting: anyOf(2, "b", "c")}, func(v *View) { publish(v, syncOf(setOf(2, "b", "c"))) }, SetSync{Setting: anyOf(1, "b", "c")}, "miss"},
		{"a wildcard setting", syncLeader, SetSync{Setting: anyOf(1, "b", "c")}, func(v *View) { publish(v, syncOf()) }, SetSync{Setting: anyOf(1, "*")}, "any standby"},
		{"a setting while the key may change (B21)", syncLeader, SetSync{Setting: anyOf(2, "b", "c")}, func(v *View) { v.Store.SyncWrite = SyncWrite{true, syncRev} }, nil, "still pending"},
		{"the key removed while the mode is on", func() View { v := syncLeader(); v.Policy.Sync.Mode = SyncOff; return v }, DeleteSync{}, func(v *View) { v.Policy.Sync.Mode = SyncOn }, nil, "mode is on"},
		{"a promotion without a setting (B4)", promotable, Promote{Sync: anyOf(1, "b", "c")}, same, Promote{}, "miss"},
		{"a start without a setting", func() View { v := syncLeader(); v.Local.Server = ServerDown; return v }, StartPrimary{}, func(v *View) { v.Local.Sync.Setting = pgstate.SyncSetting{} }, nil, "miss"},
		{"failover with one vote too few", winner, over, func(v *View) { publish(v, syncOf(setOf(1, "b", "c"), setOf(1, "b", "d"))) }, nil, "every published set"},
		{"failover without the local vote", winner, over, same, wonFailover(leaderRev, voteOf("c", 90))[0], "this member's vote"},
		{"failover by a member with less WAL (B18)", winner, over, func(v *View) { v.Local.Freeze.LSN = 80 }, nil, "more WAL than this member"},
		{"failover with a withdrawn vote (B1)", winner, over, func(v *View) { v.Store.Cluster.Votes[1] = Vote{Name: "c", ModRevision: 72} }, nil, "not in the store"},
		{"failover with a vote that was cast again", winner, over, func(v *View) { v.Store.Cluster.Votes[1].ModRevision++ }, nil, "not in the store"},
		{"failover with a vote from another data ID (B11)", winner, over, func(v *View) {
			publish(v, syncOf(VoterSet{Voters: []pgstate.Voter{{Name: "b", Data: dataOf("b")}, {Name: "c", Data: "fresh"}}, Wait: 1, Quorum: 2}))
		}, nil, "every published set"},
		{"failover in another leader epoch", winner, over, func(v *View) { v.Store.Cluster.LeaderEpoch.Epoch = 2 }, nil, "another leader epoch"},
		{"failover against another leader key", winner, over, expireLeader, nil, "current leader key"},
		{"failover against a Patroni leader", winner, over, func(v *View) { v.Store.Cluster.LeaderEpoch.ModRevision = 20 }, nil, "has succeeded"},
		{"failover after Patroni wrote the sync key (hazard 18)", winner, over, func(v *View) { v.Store.Cluster.Sync.QuorumConfig = nil }, nil, "no quorum configuration"},
		{"failover by a member that is not proven frozen", winner, over, func(v *View) { v.Local.Freeze.Proven = false }, nil, "is not frozen"},
		{"failover by the leader", winner, over, func(v *View) { v.LeaderLease = LeaderLease{Revision: 95} }, nil, "already has a leader lease"},
		{"failover without a lease", winner, over, func(v *View) { v.Lease = 0 }, nil, "has no lease"},
		{"failover with a vote from an abandoned timeline", winner, over, func(v *View) {
			v.Store.Cluster.LeaderEpoch.ParentTimeline, v.Store.Cluster.LeaderEpoch.NextTimeline = 0, 2
		}, nil, "abandoned timeline"},
		{"failover that drops the old quorums (B3)", winner, over, same, func() Action {
			o := over.(QuorumFailover)
			o.Sync = SyncState{Leader: "b", QuorumConfig: &QuorumConfig{Epoch: 2, LeaderData: dataOf("b"), Sets: []VoterSet{setOf(1, "a", "c")}}}
			return o
		}(), "drops the old quorums"},
		{"failover whose inherited quorum can miss the winner's WAL", winner, over, same, func() Action {
			o := wonFailover(leaderRev, voteOf("b", 100), voteOf("c", 90))[0].(QuorumFailover)
			o.Sync.QuorumConfig.Sets[0].Quorum = 1
			return o
		}(), "drops the old quorums"},
		{"failover that lists standbys in Patroni's fields", winner, over, same, func() Action {
			o := over.(QuorumFailover)
			o.Sync.Standbys = []string{"c"}
			return o
		}(), "lists standbys"},
		{"a vote before the freeze is proven (B10)", frozenVoter, CastVote{Vote: voteOf("b", 100)}, func(v *View) { v.Local.Freeze.Proven = false }, nil, "not proven frozen"},
		{"a vote below the end of WAL", frozenVoter, CastVote{Vote: voteOf("b", 100)}, same, CastVote{Vote: voteOf("b", 99)}, "end of the frozen WAL"},
		{"a vote with another data ID", frozenVoter, CastVote{Vote: voteOf("b", 100)}, func(v *View) { v.Local.DataID = "fresh" }, nil, "data ID"},
		{"a vote in another leader epoch", frozenVoter, CastVote{Vote: voteOf("b", 100)}, func(v *View) { v.Store.Cluster.LeaderEpoch.ModRevision = 95 }, nil, "another leader epoch"},
		{"a vote by a server that is down", frozenVoter, CastVote{Vote: voteOf("b", 100)}, func(v *View) { v.Local.Server = ServerDown }, nil, "not a running standby"},
		{"a thaw with an active vote", withdrawn, Thaw{}, func(v *View) { cast(v); v.Store.Cluster.Votes = []Vote{voteOf("b", 100)} }, nil, "vote is active"},
		{"a thaw with a vote in flight (B21)", withdrawn, Thaw{}, func(v *View) { v.Local.Freeze.VoteSent = true }, nil, "in flight"},
		{"a thaw without a leader", withdrawn, Thaw{}, expireLeader, nil, "no leader"},
		{"an unconditional withdrawal", winner, WithdrawVote{Revision: 71, LeaderRevision: leaderRev}, same, WithdrawVote{Revision: 71}, "without checking"},
		{"a frozen member that follows (B2)", replaced, follow, func(v *View) { v.Local.Freeze.LeaderRevision = 95 }, nil, "frozen against"},
		{"a frozen member that starts to follow (B2)", replaced, start, func(v *View) { v.Local.Freeze.LeaderRevision = 95 }, nil, "frozen against"},
		{"a member that follows with an active vote", replaced, follow, func(v *View) { v.Store.Cluster.LeaderEpoch.ModRevision = leaderRev }, nil, "against the current epoch"},
		{"a primary that freezes", frozenVoter, FreezeServer{}, func(v *View) { v.Local.Role = pgstate.RolePrimary }, nil, "refusing to freeze"},
		{"a broken promise (B16)", free, AcquireLeader{}, func(v *View) { v.Fencer.PromiseUntil = testNow + 1 }, nil, "promise"},
		{"the key of a synchronous cluster on lease expiry", free, AcquireLeader{}, func(v *View) { publish(v, syncOf(setOf(1, "b"))) }, nil, "lease expiry is not sufficient"},
		{"the key of a synchronous cluster under the old quorum configuration", free, AcquireLeader{}, func(v *View) { publish(v, syncOf(setOf(1, "b"))); v.Policy.Sync.TimeOnly = true }, nil, "belongs to another leader"},
		{"a handover under the old quorum configuration", syncLeader, HandOver{Candidate: "b", OfferRevision: 92, Sync: &SyncState{Leader: "b"}}, same, HandOver{Candidate: "b", OfferRevision: 92}, "remain the old leader"},
		{"a handover that omits the members with all commits", syncLeader, HandOver{Candidate: "b", OfferRevision: 92, Sync: &SyncState{Leader: "b"}}, same, HandOver{
			Candidate: "b", OfferRevision: 92,
			Sync: &SyncState{Leader: "b", QuorumConfig: &QuorumConfig{Epoch: 2, LeaderData: dataOf("b"), Sets: []VoterSet{setOf(1, "c")}}},
		}, "miss"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			v := tc.view()
			if why := Violation(v, Plan{Actions: []Action{tc.good}}); why != "" {
				t.Fatalf("the control is refused: %s", why)
			}
			tc.mutate(&v)
			bad := tc.bad
			if bad == nil {
				bad = tc.good
			}
			if why := Violation(v, Plan{Actions: []Action{bad}}); !strings.Contains(why, tc.want) || why == "" {
				t.Errorf("got %q, want a refusal that contains %q", why, tc.want)
			}
		})
	}
}

// TestQuorumCanMiss_AgreesWithCounting cross-checks the independent implementations of whether a quorum can miss a
// commit.
func TestQuorumCanMiss_AgreesWithCounting(t *testing.T) {
	names := []string{"b", "c", "d", "e", "f"}
	rapid.Check(t, func(t *rapid.T) {
		some := func(label string) []string {
			return rapid.SliceOfNDistinct(rapid.SampledFrom(names), 1, len(names), rapid.ID).Draw(t, label)
		}
		s := pgstate.SyncSetting{Any: true, Names: some("names")}
		s.Wait = rapid.IntRange(0, len(s.Names)+1).Draw(t, "wait")
		set := VoterSet{}
		for _, n := range some("voters") {
			set.Voters = append(set.Voters, pgstate.Voter{Name: n, Data: dataOf(n)})
		}
		set.Quorum = rapid.IntRange(1, len(set.Voters)).Draw(t, "quorum")
		if tried, counted := !quorumCanMiss(s, set), intersects(s, set, "a"); tried != counted {
			t.Fatalf("%s against %d of %v: enumerated %t, counted %t", s, set.Quorum, set.Voters, tried, counted)
		}
		if s.Wait > 0 && s.Wait <= len(s.Names) && quorumCanMissByCount(s, set) != quorumCanMiss(s, set) {
			t.Fatalf("%s against %d of %v: quorumCanMissByCount differs", s, set.Quorum, set.Voters)
		}
	})
}
