package lease_test

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/election/lease"
)

const (
	ttl    = 30 * time.Second
	margin = 5 * time.Second
	began  = 100 * time.Second
)

// at returns the Env of a round that starts at now.
func at(now election.Instant) lease.Env { return lease.Env{Now: now, TTL: ttl, Margin: margin} }

// withLease returns a StateMachine whose lease was granted at the start of the test.
func withLease() lease.StateMachine {
	return lease.StateMachine{Lease: lease.Lease{ID: 7, TTL: ttl, RequestedTTL: ttl, Sent: began}}
}

// leading returns a StateMachine that has won the leader key at revision 50, with its fencer armed under number 3.
func leading() lease.StateMachine {
	k := withLease()
	k.Won(election.LeaderLease{Revision: 50, Lease: 7, Sent: began, TTL: ttl}, false)
	k.ArmedFor(50, 3)
	return k
}

func armed() election.Fencer {
	return election.Fencer{Alive: true, Armed: true, Arm: 3, Revision: 50, Lease: 7, Until: began + ttl - margin}
}

func TestNext_SelectsRequest(t *testing.T) {
	t.Parallel()
	claimed := withLease()
	claimed.Won(election.LeaderLease{Revision: 9, Lease: 7, Sent: began, TTL: ttl}, true)
	populating := claimed
	populating.ArmedFor(9, 1)
	bootstrapping := at(began + ttl)
	bootstrapping.Bootstrapping = true
	late := began + ttl // past every deadline of the initial proof
	for _, c := range []struct {
		name string
		k    lease.StateMachine
		e    lease.Env
		want lease.Request
	}{
		{"no etcd lease", lease.StateMachine{}, at(began), lease.Grant},
		{"a lease", withLease(), at(began), lease.KeepAlive},
		{"a lease, late", withLease(), at(late), lease.KeepAlive},
		{"a claim", claimed, at(began), lease.ProveClaim},
		{"an unused claim", claimed, at(late), lease.DropClaim},
		{"a late claim during initdb", claimed, bootstrapping, lease.ProveClaim},
		{"a late claim with a server", populating, bootstrapping, lease.Wait},
		{"the leader key", leading(), at(began), lease.Prove},
		{"a leader key that was not proven in time", leading(), at(late), lease.Wait},
		{"the same while paused", leading(), func() lease.Env { e := at(late); e.Paused = true; return e }(), lease.Prove},
	} {
		if got := c.k.Next(c.e); got.Do != c.want {
			t.Errorf("%s: got request %d, want %d", c.name, got.Do, c.want)
		}
	}
}

// An agent never keeps renewing a lease that carries a leader key that it does not hold, even while paused. No leader
// could be elected.
func TestNext_AbandonsLeaseWithForeignKey(t *testing.T) {
	t.Parallel()
	for _, paused := range []bool{false, true} {
		k := withLease()
		e := at(began)
		e.HasLeaderKey, e.Paused = true, paused
		if got := k.Next(e).Do; got != lease.KeepAlive {
			t.Errorf("paused %t: request %d before the key could be adopted", paused, got)
		}
		e.Now += ttl / 2
		e.Winning = true
		if got := k.Next(e).Do; got != lease.KeepAlive {
			t.Errorf("paused %t: request %d while the key is being won", paused, got)
		}
		e.Winning = false
		if got := k.Next(e).Do; got != lease.Abandon || k.Lease.ID != 0 {
			t.Errorf("paused %t: request %d, lease %d", paused, got, k.Lease.ID)
		}
		if got := k.Next(e).Do; got != lease.Grant {
			t.Errorf("paused %t: request %d after the lease was abandoned", paused, got)
		}
	}
}

