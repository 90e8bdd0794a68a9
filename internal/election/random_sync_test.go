package election

import (
	"time"

	"pgregory.net/rapid"

	"github.com/pgha/pgha/internal/base/pgstate"
)

func anySet(t *rapid.T) VoterSet {
	s := chance(t, "set", setOf(1, "b", "c"), setOf(1, "b"), setOf(2, "b", "c"), setOf(1, "a", "c"),
		inheriting(2, "b", "c"), inheriting(1, "a", "b"), setOf(1, "c", "d"))
	if chance(t, "recloned", false, false, false, true) {
		s.Voters = append([]pgstate.Voter{}, s.Voters...)
		s.Voters[0].Data = "fresh"
	}
	return s
}

func anySyncState(t *rapid.T) SyncState {
	if chance(t, "no sync", true, false, false) {
		return SyncState{}
	}
	s := SyncState{Leader: chance(t, "sync leader", "a", "a", "b", "c"), ModRevision: syncRev}
	if chance(t, "by a Patroni", false, false, true) {
		s.Standbys, s.Quorum = chance(t, "voters", []string{"b", "c"}, []string{"b"}, []string{"a", "c"},
			nil), chance(t, "quorum", 0, 1)
		return s
	}
	e := &QuorumConfig{Epoch: chance(t, "published in", uint64(1), 1, 4), LeaderData: chance(t, "leader data", dataOf(s.Leader), dataOf(s.Leader), "fresh")}
	// The last published set is always the leader's own, which commits wait for. Commits never wait for the leader
	// itself (inheritedSync, handOverSync, wantedSet), so a set that contains it must be inherited.
	names := func(set VoterSet) bool { _, in := set.Voter(s.Leader); return in }
	if n := rapid.IntRange(0, 3).Draw(t, "sets"); n > 0 {
		for range n - 1 {
			set := anySet(t)
			if names(set) {
				set.Wait = 0
			}
			e.Sets = append(e.Sets, set)
		}
		e.Sets = append(e.Sets,
			rapid.Custom(anySet).Filter(func(set VoterSet) bool { return set.Wait > 0 && !names(set) }).Draw(t,
				"own set"))
	}
	if len(e.Sets) == 1 {
		s.Standbys, s.Quorum = e.Sets[0].Names(), e.Sets[0].Quorum-1
	}
	s.QuorumConfig = e
	return s
}

func anySetting(t *rapid.T) pgstate.SyncSetting {
	return chance(t, "setting", pgstate.SyncSetting{}, anyOf(1, "b", "c"), anyOf(1, "a", "c"), anyOf(2, "b", "c"),
		pgstate.SyncSetting{Wait: 1, Names: []string{"c"}}, anyOf(1, StrictPlaceholder))
}

func anyVote(t *rapid.T, name string) Vote {
	v := voteOf(name, chance(t, "vote lsn", pgstate.LSN(100), 99, 101))
	v.Epoch, v.LeaderRevision = chance(t, "vote epoch", uint64(1), 1, 4), chance(t, "vote against", int64(leaderRev),
		leaderRev, 20, 95)
	v.Data, v.Timeline = chance(t, "vote data", v.Data, v.Data, "fresh"), chance(t, "vote timeline", pgstate.Timeline(1), 1, 2, 3)
	if chance(t, "withdrawn", false, false, false, true) {
		return Vote{Name: name, ModRevision: v.ModRevision}
	}
	return v
}

