package member

import (
	"context"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// lead makes the member the leader with a direct transaction.
func lead(t *testing.T, m *Member, as string) election.LeaderLease {
	t.Helper()
	held(m, m.lease.round)(t.Context())
	id := m.facts.Lease.ID
	res, err := m.store.impl.Apply(t.Context(), dcs.AcquireLeader(as, id, election.Cluster{},
		election.LeaderEpoch{Epoch: 1, Holder: as, Lease: id, TTL: m.facts.Lease.TTL}, nil))
	if err != nil || !res.Done {
		t.Fatalf("acquire: %+v, %v", res, err)
	}
	if m.facts.Known.Cluster, err = m.store.impl.Load(t.Context()); err != nil {
		t.Fatal(err)
	}
	m.facts.Leadership = election.LeaderLease{
		Revision: res.Revision, Lease: id, Sent: m.rt.Now(), TTL: m.facts.Lease.TTL,
	}
	return m.facts.Leadership
}

// No rule releases a bootstrap claim. An unused claim must not prevent the agent from getting a new lease and member
// key.
func TestKeepLease_NewLeaseAfterExpiredClaim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _, _ := lone(t)
		held(m, m.lease.round)(t.Context())
		before := m.facts.Lease.ID
		m.facts.Leadership = election.LeaderLease{Revision: 5, Lease: before, Sent: m.rt.Now(), TTL: ttl}
		m.facts.Claim = true
		time.Sleep(2 * ttl) // the store was unreachable until both expired
		for range 5 {
			held(m, m.lease.round)(t.Context())
		}
		if gone, err := m.store.impl.LeaseGone(t.Context(), m.facts.Lease.ID); m.facts.Lease.ID == 0 || m.facts.Lease.ID == before || gone || err != nil || m.facts.Claim {
			t.Errorf("lease %d, then %d, expired: %t, error %v, claim %t", before, m.facts.Lease.ID, gone, err,
				m.facts.Claim)
		}
	})
}

// A fencer that did not respond to an arm request may process it later, with the deadline of the current lease. If the
// key had moved to a shorter lease by then, the server could write after the key expires (hazard 22 in
// docs/concepts/safety.md).
func TestChangeTTL_WaitsForUnconfirmedArm(t *testing.T) {
	for _, mute := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			m, _, f := lone(t)
			leadership := lead(t, m, "a")
			if f.mute = mute; !mute {
				if _, err := held(m, m.deadline.ensureArmed)(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			m.facts.Policy.TTL, m.facts.Known.Seen = ttl/2, true
			for range 3 {
				held(m, m.lease.round)(t.Context())
			}
			p, err := m.store.impl.Prove(t.Context())
			if moved := p.Leader.Lease != leadership.Lease; err != nil || moved == mute || p.Leader.Lease != m.facts.Lease.ID {
				t.Errorf("fencer mute %t: key on lease %d, was on %d, own is %d, %v", mute, p.Leader.Lease,
					leadership.Lease, m.facts.Lease.ID, err)
			}
			if mute && !m.facts.NeedsNewTTL(ttl/2) {
				t.Error("the change of the ttl was forgotten")
			}
		})
	}
}

// A renamed leader finds the key under its old name and continues under the new one, unless another member has that
// name.
func TestReclaim_RenamedLeader(t *testing.T) {
	for _, taken := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			m, _, _ := lone(t)
			leadership := lead(t, m, "old")
			if taken {
				g, err := m.store.impl.Grant(t.Context(), ttl)
				if err == nil {
					_, err = m.store.impl.Apply(t.Context(), dcs.PutMember("a", g.ID, []byte("{}")))
				}
				if err != nil {
					t.Fatal(err)
				}
			}
			leadership = held(m, m.lease.reclaim)(t.Context(), leadership)
			p, err := m.store.impl.Prove(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			if taken && (leadership.Held() || m.facts.Lease.ID != 0) {
				t.Errorf("two members of one name: %+v, lease %d", leadership, m.facts.Lease.ID)
			}
			if !taken && (string(p.Leader.Value) != "a" || leadership.Revision != p.Leader.ModRevision || leadership.Lease != p.Leader.Lease) {
				t.Errorf("leader lease %+v, key %+v", leadership, p.Leader)
			}
		})
	}
}