// Adopting a key resets the timer for foreign keys.
func TestNext_AdoptedKeyResetsForeignTimer(t *testing.T) {
	t.Parallel()
	k := withLease()
	e := at(began)
	e.HasLeaderKey = true
	k.Next(e)
	k.Won(election.LeaderLease{Revision: 50, Lease: 7, Sent: e.Now, TTL: ttl}, false)
	k.Next(e)
	k.Drop(false)
	e.Now += ttl / 2
	if got := k.Next(e).Do; got != lease.KeepAlive {
		t.Errorf("request %d on the first observation of another key", got)
	}
}

// However slow the store is, a round ends in time for a retry. The interval follows the granted TTL.
func TestNext_LeavesTimeForRetry(t *testing.T) {
	t.Parallel()
	k := leading()
	end := k.Leadership.DemoteAt(margin)
	for now := began; now < end-time.Second; now += time.Second {
		r := k.Next(at(now))
		if left := end - now - r.Timeout; left < (end-now)/4 || r.Timeout < (end-now)/2 {
			t.Fatalf("%s before the end a round may take %s", end-now, r.Timeout)
		}
		if r.Retry >= r.Interval {
			t.Fatalf("after a failure the next round is due in %s, after a success in %s", r.Retry, r.Interval)
		}
	}
	e := at(began)
	e.TTL = 10 * ttl // configured but not granted yet
	if r := k.Next(e); r.Interval > ttl/3 {
		t.Errorf("a lease of %s is proven every %s", ttl, r.Interval)
	}
}

func TestProven_TakesEffectAfterFencerAcknowledges(t *testing.T) {
	t.Parallel()
	k := leading()
	r := k.Next(at(began + time.Second))
	ans := lease.Response{Sent: began + time.Second, TTL: ttl, Term: 4, Holds: true}
	own, ok := k.Proven(r, ans)
	if !ok || own.Sent != ans.Sent || k.Leadership.Sent != began || k.Lease.Sent != ans.Sent || k.Lease.Term != 4 {
		t.Fatalf("proven %t: next %+v, now %+v", ok, own, k)
	}
	if got := k.Extend(own, armed(), false); got != lease.Renew {
		t.Fatalf("fencer action %d", got)
	}
	if k.Prolong(own); k.Leadership.Sent != ans.Sent {
		t.Errorf("counts from %s, want %s", k.Leadership.Sent, ans.Sent)
	}
	k.Lease.ID = 8
	if _, ok := k.Proven(r, ans); ok {
		t.Error("a response for another lease counts")
	}
}

func TestProlong_IgnoresOlderProof(t *testing.T) {
	t.Parallel()
	k := leading()
	old := k.Leadership
	k.Prolong(election.LeaderLease{Revision: 50, Sent: began + 9, TTL: ttl / 2, Promised: began + 5})
	if k.Prolong(old); k.Leadership.Sent != began+9 || k.Leadership.TTL != ttl/2 || k.Leadership.Promised != began+5 {
		t.Errorf("got %+v", k.Leadership)
	}
	if k.Prolong(election.LeaderLease{Revision: 49, Sent: began + ttl, TTL: ttl}); k.Leadership.Sent != began+9 {
		t.Error("the proof of another key counts")
	}
}

func TestExtend_SelectsFencerAction(t *testing.T) {
	t.Parallel()
	none, lapsed := election.Fencer{}, armed()
	lapsed.Armed = false
	unarmed, moved := leading(), leading()
	unarmed.Armed = 0
	moved.Leadership.TTL = ttl / 2 // the key is about to move to a shorter lease
	for _, c := range []struct {
		name   string
		k      lease.StateMachine
		f      election.Fencer
		paused bool
		want   lease.FencerAction
	}{
		{"armed", leading(), armed(), false, lease.Renew},
		{"its deadline passed", leading(), lapsed, false, lease.Renew}, // the fencer refuses
		{"its deadline passed while paused", leading(), lapsed, true, lease.ArmAgain},
		{"not armed yet", unarmed, lapsed, false, lease.Nothing},
		{"not armed and not running", unarmed, none, false, lease.Refused},
		{"a proof from before the lease was shortened", moved, armed(), false, lease.Refused},
		{"the same while paused", moved, lapsed, true, lease.Refused},
	} {
		if got := c.k.Extend(leading().Leadership, c.f, c.paused); got != c.want {
			t.Errorf("%s: got fencer action %d, want %d", c.name, got, c.want)
		}
	}
}

