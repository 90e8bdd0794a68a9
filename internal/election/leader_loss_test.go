package election

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// The heartbeat target determines which members can declare the leader lost.
func TestHeartbeatTarget(t *testing.T) {
	led := func(quorum int, change func(*Store)) Store {
		s := Store{Seen: true, Cluster: Cluster{
			Leader: Leader{Present: true, Name: "a", ModRevision: 7}, LeaderEpoch: LeaderEpoch{ModRevision: 7},
			Sync: SyncState{Leader: "a", QuorumConfig: &QuorumConfig{Sets: []VoterSet{{Quorum: quorum, Voters: []pgstate.Voter{{Name: "b"}, {Name: "c"}}}}}},
		}}
		if change != nil {
			change(&s)
		}
		return s
	}
	gone := func(s *Store) { s.Cluster.Leader, s.Vacancy.Revision = Leader{}, 7 }
	for _, r := range []struct {
		name, self string
		byTime     bool
		store      Store
		last, want int64
	}{
		{name: "a voter monitors the leader", self: "b", store: led(2, nil), want: 7},
		{name: "the leader monitors no member", self: "a", store: led(1, nil)},
		{name: "a non-voter is not needed", self: "x", store: led(2, nil)},
		{name: "a non-voter confirms a single voter", self: "x", store: led(1, nil), want: 7},
		{name: "quorum failover disabled", self: "b", byTime: true, store: led(2, nil)},
		{name: "asynchronous mode", self: "b", store: led(2, func(s *Store) { s.Cluster.Sync = SyncState{} })},
		{name: "store not read yet", self: "b", store: led(2, func(s *Store) { s.Seen = false })},
		{name: "the last leader is still monitored after its key is deleted", self: "b", store: led(2, gone), last: 7, want: 7},
		{name: "an earlier leader is not monitored", self: "b", store: led(2, gone), last: 5},
		{name: "key deleted before the agent started", self: "b", store: led(2, gone)},
	} {
		if got := HeartbeatTarget(r.self, !r.byTime, &r.store, r.last); got != r.want {
			t.Errorf("%s: got %d, want %d", r.name, got, r.want)
		}
	}
}

func TestLeaderHeartbeat_Silence(t *testing.T) {
	const timeout, responded = 3 * time.Second, time.Minute
	for name, tc := range map[string]struct {
		silence             time.Duration
		isolated, connected int // missed heartbeats
		want                bool
	}{
		"brief pause of the leader":         {timeout - 1, 0, 11, false},
		"the leader stays silent":           {timeout, 0, 11, true},
		"the store elected a leader first":  {timeout, 5, 6, true},
		"this member was paused":            {time.Hour, 0, 1, false},
		"this member is cut off":            {time.Hour, 1000, 0, false},
		"the network has just returned":     {time.Hour, 1000, 5, false},
		"the leader did not return with it": {time.Hour, 1000, 6, true},
	} {
		var c LeaderHeartbeat
		c.Track(7, responded)
		if tc.isolated > 0 {
			c.Missed = 8 // before this member was cut off too
		}
		for i := range tc.isolated + tc.connected {
			c.RecordMiss(i >= tc.isolated)
		}
		now := responded + tc.silence
		if c.Track(7, now); c.Lost(now, timeout) != tc.want {
			t.Errorf("%s: lost = %t", name, !tc.want)
		}
		if c.RecordResponse(now); c.Lost(now+time.Hour, timeout) {
			t.Errorf("%s: still lost after a response", name)
		}
	}
}

func TestLeaderHeartbeat_Refused(t *testing.T) {
	const timeout, now = time.Hour, time.Minute
	c := LeaderHeartbeat{Revision: 7, LastResponseAt: now, Echo: time.Second}
	c.RecordRefusal()
	c.RecordMiss(true)
	for range lostAfter {
		if c.Lost(now, timeout) {
			t.Errorf("lost after too few refusals in a row: %+v", c)
		}
		c.RecordRefusal()
	}
	if c.RecordMiss(false); !c.Lost(now, timeout) {
		t.Errorf("not lost despite the refusals: %+v", c)
	}
	if c.Track(9, now); c != (LeaderHeartbeat{Revision: 9, LastResponseAt: now}) {
		t.Errorf("state for a new leader: %+v", c)
	}
}

