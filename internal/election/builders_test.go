package election

import (
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// In the test cluster a is the leader, b and c are standbys, and all are at LSN 100 on timeline 1.
const (
	testNow    = 1000 * time.Second
	testTTL    = 10 * time.Second
	testMargin = 1550 * time.Millisecond
	testSystem = "7000000000000000001"

	leaderRev = 50 // revision of the leader key written by a
	statusRev = 60 // revision of the status key
	storeRev  = 100
)

var testWall = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)

func leaseOf(name string) LeaseID { return LeaseID(10 + name[0] - 'a') }
func urlOf(name string) string    { return "postgres://" + name + ":5432/postgres" }

func testMember(name, role string) Member {
	streams := map[string]string{"replica": "streaming"}
	return Member{
		ReplicationState: streams[role],
		Name:             name, ConnURL: urlOf(name), APIURL: "http://" + name + ":8008/patroni",
		State: StateRunning, Role: role, Timeline: 1, XlogLocation: 100,
		Tags: Tags{FailoverPriority: 1}, Version: "4.1.4", PghaVersion: "test", Lease: leaseOf(name), ModRevision: 20,
	}
}

func testView(self string) View {
	return View{
		Now: testNow, Wall: testWall,
		Self: Self{Name: self, Tags: Tags{FailoverPriority: 1}, MayBootstrap: true},
		Policy: Policy{
			TTL: testTTL, Margin: testMargin, LoopWait: 3 * time.Second, MaximumLag: 1 << 20,
			PrimaryStartTimeout: 300 * time.Second, UseRewind: true, UseSlots: true,
		},
		Store: Store{
			Seen: true, FreshAt: testNow, SeenAt: 10 * time.Second,
			Cluster: Cluster{
				Revision: storeRev, ClusterID: 1,
				Leader:      Leader{Present: true, Name: "a", ModRevision: leaderRev, Lease: leaseOf("a")},
				Initialize:  Initialize{State: BootstrapDone, SystemID: testSystem, ModRevision: 5},
				Members:     []Member{testMember("a", "primary"), testMember("b", "replica"), testMember("c", "replica")},
				Status:      Status{Optime: 100, ModRevision: statusRev},
				LeaderEpoch: LeaderEpoch{Epoch: 1, Holder: "a", NextTimeline: 1, Lease: leaseOf("a"), ModRevision: leaderRev},
				ConfigRev:   8,
			},
		},
		Lease: leaseOf(self),
		Local: Local{
			Data: DataCluster, SystemID: testSystem, At: testNow, Server: ServerRunning, Since: 100 * time.Second,
			Timeline: 1, LSN: 100, ConfigRev: 8,
		},
		Fencer: Fencer{Alive: true},
	}
}

// healthyLeader returns the View of member a, the healthy leader.
func healthyLeader() View {
	v := testView("a")
	v.LeaderLease = LeaderLease{Revision: leaderRev, Lease: leaseOf("a"), Sent: testNow - time.Second, TTL: testTTL}
	v.Local.Role = pgstate.RolePrimary
	v.Local.PromotedCheckpoint = pgstate.Yes
	v.Local.Walsenders = []Walsender{{Name: "b", State: "streaming", LSN: 100}, {Name: "c", State: "streaming", LSN: 100}}
	v.Local.Slots, v.Local.SlotsKnown = []pgstate.Slot{physical("b"), physical("c")}, true
	v.Fencer = Fencer{Alive: true, Armed: true, Arm: 1, Until: v.LeaderLease.FenceAt(testMargin)}
	return v
}

// healthyStandby returns the View of member b, which streams from a.
func healthyStandby() View {
	v := testView("b")
	v.Local.Role = pgstate.RoleStandby
	v.Local.Signal = true
	v.Local.Upstream, v.Local.UpstreamConnURL = "a", urlOf("a")
	v.Local.Streaming = true
	return v
}

// downStandby returns the View of member b with its server proven down.
func downStandby() View {
	v := healthyStandby()
	v.Local.Server, v.Local.Streaming, v.Local.Role = ServerDown, false, pgstate.RoleUnknown
	return v
}

// vacant returns the View of member b after the lease of a has expired. Member c has responded with the same LSN.
func vacant() View {
	v := healthyStandby()
	v.Local.Streaming, v.Local.StreamingLostAt = false, testNow-2*time.Second
	v.Store.Cluster.Leader = Leader{}
	v.Store.Cluster.Members = v.Store.Cluster.Members[1:] // the member key of a expired with its lease
	v.Store.Vacancy = Vacancy{Since: testNow - 500*time.Millisecond, Revision: leaderRev, Lease: leaseOf("a"), LeaseExpired: pgstate.Yes}
	v.Probes = Probes{
		StartedAt: testNow - 300*time.Millisecond, DoneAt: testNow - 100*time.Millisecond,
		Responses: []Probe{
			{Name: "a"},
			{Name: "c", Responded: true, Role: pgstate.RoleStandby, Timeline: 1, LSN: 100, Priority: 1},
		},
	}
	return v
}

// emptyStore returns the View of member b with a store that has never had a cluster.
func emptyStore() View {
	v := testView("b")
	v.Store.Cluster = Cluster{Revision: 7, ClusterID: 1, Initialize: Initialize{State: BootstrapNever}, Members: []Member{testMember("b", "uninitialized")}}
	v.Store.Vacancy = Vacancy{Since: testNow - time.Second}
	v.Local = Local{Data: DataEmpty, Server: ServerDown, At: testNow}
	return v
}

// requestSwitchover returns the leader's View with a due switchover request for candidate.
func requestSwitchover(candidate string) View {
	v := healthyLeader()
	v.Store.Cluster.Failover = FailoverRequest{Leader: "a", Candidate: candidate, ModRevision: 90}
	v.Store.FailoverAt = testNow - time.Second
	return v
}

// setProbe modifies a member's probe response.
func setProbe(v *View, name string, f func(*Probe)) {
	for i := range v.Probes.Responses {
		if v.Probes.Responses[i].Name == name {
			f(&v.Probes.Responses[i])
			return
		}
	}
	p := Probe{Name: name, Responded: true, Role: pgstate.RoleStandby, Timeline: 1, LSN: 100, Priority: 1}
	f(&p)
	v.Probes.Responses = append(v.Probes.Responses, p)
}

// setMember modifies a member's published state.
func setMember(v *View, name string, f func(*Member)) {
	for i := range v.Store.Cluster.Members {
		if v.Store.Cluster.Members[i].Name == name {
			f(&v.Store.Cluster.Members[i])
		}
	}
}

func failed(kind JobKind, class FailureClass, times int, before time.Duration) JobResult {
	return JobResult{Kind: kind, At: testNow - before, Err: "it broke", Class: class, Failures: times}
}

// toBePromoted turns the leader's server into the standby that it was when it won the key.
func toBePromoted(v *View) {
	v.Local.Role, v.Local.Signal = pgstate.RoleStandby, true
	v.Store.Cluster.LeaderEpoch.NextTimeline = v.Local.Timeline + 1
}
