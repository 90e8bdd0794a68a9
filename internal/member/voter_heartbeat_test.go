package member

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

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
		f := &Facts{Self: election.Self{Name: "b"}, Known: election.Store{Seen: true, Cluster: led}, target: r.last}
		r.change(f)
		if got := f.heartbeatTarget(); got != r.want {
			t.Errorf("%s: got %+v, want %+v", name, got, r.want)
		}
	}
}

// failingLeader responds to a fixed number of heartbeats.
type failingLeader struct {
	Peers
	replies int
}

func (l *failingLeader) SendHeartbeat(
	context.Context, election.Member, int64, bool, time.Duration,
) (election.Instant, election.HeartbeatResult) {
	if l.replies--; l.replies < 0 {
		return 0, election.HeartbeatMissed
	}
	return time.Hour + time.Minute, election.HeartbeatResponded
}

// A leader is lost after the failover timeout. A new leader key resets the timer.
func TestHeartbeat_UnresponsiveLeaderIsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _, _ := lone(t)
		m.peers = &failingLeader{replies: 8}
		m.Self.Name, m.Policy.Sync.FailoverTimeout = "b", time.Second
		m.Known.Seen = true
		m.Known.Cluster.Leader = election.Leader{Present: true, Name: "a", ModRevision: 7}
		m.Known.Cluster.Members = []election.Member{{Name: "a", APIURL: "http://a/patroni"}}
		m.Known.Cluster.Sync = election.SyncState{Leader: "a", QuorumConfig: voters(2, "b", "c")}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go func() { _ = m.KeepHeartbeat(ctx) }()
		if time.Sleep(1500 * time.Millisecond); m.UnresponsiveLeader() != "" {
			t.Error("leader considered lost while it responded")
		}
		if time.Sleep(time.Hour); m.UnresponsiveLeader() != "a" {
			t.Errorf("not lost: %+v", m.now().LeaderHeartbeat)
		}
		m.With(func() { m.Known.Cluster.Leader.ModRevision = 9 })
		if time.Sleep(600 * time.Millisecond); m.UnresponsiveLeader() != "" || m.now().LeaderHeartbeat.Revision != 9 {
			t.Errorf("a new leader key did not reset the heartbeat state: %+v", m.now().LeaderHeartbeat)
		}
	})
}

// With TLS, the first heartbeat takes three round trips.
func TestHeartbeat_HandshakeDoesNotMakeLeaderSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _, _ := lone(t)
		for _, revision := range []int64{7, 9} {
			m.LeaderHeartbeat.Track(revision, m.rt.Now())
			for _, wantSlow := range []bool{false, true} {
				sent := m.rt.Now()
				time.Sleep(election.SlowHeartbeat)
				if m.RecordHeartbeat(revision, sent); (m.LeaderHeartbeat.SlowAt != 0) != wantSlow {
					t.Errorf("leader key %d: got %+v, want slow = %t", revision, m.LeaderHeartbeat, wantSlow)
				}
			}
		}
	})
}