// anySynchronous draws the parts of a View that concern the synchronous modes and failsafe mode.
func anySynchronous(t *rapid.T, v *View) {
	c := &v.Store.Cluster
	c.Sync = anySyncState(t)
	for i := range c.Members {
		m := &c.Members[i]
		m.DataID = chance(t, "member data", dataOf(m.Name), dataOf(m.Name), dataOf(m.Name), "fresh", "")
		m.Tags.NoSync = chance(t, "nosync", false, false, false, true)
	}
	for _, name := range []string{"b", "c"} {
		if chance(t, "votes", true, false) {
			c.Votes = append(c.Votes, anyVote(t, name))
		}
	}
	if chance(t, "leader epoch of the leader", true, true, false) {
		c.LeaderEpoch.ModRevision, c.LeaderEpoch.Epoch = leaderRev, 1
	}
	if c.LeaderEpoch.Epoch != 0 && c.Sync.Leader != "" && chance(t, "its sync key", true, false) {
		c.LeaderEpoch.Holder = c.Sync.Leader
	}
	c.LeaderEpoch.ParentTimeline = chance(t, "parent", pgstate.Timeline(0), 1, 2)
	c.FailsafeRev = chance(t, "failsafe revision", int64(0), 60)
	v.Policy.Sync = SyncPolicy{
		Mode: chance(t, "mode", SyncOff, SyncOn, SyncQuorum), Strict: chance(t, "strict", false, true),
		Nodes:      chance(t, "nodes", 0, 1, 2),
		MaximumLag: chance(t, "sync lag", uint64(0), 10), FailoverTimeout: testFailoverTimeout,
		TimeOnly: chance(t, "time only", false, false, false, true),
	}
	c.Sync.Waiver = chance(t, "waiver", "", "", WaiverRequest)
	v.Local.DataID = chance(t, "own data", dataOf("b"), dataOf("b"), dataOf("b"), "fresh", "")
	v.Local.Sync = pgstate.LocalSync{
		Known: chance(t, "sync known", true, true, false), Setting: anySetting(t),
		Foreign: chance(t, "foreign", false, false, true),
		Applied: chance(t, "applied", true, false), Barrier: chance(t, "barrier", pgstate.LSN(0), 90, 101),
	}
	v.Local.Streamed = []Streamed{{Name: "a", At: anyInstant(t, "a streamed")}, {Name: "c", At: anyInstant(t, "c streamed")}}
	if chance(t, "frozen", true, false) {
		v.Local.Freeze = Freeze{
			Recorded: chance(t, "recorded", true, true, false), Epoch: chance(t, "frozen in", uint64(1), 1, 4),
			LeaderRevision: chance(t, "frozen against", int64(leaderRev), leaderRev, 20, 95),
			Proven:         chance(t, "proven", true, false),
			Timeline:       chance(t, "frozen timeline", pgstate.Timeline(1), 1, 2, 0),
			LSN:            chance(t, "frozen lsn", pgstate.LSN(100), 100, 0), Since: anyInstant(t, "frozen since"),
			VoteSent: chance(t, "vote sent", true, false), Abandoned: chance(t, "abandoned", 0, 1, 9),
			LastThaw: anyInstant(t, "thawed"),
		}
	}
	v.LeaderHeartbeat = LeaderHeartbeat{Revision: chance(t, "asked", int64(leaderRev), leaderRev, 95), LastResponseAt: anyInstant(t, "heard"), Missed: chance(t, "silent", 0, 3, 9)}
	for i := range v.Probes.Responses {
		v.Probes.Responses[i].Lost = chance(t, "lost", int64(0), leaderRev)
	}
	v.Store.SyncWrite = SyncWrite{Sent: chance(t, "sync sent", false, true), Over: chance(t, "sync sent over", int64(0), syncRev)}
	v.Racing = chance(t, "racing", false, true)
	v.Fencer.PromiseUntil = testNow + chance(t, "promise", -time.Second, -time.Second, time.Second)
	v.LeaderLease.Promised = chance(t, "promised at", 0, 0, v.LeaderLease.Sent+time.Second)
	if !v.LeaderLease.Held() {
		v.LeaderLease.Promised = 0
	}
	v.Failsafe = FailsafeRound{DoneAt: anyInstant(t, "round"), InFlight: chance(t, "asking", false, true)}
}
