package election

import (
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

const (
	syncRev             = 55
	testFailoverTimeout = 700 * time.Millisecond
)

func dataOf(name string) string { return "data-" + name }

// setOf returns a voter set that uses the members' test data IDs.
func setOf(wait int, names ...string) VoterSet {
	s := VoterSet{Wait: wait, Quorum: len(names) - wait + 1}
	for _, n := range names {
		s.Voters = append(s.Voters, pgstate.Voter{Name: n, Data: dataOf(n)})
	}
	return s
}

// inheriting returns an inherited set, which commits no longer wait for.
func inheriting(quorum int, names ...string) VoterSet {
	s := setOf(0, names...)
	s.Quorum = quorum
	return s
}

// anyOf returns the quorum-mode setting for a set.
func anyOf(wait int, names ...string) pgstate.SyncSetting {
	return pgstate.SyncSetting{Any: true, Wait: wait, Names: names}
}

// syncOf returns the sync key that member a publishes for these sets in leader epoch 1.
func syncOf(sets ...VoterSet) SyncState {
	s := SyncState{Leader: "a", QuorumConfig: &QuorumConfig{Epoch: 1, LeaderData: dataOf("a"), Sets: sets}}
	if len(sets) == 1 {
		s.Standbys, s.Quorum = sets[0].Names(), sets[0].Quorum-1
	}
	return s
}

// publish writes a sync key to the store.
func publish(v *View, s SyncState) {
	s.ModRevision = syncRev
	v.Store.Cluster.Sync = s
}

func synchronous(v View) View {
	v.Policy.Sync = SyncPolicy{Mode: SyncQuorum, Nodes: 1, FailoverTimeout: testFailoverTimeout}
	v.Local.DataID = dataOf(v.Self.Name)
	v.Store.Cluster.Members = slices.Clone(v.Store.Cluster.Members)
	for i := range v.Store.Cluster.Members {
		v.Store.Cluster.Members[i].DataID = dataOf(v.Store.Cluster.Members[i].Name)
	}
	publish(&v, syncOf(setOf(1, "b", "c")))
	return v
}

// syncLeader returns the View of member a, the healthy leader of b and c in quorum mode.
func syncLeader() View {
	v := synchronous(healthyLeader())
	v.Local.Sync = pgstate.LocalSync{Known: true, Setting: anyOf(1, "b", "c"), Applied: true, Barrier: 90}
	v.Local.Streamed = []Streamed{{Name: "b", At: testNow}, {Name: "c", At: testNow}}
	confirm(&v, v.Local.LSN)
	return v
}

// syncVoter returns the View of member b, which streams from a in quorum mode.
func syncVoter() View {
	v := synchronous(healthyStandby())
	v.LeaderHeartbeat = LeaderHeartbeat{Revision: leaderRev, LastResponseAt: testNow - 100*time.Millisecond}
	return v
}

// lostVoter returns the View of member b after a has exceeded the failover timeout.
func lostVoter() View {
	v := syncVoter()
	v.LeaderHeartbeat = LeaderHeartbeat{Revision: leaderRev, LastResponseAt: testNow - time.Second, Missed: lostAfter}
	return v
}

// probeLost adds probe responses in which the named members report that they have lost the leader.
func probeLost(v *View, lost ...string) {
	v.Probes = Probes{StartedAt: testNow - 150*time.Millisecond, DoneAt: testNow - 50*time.Millisecond}
	for _, m := range v.Store.Cluster.Members {
		if m.Name == v.Self.Name || m.Name == "a" {
			continue
		}
		p := Probe{Name: m.Name, Responded: true, Role: pgstate.RoleStandby, Timeline: 1, LSN: 100, Priority: 1}
		if slices.Contains(lost, m.Name) {
			p.Lost = leaderRev
		}
		v.Probes.Responses = append(v.Probes.Responses, p)
	}
}

// frozenVoter returns the View of member b just after it froze against a.
func frozenVoter() View {
	v := lostVoter()
	v.Local.Streaming, v.Local.Upstream, v.Local.UpstreamConnURL = false, "", ""
	v.Local.Freeze = Freeze{
		Recorded: true, Epoch: 1, LeaderRevision: leaderRev, Proven: true, Timeline: 1, LSN: 100,
		Since: testNow - 100*time.Millisecond,
	}
	return v
}

func voteOf(name string, lsn pgstate.LSN) Vote {
	return Vote{
		Name: name, Data: dataOf(name), Epoch: 1, LeaderRevision: leaderRev, Timeline: 1, LSN: lsn,
		ModRevision: 70 + int64(name[0]-'a'),
	}
}

// cast writes votes to the store.
func cast(v *View, votes ...Vote) {
	v.Store.Cluster.Votes = slices.Concat(v.Store.Cluster.Votes, votes)
}

// winner returns the View of member b, frozen, with its own vote and the vote of c.
func winner() View {
	v := frozenVoter()
	v.Local.Freeze.VoteSent = true
	cast(&v, voteOf("b", 100), voteOf("c", 90))
	return v
}

// expireLeader deletes the leader key and proves the vacancy.
func expireLeader(v *View) {
	v.Store.Cluster.Leader = Leader{}
	v.Store.Vacancy = Vacancy{Since: testNow - 500*time.Millisecond, Revision: leaderRev, Lease: leaseOf("a"), LeaseExpired: pgstate.Yes}
}

// inZones sets the zones of leader a and of members b and c.
func inZones(v *View, a, b, c string) {
	v.Self.Tags.Zone = a
	setMember(v, "b", func(m *Member) { m.Tags.Zone = b })
	setMember(v, "c", func(m *Member) { m.Tags.Zone = c })
}