// A late response must not cost the leader its lease: the fencer is armed, under a number that the agent did not
// record.
func TestFindArmed_RecoversUnacknowledgedArm(t *testing.T) {
	t.Parallel()
	k := leading()
	late := armed()
	late.Arm = 4
	if k.FindArmed(late); !k.FencerHolds(late) {
		t.Errorf("armed under %d, the fencer under %d", k.Armed, late.Arm)
	}
	late.Arm, late.Revision = 5, 49
	if k.FindArmed(late); k.Armed != 4 {
		t.Error("an arm for another key counts")
	}
}

// No writable server starts under a key while a release may be in flight.
func TestReady_RefusesWhileReleasePending(t *testing.T) {
	t.Parallel()
	k := leading()
	if ready, err := k.Ready(armed()); !ready || err != nil {
		t.Fatalf("ready %t, %v", ready, err)
	}
	other := armed()
	other.Arm++
	if ready, err := k.Ready(other); ready || err != nil {
		t.Errorf("armed under another number: ready %t, %v", ready, err)
	}
	k.Release(50)
	if _, err := k.Ready(armed()); err == nil {
		t.Error("a start is allowed while a release is pending")
	}
	if k.Settled(50, 61); k.Leadership.Revision != 61 || k.Released != 50 {
		t.Errorf("after the rewrite: %+v", k)
	}
	if ready, err := k.Ready(armed()); !ready || err != nil {
		t.Errorf("after the rewrite: ready %t, %v", ready, err)
	}
	k.Drop(false)
	if _, err := k.Ready(armed()); err == nil {
		t.Error("a start is allowed without a leader key")
	}
}

func TestResolveRelease(t *testing.T) {
	t.Parallel()
	own := election.LeaderLease{Revision: 50, Lease: 7}
	key := func(name string, id election.LeaseID, revision int64) election.Leader {
		return election.Leader{Present: true, Name: name, Lease: id, ModRevision: revision}
	}
	other := []election.Member{{Name: "a", Lease: 8}}
	for _, c := range []struct {
		name     string
		leader   election.Leader
		members  []election.Member
		revision int64
		known    bool
	}{
		{"gone", election.Leader{}, nil, 0, true},
		{"another's", key("b", 8, 60), nil, 0, true},
		{"unchanged, so the request may still arrive", key("a", 7, 50), nil, 50, false},
		{"rewritten by an earlier attempt", key("a", 7, 60), nil, 60, true},
		{"brought back by a rollback", key("a", 7, 40), nil, 0, true},
		{"under the former name", key("old", 7, 50), nil, 50, false},
		{"under the former name, while another member has the new one", key("old", 7, 50), other, 0, true},
	} {
		revision, known := lease.ResolveRelease(own, &election.Cluster{Leader: c.leader, Members: c.members}, "a")
		if revision != c.revision || known != c.known {
			t.Errorf("%s: got %d, %t, want %d, %t", c.name, revision, known, c.revision, c.known)
		}
	}
}