// The old leader's health check fails before that of a successor that wins right after the last confirmation passes,
// even if the successor's clock is 12% faster (hazard 12).
func TestServeFrom_FollowsServeUntil(t *testing.T) {
	const at = time.Minute
	for timeout := 300 * time.Millisecond; timeout < time.Minute; timeout += 100 * time.Millisecond {
		until := ServeUntil(LeaderLease{Sent: at}, at, timeout) - at
		from := ServeFrom(at, timeout) - at
		if until*112/100 >= from || until <= HeartbeatInterval(timeout) {
			t.Errorf("timeout %s: the old leader is healthy for %s, and its successor after %s", timeout, until, from)
		}
	}
}

// unreachableFor returns the View of a voter after checks of the leader's port have failed. Each element is true if the
// other voter was reachable in that check.
func unreachableFor(exclusive ...bool) View {
	v := syncVoter()
	v.Policy.StallTimeout = 3 * NetworkCheckInterval
	v.Local.Streaming = false
	for _, e := range exclusive {
		v.Unreachable = v.Unreachable.With(leaderRev, testNow-time.Minute, e, "i/o timeout")
	}
	return v
}

func TestUnreachable_LeaderIsLostOnlyIfFailoverHelps(t *testing.T) {
	changed := func(change func(*View)) View {
		v := unreachableFor(true, true, true)
		change(&v)
		return v
	}
	streaming := func(upstream string, silence time.Duration) View {
		return changed(func(v *View) {
			v.Local.Streaming, v.Local.Upstream, v.Local.StreamSilence = true, upstream, silence
		})
	}
	for name, tt := range map[string]struct {
		view           View
		reported, lost bool
	}{
		"one check":                   {unreachableFor(true), false, false},
		"before the timeout":          {unreachableFor(true, true), true, false},
		"at the timeout":              {unreachableFor(true, true, true), true, true},
		"other voter unreachable":     {unreachableFor(false, false, false), true, false},
		"whole network was cut":       {unreachableFor(true, true, false, true, true), true, false},
		"stall_timeout is zero":       {changed(func(v *View) { v.Policy.StallTimeout = 0 }), true, false},
		"checks of an earlier key":    {changed(func(v *View) { v.Unreachable.Revision-- }), false, false},
		"the heartbeats fail too":     {changed(func(v *View) { v.LeaderHeartbeat.Refused = lostAfter }), false, true},
		"leader of a standby cluster": {changed(func(v *View) { v.Policy.StandbyCluster = true }), true, false},
		"streams from the leader":     {streaming("a", NetworkCheckInterval), true, false},
		"the stream is silent":        {streaming("a", 3*NetworkCheckInterval), true, true},
		"streams from a standby":      {streaming("c", 0), true, true},
		"no voter may lead": {changed(func(v *View) {
			setMember(v, "b", func(m *Member) { m.Tags.NoFailover = true })
			setMember(v, "c", func(m *Member) { m.Tags.NoFailover = true })
		}), true, false},
	} {
		if reported, lost := ReportsUnreachable(&tt.view), tt.view.lost(); reported != tt.reported || lost != tt.lost {
			t.Errorf("%s: reported %t, lost %t", name, reported, lost)
		}
	}
}

func TestGuard_RefusesFreezeAgainstLeaderThatReplicates(t *testing.T) {
	v := unreachableFor(true, true, true)
	v.Local.Streaming = true
	freeze := Plan{Actions: []Action{freezeNow(&v)}}
	if Violation(v, freeze) == "" {
		t.Error("a standby may freeze although the leader responds and replicates")
	}
	v.LeaderHeartbeat.Refused = lostAfter
	if why := Violation(v, freeze); why != "" || !v.lost() {
		t.Errorf("the stream delays the failover of a leader that fails its heartbeats: %s", why)
	}
}

func TestNetworkCheckTargets_OnlyServingLeader(t *testing.T) {
	v := syncVoter()
	if leader, others := NetworkCheckTargets(&v); leader == nil || len(others) != 1 || others[0].Name != "c" {
		t.Errorf("got %v and %v, want a and c", leader, others)
	}
	for name, change := range map[string]func(*Member){
		"stalled":    func(m *Member) { m.Stalled = true },
		"restarting": func(m *Member) { m.State = StateRestarting },
		"upgrading":  func(m *Member) { m.State = StateUpgrading },
	} {
		v := syncVoter()
		setMember(&v, "a", change)
		if leader, _ := NetworkCheckTargets(&v); leader != nil {
			t.Errorf("a leader that is %s is checked", name)
		}
	}
}