// A leader proves ownership early only when its voters' heartbeats stop. Without a possible quorum failover, or on a
// standby, only the regular interval applies.
func TestWaitForRound_HeartbeatsPostponeProof(t *testing.T) {
	const failoverTimeout, heardFor, regular = 700 * time.Millisecond, 7 * time.Second, time.Minute
	for name, c := range map[string]struct {
		change func(*Member)
		early  bool
	}{
		"voters":                        {func(*Member) {}, true},
		"failover by lease expiry only": {func(m *Member) { m.facts.Policy.Sync.TimeOnly = true }, false},
		"no leader":                     {func(m *Member) { m.facts.Leadership = election.LeaderLease{} }, false},
		"no voters":                     {func(m *Member) { m.facts.Known.Cluster.Sync = election.SyncState{} }, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, _, _ := lone(t)
			m.facts.Leadership = election.LeaderLease{Revision: 7, Lease: 1, Sent: m.rt.Now(), TTL: time.Hour}
			m.facts.Policy.Sync.FailoverTimeout = failoverTimeout
			m.facts.Known.Cluster.Sync = election.SyncState{
				ModRevision: 1, Leader: "a", QuorumConfig: voters(1, "b", "c"),
			}
			c.change(m)
			started := m.rt.Now()
			go func() {
				for range heardFor / (failoverTimeout / 4) {
					m.RecordVoterHeartbeat("b", 7, m.rt.Now())
					m.RecordVoterHeartbeat("C", 7, m.rt.Now())
					time.Sleep(failoverTimeout / 4)
				}
			}()
			held(m, m.lease.waitForRound)(t.Context(), started, started+regular)
			rested := m.rt.Now() - started
			if c.early && (rested < heardFor || rested > heardFor+failoverTimeout) || !c.early && rested < regular {
				t.Errorf("%s: a round after %s", name, rested)
			}
			time.Sleep(heardFor)
		})
	}
}

func TestArm_NumbersAreNeverReused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _, f := lone(t)
		f.mute = true
		for want := uint64(1); want <= 3; want++ {
			if _, err := held(m, m.Fencer.arm)(t.Context(), fencer.Token{}); err == nil || f.armed[len(f.armed)-1].Arm != want {
				t.Fatalf("requested arm %d, want %d; error %v", f.armed[len(f.armed)-1].Arm, want, err)
			}
		}
		held(m, m.Fencer.recordToken)(fencer.Token{Arm: 9})
		if next := held(m, m.Fencer.nextArm)(); next != 10 {
			t.Errorf("arm 9 is followed by %d", next)
		}
	})
}

// The recorded deadline determines whether a shorter lease needs a new arm. It must never be earlier than the fencer's,
// which only moves forward within one arm.
func TestFencer_RecordedDeadlineMatchesFencer(t *testing.T) {
	const early, late election.Instant = 5 * time.Second, 30 * time.Second
	renew := func(g *Fencer, epoch uint64, until election.Instant) {
		if err := g.renew(context.Background(), epoch, 70, 11, until); err != nil {
			t.Fatal(err)
		}
	}
	for name, c := range map[string]struct {
		next func(*Fencer)
		want election.Instant
	}{
		"a renewal": {func(g *Fencer) { renew(g, 4, late+1) }, late + 1},
		"an earlier renewal after a lease change": {func(g *Fencer) { renew(g, 4, early) }, late},
		"a renewal of an expired arm":             {func(g *Fencer) { renew(g, 3, late+1) }, late},
		"the same arm again":                      {func(g *Fencer) { g.recordToken(fencer.Token{Arm: 4, LeaderRevision: 11, Until: early}) }, late},
		"a new arm":                               {func(g *Fencer) { g.recordToken(fencer.Token{Arm: 5, LeaderRevision: 11, Until: early}) }, early},
	} {
		m, _, _ := lone(t)
		held(m, m.Fencer.recordToken)(fencer.Token{Arm: 4, LeaderRevision: 10, Until: late})
		m.locked(func() { c.next(m.Fencer) })
		if st, _ := m.Fencer.State(); st.Token.Until != c.want {
			t.Errorf("%s: got %s, want %s", name, st.Token.Until, c.want)
		}
	}
}

