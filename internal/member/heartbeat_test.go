package member

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/election"
)

// The heartbeat target determines which leader a member can consider lost.
func TestHeartbeatTarget(t *testing.T) {
	a := election.Member{Name: "a", APIURL: "http://10.0.0.1:8008/patroni", ConnURL: "postgres://10.0.0.1:5432/postgres"}
	led := election.Cluster{
		Leader: election.Leader{Present: true, Name: "a", ModRevision: 7}, LeaderEpoch: election.LeaderEpoch{ModRevision: 7},
		Members: []election.Member{a}, Sync: election.SyncState{Leader: "a", QuorumConfig: voters(2, "b", "c")},
	}
	want := leader{Member: a, revision: 7}
	for name, r := range map[string]struct {
		change     func(*Facts)
		last, want leader
	}{
		"a voter sends heartbeats to the leader": {func(*Facts) {}, leader{}, want},
		"heartbeats continue after the leader key is deleted": {
			func(f *Facts) { f.Known.Cluster.Leader, f.Known.Vacancy.Revision = election.Leader{}, 7 }, want, want,
		},
		"the address is kept when the member key expires first": {func(f *Facts) { f.Known.Cluster.Members = nil }, want, want},
		"a leader without an address is not monitored":          {func(f *Facts) { f.Known.Cluster.Members = nil }, leader{}, leader{}},
	} {
		f := &Facts{Self: election.Self{Name: "b"}, Known: election.Store{Seen: true, Cluster: led}}
		r.change(f)
		if got := f.heartbeatTarget(r.last); got != r.want {
			t.Errorf("%s: got %+v, want %+v", name, got, r.want)
		}
	}
}

// silentLeader responds to no heartbeat.
type silentLeader struct{ Peers }

func (silentLeader) SendHeartbeat(context.Context, election.Member, Heartbeat) election.HeartbeatResult {
	return election.HeartbeatMissed
}

// voterOfA returns a voter of the leader key at revision 7.
func voterOfA(t *testing.T) *Member {
	t.Helper()
	m, _, _ := lone(t)
	m.peers.impl = silentLeader{}
	m.facts.Self.Name, m.facts.Policy.Sync.FailoverTimeout = "b", 3*time.Second
	m.facts.Known.Seen = true
	m.facts.Known.Cluster.Leader = election.Leader{Present: true, Name: "a", ModRevision: 7}
	m.facts.Known.Cluster.Members = []election.Member{{Name: "a", APIURL: "http://a/patroni"}}
	m.facts.Known.Cluster.Sync = election.SyncState{Leader: "a", QuorumConfig: voters(2, "b", "c")}
	return m
}

func TestHeartbeat_SilenceCountsOnlyWithStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := voterOfA(t)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go func() { _ = m.KeepHeartbeat(ctx) }()
		expect := func(after time.Duration, lost string) {
			t.Helper()
			if time.Sleep(after); m.UnresponsiveLeader() != lost {
				t.Errorf("lost leader %q, want %q: %+v", m.UnresponsiveLeader(), lost, m.latest().LeaderHeartbeat)
			}
		}
		expect(2900*time.Millisecond, "")
		expect(200*time.Millisecond, "a")

		m.faults(memory.Faults{Partition: true})
		m.locked(func() { m.facts.Known.Cluster.Leader.ModRevision = 9 })
		expect(time.Minute, "")
		m.faults(memory.Faults{})
		expect(time.Second, "")
		expect(3*time.Second, "a")
	})
}

func TestHeartbeat_ConfirmsOnlyWithoutVote(t *testing.T) {
	for freeze, want := range map[election.Freeze]bool{{}: true, {Recorded: true}: false, {VoteSent: true}: false} {
		m := voterOfA(t)
		held(m, m.heartbeats.nextHeartbeat)()
		m.RecordHeartbeat(7, time.Minute)
		m.RecordHeartbeat(6, time.Hour) // from the previous leader, which has another clock
		m.facts.freeze = freeze
		if _, h := held(m, m.heartbeats.nextHeartbeat)(); h.Confirms != want || h.Echo != time.Minute {
			t.Errorf("%+v: got %+v", freeze, h)
		}
	}
}
