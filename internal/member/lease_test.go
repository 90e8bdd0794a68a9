package member

import (
	"context"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/election/lease"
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
// docs/development/proofs.md).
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

// restarted returns a leader whose agent has restarted after one second. Its fencer still has the previous token.
func restarted(t *testing.T) (m *Member, h *host, before election.LeaderLease) {
	t.Helper()
	m, h = asPrimary(t)
	before = m.facts.Leadership
	m.facts.StateMachine, m.facts.Known = lease.StateMachine{}, election.Store{}
	pass(time.Second)
	return m, h, before
}

// keepLease runs KeepLease until the test ends. The result reports whether the previous leader lease is settled.
func keepLease(t *testing.T, m *Member) (settled func() bool) {
	var got atomic.Bool
	go func() { _ = m.KeepLease(t.Context(), func() { got.Store(true) }) }()
	synctest.Wait()
	return got.Load
}

// The fencer's token is a leader lease only if the store confirms it (hazard 8 in docs/development/proofs.md).
func TestResume_RewritesLeaderKey(t *testing.T) {
	for name, change := range map[string]func(*testing.T, *Member, *host, election.LeaderLease){
		"nothing happened": func(*testing.T, *Member, *host, election.LeaderLease) {},
		"the previous agent rewrote the key and died": func(t *testing.T, m *Member, _ *host, leadership election.LeaderLease) {
			write(t, m, dcs.RewriteLeader(*m.see(t), leadership, "a"))
		},
		"the store is unreachable for a while": func(_ *testing.T, m *Member, _ *host, _ election.LeaderLease) {
			m.faults(memory.Faults{Partition: true})
			time.AfterFunc(3*time.Second, func() { m.faults(memory.Faults{}) })
		},
		"the previous agent left a paused primary": func(_ *testing.T, _ *Member, h *host, _ election.LeaderLease) {
			h.connect(func(st *fencer.State) { st.Armed, st.Policy, st.Token.Until = false, fencer.PolicyObserve, 1 })
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, h, before := restarted(t)
			change(t, m, h, before)
			found := max(before.Revision, m.facts.Known.Cluster.Leader.ModRevision)
			held(m, m.lease.resume)(t.Context())
			leadership := m.facts.Leader()
			key := leaderKey(t, m)
			st := h.fence()
			if leadership.Revision != key.ModRevision || leadership.Revision <= found ||
				leadership.Lease != before.Lease || m.facts.Releasing != 0 {
				t.Errorf("%s: leader lease %+v, key %+v, found at revision %d", name, leadership, key, found)
			}
			if !st.Armed || st.Token.LeaderRevision != leadership.Revision ||
				st.Token.Until != leadership.FenceAt(m.facts.MarginOf(leadership)) || leadership.Sent <= before.Sent {
				t.Errorf("%s: leader lease %+v, armed: %t, token %+v", name, leadership, st.Armed, st.Token)
			}
		})
	}
}

// The previous agent may have sent a release just before it died.
func TestResume_LateReleaseHasNoEffect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _, before := restarted(t)
		held(m, m.lease.resume)(t.Context())
		res, err := m.store.impl.Apply(t.Context(), dcs.ReleaseLeader(before.Revision, election.Release{Name: "a"}, nil))
		if err != nil || res.Done || !m.facts.Leadership.Held() {
			t.Errorf("released: %t, %v, leader lease %+v", res.Done, err, m.facts.Leadership)
		}
	})
}

// The previous agent completed a quorum failover, and the old leader may still pass its health check.
func TestResume_KeepsServeFrom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, h, _ := restarted(t)
		from := m.rt.Now() + time.Second
		h.connect(func(st *fencer.State) { st.Token.ServeFrom = from })
		held(m, m.lease.resume)(t.Context())
		if kept := h.fence().Token.ServeFrom; m.facts.sync.ServeFrom != from || kept != from {
			t.Errorf("healthy from %s, the fencer has %s, want %s", m.facts.sync.ServeFrom, kept, from)
		}
	})
}

// A leftover deadline would kill the next standby. A running primary keeps its deadline, which is not extended.
func TestResume_RefutedTokenIsDropped(t *testing.T) {
	for name, change := range map[string]func(*testing.T, *Member, election.LeaderLease){
		"another member leads":              func(t *testing.T, m *Member, _ election.LeaderLease) { passKey(t, m, "b") },
		"a member with the same name leads": func(t *testing.T, m *Member, _ election.LeaderLease) { passKey(t, m, "a") },
		"the key was deleted":               func(t *testing.T, m *Member, _ election.LeaderLease) { passKey(t, m, "") },
		"the lease was revoked": func(t *testing.T, m *Member, leadership election.LeaderLease) {
			if err := m.store.impl.(memoryStore).Revoke(t.Context(), leadership.Lease); err != nil {
				t.Fatal(err)
			}
		},
	} {
		for _, runs := range []bool{true, false} {
			synctest.Test(t, func(t *testing.T) {
				m, h, before := restarted(t)
				if change(t, m, before); !runs {
					h.down()
				}
				token, key := h.fence().Token, leaderKey(t, m)
				held(m, m.lease.resume)(t.Context())
				if now := leaderKey(t, m); m.facts.Leadership.Held() || m.facts.Lease.ID != 0 || now != key {
					t.Errorf("%s: leader lease %+v, lease %d, key %+v", name, m.facts.Leadership, m.facts.Lease.ID, now)
				}
				if st := h.fence(); st.Armed != runs || (m.facts.Armed != 0) != runs || st.Token != token {
					t.Errorf("%s, the primary runs: %t: armed: %t, remembered arm %d, token %+v", name, runs, st.Armed,
						m.facts.Armed, st.Token)
				}
			})
		}
	}
}