// The shorter of two leases applies until the key is known to be attached to the new one.
func TestExchange_ChangesTTL(t *testing.T) {
	t.Parallel()
	k := leading()
	if k.NeedsNewTTL(ttl) || !k.NeedsNewTTL(ttl/2) {
		t.Fatal("wrong result from NeedsNewTTL")
	}
	if gone := (election.Fencer{}); k.MayExchange(gone) || !k.MayExchange(armed()) {
		t.Error("MayExchange does not depend on whether the fencer is known to be armed")
	}
	next := lease.Lease{ID: 8, TTL: ttl / 2, RequestedTTL: ttl / 2, Sent: began + time.Second}
	before := k.Exchange(next)
	if before.ID != 7 || k.Lease != next || k.Leadership.TTL != ttl/2 || k.Leadership.Lease != 7 {
		t.Errorf("before the key moves: %+v, before that %+v", k, before)
	}
	if due, err := k.Shorten(armed(), next.Sent+next.TTL-margin); !due || err != nil {
		t.Errorf("the deadline of the longer lease stays: %t, %v", due, err)
	}
	if _, err := k.Shorten(election.Fencer{Alive: true}, 0); err == nil {
		t.Error("the key moves although the fencer's state is unknown")
	}
	if k.Moved(50, 60, next); k.Leadership.Revision != 60 || k.Leadership.Lease != 8 ||
		k.Leadership.Sent != next.Sent {
		t.Errorf("after the key has moved: %+v", k.Leadership)
	}
}

func TestResume(t *testing.T) {
	t.Parallel()
	lapsed, empty := armed(), election.Fencer{Alive: true}
	lapsed.Armed = false
	for _, c := range []struct {
		name string
		f    election.Fencer
		left bool
		want election.Instant
	}{
		{"an armed fencer", armed(), false, armed().Until},
		{"a fencer whose deadline has passed", lapsed, false, 0},
		{"a primary left running during a pause", lapsed, true, began + ttl},
		{"nothing", empty, false, 0},
		{"a primary during a pause, without a key", empty, true, 0},
	} {
		var k lease.StateMachine
		if got := k.Resume(c.f, c.left, at(began)); got != c.want {
			t.Errorf("%s: query the store until %s, want %s", c.name, got, c.want)
		}
	}
	var k lease.StateMachine
	k.Resume(armed(), false, at(began))
	k.Resumed(armed(), lease.Response{Sent: began, TTL: ttl, Term: 4, Holds: true})
	if ready, err := k.Ready(armed()); !ready || err != nil || k.Lease.ID != 7 {
		t.Errorf("resumed: %+v, ready %t, %v", k, ready, err)
	}
	if k.Lose(k.Leadership); k.Leadership.Held() || k.Lease.ID != 0 || k.Armed != 3 {
		t.Errorf("after the key was lost: %+v", k)
	}
}

func TestDrop(t *testing.T) {
	t.Parallel()
	k := leading()
	if disarm := k.Drop(true); disarm != 0 || k.Armed != 3 || k.Leadership.Held() {
		t.Errorf("while paused: disarm %d, %+v", disarm, k)
	}
	k = leading()
	if disarm := k.Drop(false); disarm != 3 || k.Armed != 0 || k.Leadership.Held() || k.Lease.ID != 7 {
		t.Errorf("disarm %d, %+v", disarm, k)
	}
}

func TestHoldOff_OnlyWhilePausedWithoutProof(t *testing.T) {
	t.Parallel()
	k, e := leading(), at(began+ttl)
	if until := k.HoldOff(armed(), e); until != 0 {
		t.Errorf("without a pause held off until %s", until)
	}
	e.Paused = true
	if until := k.HoldOff(armed(), e); until != e.Now+ttl {
		t.Errorf("held off until %s", until)
	}
	e.Now = began
	if until := k.HoldOff(armed(), e); until != 0 {
		t.Errorf("with a recent proof held off until %s", until)
	}
}

func TestPromised_OnlyForRequestingLease(t *testing.T) {
	t.Parallel()
	k := leading()
	asked := began + 8*time.Second
	if own, err := k.Promised(50, asked, at(asked)); err != nil || own.Promised != asked || own.Sent != began {
		t.Errorf("got %+v, %v", own, err)
	}
	if _, err := k.Promised(49, asked, at(asked)); err == nil {
		t.Error("promises to another leader key count")
	}
	if _, err := k.Promised(50, asked, at(began+ttl)); err == nil {
		t.Error("promises extend a leader lease that has entered its margin")
	}
}