// After a lost response the policy may or may not be in effect, so it is sent again in either case.
func TestSetPolicy_UnknownAfterLostResponse(t *testing.T) {
	m, _, _ := lone(t)
	m.Fencer.Disconnected()
	if err := held(m, m.Fencer.setPolicy)(t.Context(), fencer.PolicyObserve); err == nil || m.Fencer.state.Policy != policyUnknown {
		t.Errorf("without a fencer: %v, policy %q", err, m.Fencer.state.Policy)
	}
	m.Fencer.state.Token.Arm, m.Fencer.state.Armed = 5, true
	m.Fencer.Event(fencer.Event{Kind: fencer.EventExpired, Arm: 4}) // late event of an earlier token
	if !m.Fencer.View().Armed {
		t.Error("an event of an earlier token ended this one")
	}
	if m.Fencer.Event(fencer.Event{Kind: fencer.EventExpired, Arm: 5}); m.Fencer.View().Armed {
		t.Error("armed after the end")
	}
}

// Settings that were written but not reloaded would otherwise be considered applied.
func TestReload_FailureStaysPending(t *testing.T) {
	m, _, f := lone(t)
	m.Fencer.Disconnected()
	if err := m.Fencer.Reload(t.Context()); err == nil {
		t.Error("reload succeeded without a fencer")
	}
	if m.Fencer.Connected(f, fencer.State{PID: 1, Postmaster: 7}); !held(m, m.Fencer.reloadPending)() {
		t.Error("forgotten")
	}
}

// The fencer executes a request even if its job is cancelled, so the job must learn the outcome.
func TestFencerCall_NotCancelledInFlight(t *testing.T) {
	m, _, _ := lone(t)
	ctx, cancel := context.WithCancel(t.Context())
	err := held(m, m.Fencer.call)(ctx, func(ctx context.Context, _ FencerClient) error {
		cancel()
		return ctx.Err()
	})
	if err != nil {
		t.Errorf("cancelled in flight: %v", err)
	}
	sent := false
	if err := held(m, m.Fencer.call)(ctx, func(context.Context, FencerClient) error { sent = true; return nil }); err == nil || sent {
		t.Errorf("sent although the job was already cancelled: %t, %v", sent, err)
	}
}

// After a failed start request, the server does not count as down until the fencer has been queried.
func TestStart_FailureLeavesStateUnknown(t *testing.T) {
	m, _, f := lone(t)
	m.Fencer.Disconnected()
	if err := held(m, m.Fencer.start)(t.Context(), fencer.StartSpec{}); err == nil {
		t.Fatal("started without a fencer")
	}
	m.Fencer.client = f
	if pid, dying, known := m.Fencer.Server(); pid != 0 || !dying || !known || m.Fencer.IsDown() {
		t.Errorf("after a failed start: process %d, dying %t, known %t, down %t", pid, dying, known, m.Fencer.IsDown())
	}
}

// slowReload is a fencer that calls during while it processes a reload request.
type slowReload struct {
	FencerClient
	during func()
}

func (f slowReload) Signal(context.Context, syscall.Signal) error { f.during(); return nil }

func TestReload_NotRepeatedWhileInFlight(t *testing.T) {
	m, _, f := lone(t)
	pending := true
	m.Fencer.Connected(slowReload{f, func() { pending = held(m, m.Fencer.reloadPending)() }}, fencer.State{PID: 1, Postmaster: 7})
	if err := m.Fencer.Reload(t.Context()); err != nil || pending {
		t.Errorf("got error %v, pending %t", err, pending)
	}
}