// A leftover deadline would kill the standby that is started next.
func TestResume_KeyLostDuringResumeDisarms(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, h, _ := restarted(t)
		h.down()
		f := m.Fencer.View()
		m.locked(func() { m.facts.Resume(f, false, m.lease.env()) })
		proof, err := held(m, m.lease.tryProof)(t.Context(), StoreTimeout, f)
		if err != nil || !proof.Holds {
			t.Fatalf("%+v, %v", proof, err)
		}
		passKey(t, m, "b")
		if held(m, m.lease.resumeLease)(t.Context(), f, proof, h.fence().Token); m.facts.Leadership.Held() || h.fence().Armed {
			t.Errorf("leader lease %+v, armed: %t", m.facts.Leadership, h.fence().Armed)
		}
	})
}

func TestResume_RetriesUntilTokenDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, h, _ := restarted(t)
		token := h.fence().Token
		m.faults(memory.Faults{Partition: true})
		settled := keepLease(t, m)
		if pass(token.Until - m.rt.Now() - retryPause); settled() {
			t.Error("stopped retrying before the deadline")
		}
		pass(2 * retryPause)
		if leadership, _ := m.LeaderLease(); !settled() || leadership.Held() || h.fence().Token != token {
			t.Errorf("after the deadline: settled: %t, leader lease %+v, token %+v", settled(), leadership, h.fence().Token)
		}
	})
}

// The key may exist only because the store was restored.
func TestResume_DisarmedFencerGivesNoLease(t *testing.T) {
	for name, change := range map[string]func(*fencer.State){
		"no pause":             func(*fencer.State) {},
		"a standby in a pause": func(st *fencer.State) { st.Policy, st.Primary = fencer.PolicyObserve, false },
	} {
		synctest.Test(t, func(t *testing.T) {
			m, h, _ := restarted(t)
			h.connect(func(st *fencer.State) { st.Armed = false; change(st) })
			if held(m, m.lease.resume)(t.Context()); m.facts.Leadership.Held() || h.fence().Armed {
				t.Errorf("%s: leader lease %+v, armed: %t", name, m.facts.Leadership, h.fence().Armed)
			}
		})
	}
}

// A full store rejects writes, so a new agent cannot rewrite the key. Only a writable server proves that the key was
// not released.
func TestResume_PrimarySurvivesReadOnlyStore(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*host)
		holds  bool
	}{
		"a primary":          {func(*host) {}, true},
		"a promoted standby": {func(h *host) { h.connect(func(st *fencer.State) { st.Primary, st.Promoted = false, true }) }, true},
		"a standby":          {func(h *host) { h.connect(func(st *fencer.State) { st.Primary = false }) }, false},
		"no server":          {func(h *host) { h.down() }, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, h, before := restarted(t)
			c.change(h)
			m.faults(memory.Faults{Writes: memory.UnknownNotDone})
			settled := keepLease(t, m)
			if pass(ttl / 2); settled() != c.holds {
				t.Errorf("%s: settled: %t", name, settled())
			}
			if _, err := held(m, m.deadline.ensureArmed)(t.Context()); err == nil {
				t.Errorf("%s: a server may start under a key that was not rewritten", name)
			}
			pass(3 * ttl)
			leadership, _ := m.LeaderLease()
			if fenced := h.fence().Token.Until <= m.rt.Now(); fenced == c.holds || leadership.Held() != c.holds || leaderKey(t, m).Present != c.holds {
				t.Errorf("%s: deadline passed: %t, leader lease %+v, key %+v", name, fenced, leadership, leaderKey(t, m))
			}
			m.faults(memory.Faults{})
			pass(time.Second)
			if _, err := held(m, m.deadline.ensureArmed)(t.Context()); (err == nil) != c.holds || leaderKey(t, m).ModRevision == before.Revision {
				t.Errorf("%s: after the store recovered: %v, key %+v", name, err, leaderKey(t, m))
			}
		})
	}
}

func TestRenewUnclaimed_NotForAnotherLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, h := asPrimary(t)
		leadership, token := m.facts.Leadership, h.fence().Token
		passKey(t, m, "b")
		pass(time.Second)
		if held(m, m.lease.renewUnclaimed)(t.Context(), leadership); h.fence().Token != token || m.facts.Leadership != leadership {
			t.Errorf("token %+v, was %+v; leader lease %+v", h.fence().Token, token, m.facts.Leadership)
		}
	})
}