// A new leader lease counts from a keep-alive, which a deposed etcd leader may have served.
func TestLeaderLease_SureWithinOneRaftTerm(t *testing.T) {
	t.Parallel()
	k := withLease()
	if _, sure := k.Lease.LeaderLease(50, 9); !sure {
		t.Error("a leader lease on a lease that was just granted is not sure")
	}
	k.KeptAlive(7, lease.Response{Sent: began + 1, TTL: ttl, Term: 4})
	if !k.Fresh(began+ttl/20) || k.Fresh(began+ttl/5) {
		t.Error("Fresh must be true only shortly after a keep-alive")
	}
	if own, sure := k.Lease.LeaderLease(50, 4); !sure || own.Sent != began+1 || own.Lease != 7 {
		t.Errorf("got %+v, sure %t", own, sure)
	}
	if _, sure := k.Lease.LeaderLease(50, 5); sure {
		t.Error("a leader lease is sure although the raft term changed")
	}
}

func TestServeUntil(t *testing.T) {
	t.Parallel()
	k := leading()
	green := lease.Serving{Now: began, Margin: margin, Serves: true, Fencer: armed()}
	if until := k.ServeUntil(green); until <= began || until > k.Leadership.DemoteAt(margin) ||
		until > armed().Until-margin {
		t.Errorf("serves until %s", until)
	}
	for name, change := range map[string]func(*lease.Serving, *lease.StateMachine){
		"its server is stopped or not accepting clients": func(s *lease.Serving,
			_ *lease.StateMachine,
		) {
			s.Serves = false
		},
		"the store has shown another leader": func(s *lease.Serving,
			_ *lease.StateMachine,
		) {
			s.Refuted = true
		},
		"the fencer is not running": func(s *lease.Serving,
			_ *lease.StateMachine,
		) {
			s.Fencer.Alive = false
		},
		"the fencer holds no deadline": func(s *lease.Serving,
			_ *lease.StateMachine,
		) {
			s.Fencer.Armed = false
		},
		"the previous leader may still pass its health check": func(s *lease.Serving,
			_ *lease.StateMachine,
		) {
			s.From = began + 1
		},
		"the leader key was released": func(_ *lease.Serving, k *lease.StateMachine) { k.Drop(false) },
		"there is only a claim":       func(_ *lease.Serving, k *lease.StateMachine) { k.Claim = true },
		"its voters may have replaced it": func(s *lease.Serving,
			_ *lease.StateMachine,
		) {
			s.Voters, s.Now = true, began+time.Second
		},
	} {
		s, k := green, k
		if change(&s, &k); k.ServeUntil(s) > s.Now {
			t.Errorf("%s: serves until %s", name, k.ServeUntil(s))
		}
	}
	withVoters := green
	withVoters.Voters, withVoters.HeartbeatAt, withVoters.FailoverTimeout = true, began, time.Second
	if until := k.ServeUntil(withVoters); until <= began || until >= began+time.Second {
		t.Errorf("with a recent heartbeat: serves until %s", until)
	}
}

func TestSuperseded_IgnoresKeyOnOwnLease(t *testing.T) {
	t.Parallel()
	k := leading()
	c := election.Cluster{Revision: 60, Leader: election.Leader{Present: true, ModRevision: 60, Lease: 7}}
	if k.Superseded(&c) {
		t.Error("this member's rewritten key counts as a successor")
	}
	if c.Leader.Lease = 8; !k.Superseded(&c) {
		t.Error("another member's key is not detected")
	}
	if c.Revision = 49; k.Superseded(&c) {
		t.Error("an older snapshot shows a successor")
	}
	c = election.Cluster{Revision: 60, LeaderEpoch: election.LeaderEpoch{ModRevision: 55, Lease: 8}}
	if !k.Superseded(&c) {
		t.Error("another member's epoch is not detected after its key was deleted")
	}
	if c.LeaderEpoch.Lease = 7; k.Superseded(&c) {
		t.Error("this member's epoch counts as a successor")
	}
}