func TestReconnected_ArmsNewFencer(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*Member, *host)
		armed  bool
	}{
		"a leader":                       {func(*Member, *host) {}, true},
		"no leader":                      {func(m *Member, _ *host) { m.facts.Drop(false) }, false},
		"the key may have been released": {func(m *Member, _ *host) { m.facts.Release(m.facts.Leadership.Revision) }, false},
		"the previous leader lease is not settled": {func(m *Member, _ *host) { m.lease.settled = func() {} }, false},
		"the fencer refuses":                       {func(_ *Member, h *host) { h.fail("arm", errBroken) }, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, h := asPrimary(t)
			before := h.fence().Token
			pass(time.Second)
			h.connect(func(st *fencer.State) { *st = fencer.State{PID: 2} })
			c.change(m, h)
			m.Reconnected(t.Context())
			st, proves := h.fence(), held(m, m.prove.Wait)(t.Context(), time.Millisecond)
			if st.Armed != c.armed || proves != c.armed {
				t.Errorf("%s: armed: %t, proof requested: %t", name, st.Armed, proves)
			}
			// Only a proof moves the deadline.
			if got := st.Token; c.armed && (got.Until != before.Until || got.LeaderRevision != before.LeaderRevision || got.Arm <= before.Arm) {
				t.Errorf("%s: token %+v, was %+v", name, got, before)
			}
		})
	}
}

func TestReconnected_KeepsExistingToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, h := asPrimary(t)
		before := h.fence().Token
		h.connect(func(st *fencer.State) { st.PID = 2 })
		if m.Reconnected(t.Context()); h.fence().Token != before {
			t.Errorf("token %+v, was %+v", h.fence().Token, before)
		}
	})
}

// Only a pause lets a primary keep running without the store (row H-181). It never extends the leader lease.
func TestHoldPaused_OnlyWhilePaused(t *testing.T) {
	for _, paused := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			m, h, _ := restarted(t)
			m.facts.Policy.Pause = paused
			keepLease(t, m)
			m.faults(memory.Faults{Partition: true})
			proven, _ := m.LeaderLease()
			fenced := false
			for end := m.rt.Now() + 3*ttl; m.rt.Now() < end; pass(retryPause) {
				fenced = fenced || h.fence().Token.Until <= m.rt.Now()
			}
			if leadership, _ := m.LeaderLease(); fenced == paused || leadership != proven || h.fence().Token.LeaderRevision != leadership.Revision {
				t.Errorf("paused: %t: deadline passed: %t, leader lease %+v, was %+v", paused, fenced, leadership, proven)
			}
		})
	}
}

// The next agent finds the leader key by the revision in the token.
func TestHoldPaused_KeepsRevisionOfDroppedLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, h := asPrimary(t)
		revision := m.facts.Leadership.Revision
		m.facts.Policy.Pause = true
		held(m, m.deadline.drop)(t.Context())
		pass(ttl / 2)
		held(m, m.lease.holdPaused)(t.Context())
		if st := h.fence(); !st.Armed || st.Token.Until != m.rt.Now()+ttl || st.Token.LeaderRevision != revision {
			t.Errorf("armed: %t, token %+v at %s", st.Armed, st.Token, m.rt.Now())
		}
	})
}

// A proof counts only after the fencer has accepted the deadline (hazard 11 in docs/development/proofs.md).
func TestKeepLease_NeedsStoreAndFencer(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*testing.T, *Member, *host)
		lasts  bool
	}{
		"no fault":                   {func(*testing.T, *Member, *host) {}, true},
		"another member leads":       {func(t *testing.T, m *Member, _ *host) { passKey(t, m, "b") }, false},
		"the fencer refuses":         {func(_ *testing.T, _ *Member, h *host) { h.fail("renew", errBroken) }, false},
		"the fencer is disconnected": {func(_ *testing.T, m *Member, _ *host) { m.Fencer.Disconnected() }, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, h, _ := restarted(t)
			keepLease(t, m)
			before, _ := m.LeaderLease()
			c.change(t, m, h)
			pass(3 * ttl)
			v := m.latest()
			if c.lasts && v.LeaderLease.DemoteAt(v.Policy.Margin) <= v.Now || !c.lasts && v.LeaderLease != before {
				t.Errorf("%s: leader lease %+v at %s, was %+v", name, v.LeaderLease, v.Now, before)
			}
			if key := leaderKey(t, m); (key.Name == "a") != c.lasts {
				t.Errorf("%s: key %+v", name, key)
			}
		})
	}
}

// The deadline is not renewed while no agent runs (row H-180).
func TestDetach_RemovesDeadline(t *testing.T) {
	for _, failure := range []error{nil, errBroken} {
		synctest.Test(t, func(t *testing.T) {
			m, h := asPrimary(t)
			h.fail(string(fencer.PolicyObserve), failure)
			m.Detach(t.Context())
			if lifted := failure == nil; h.fence().Armed == lifted || m.Fencer.Observing() != lifted {
				t.Errorf("failure %v: fencer %+v", failure, h.fence())
			}
		})
	}
}
