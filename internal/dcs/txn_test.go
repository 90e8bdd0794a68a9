package dcs_test

import (
	"context"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/election"
)

// fixture is an in-memory store with the leases of two members.
type fixture struct {
	t      *testing.T
	ctx    context.Context
	s      *memory.Store
	a, b   election.LeaseID
	server *memory.Server
	now    *time.Duration
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	now := new(time.Duration)
	server := memory.NewServer(func() time.Duration { return *now })
	w := &fixture{t: t, ctx: t.Context(), s: server.Store("/service/demo"), server: server, now: now}
	w.a, w.b = w.grant(), w.grant()
	return w
}

func (w *fixture) grant() election.LeaseID {
	w.t.Helper()
	g, err := w.s.Grant(w.ctx, 10*time.Second)
	if err != nil {
		w.t.Fatal(err)
	}
	return g.ID
}

func (w *fixture) vote(name string) (election.Vote, bool) {
	c := w.seen()
	return c.Vote(name)
}

func (w *fixture) seen() election.Cluster {
	w.t.Helper()
	snap, err := w.s.Load(w.ctx)
	if err != nil {
		w.t.Fatal(err)
	}
	return dcs.Decode(snap)
}

func (w *fixture) value(key string) string {
	w.t.Helper()
	snap, err := w.s.Load(w.ctx)
	if err != nil {
		w.t.Fatal(err)
	}
	kv, ok := snap.Get(key)
	if !ok {
		return "(absent)"
	}
	return string(kv.Value)
}

func (w *fixture) done(txn dcs.Txn) int64 {
	w.t.Helper()
	res, err := w.s.Apply(w.ctx, txn)
	if err != nil || !res.Done {
		w.t.Fatalf("got %+v, %v for %+v", res, err, txn)
	}
	return res.Revision
}

func (w *fixture) refused(why string, txn dcs.Txn) {
	w.t.Helper()
	res, err := w.s.Apply(w.ctx, txn)
	if err != nil || res.Done {
		w.t.Errorf("%s: got %+v, %v, want it refused", why, res, err)
	}
}

func (w *fixture) lead(name string, lease election.LeaseID) int64 {
	w.t.Helper()
	return w.done(dcs.AcquireLeader(name, lease, w.seen(), election.LeaderEpoch{Epoch: w.seen().LeaderEpoch.Epoch + 1, Holder: name}, nil))
}

func TestAcquireLeader_ComparesObservedState(t *testing.T) {
	w := newFixture(t)
	before := w.seen()
	leaderEpoch := election.LeaderEpoch{Epoch: 1, Holder: "a", NextTimeline: 2}
	rev := w.lead("a", w.a)
	w.refused("a leader exists", dcs.AcquireLeader("b", w.b, w.seen(), leaderEpoch, nil))
	w.done(dcs.ReleaseLeader(rev, election.Release{Name: "a"}, nil))
	w.refused("a newer leader epoch exists", dcs.AcquireLeader("b", w.b, before, leaderEpoch, nil))
	stale := w.seen()
	rev = w.lead("a", w.a)
	w.done(dcs.WriteFailsafe(rev, 0, []election.FailsafeMember{{Name: "a", APIURL: "u"}}))
	w.done(dcs.ReleaseLeader(rev, election.Release{Name: "a"}, nil))
	stale.LeaderEpoch = w.seen().LeaderEpoch
	w.refused("a newer failsafe set exists", dcs.AcquireLeader("b", w.b, stale, leaderEpoch, nil))
	w.lead("b", w.b)
	if c := w.seen(); c.Leader.Name != "b" || c.Leader.Lease != w.b || c.Release.Name != "a" || len(c.Failsafe) != 0 {
		t.Errorf("got %+v, want b on its lease, the failsafe set deleted, and nothing else cleared", c)
	}
}

func TestLeaderTxns_RequireLeaderRevision(t *testing.T) {
	w := newFixture(t)
	old := w.lead("a", w.a)
	// The key is rewritten with the same name and lease, which therefore prove nothing.
	rev := w.done(dcs.ReattachLeader("a", w.a, old, w.seen().LeaderEpoch))
	status := election.Status{Optime: 5}
	for why, txn := range map[string]dcs.Txn{
		"quorum failover": dcs.QuorumFailover("b", w.b, w.seen(), election.QuorumFailover{Over: old}),
		"vote":            dcs.CastVote(election.Cluster{Leader: election.Leader{ModRevision: old}, LeaderEpoch: w.seen().LeaderEpoch}, election.Vote{Name: "b"}),
		"withdraw":        dcs.WithdrawVote("b", 0, old),
		"rehang":          dcs.ReattachLeader("a", w.b, old, w.seen().LeaderEpoch),
		"release":         dcs.ReleaseLeader(old, election.Release{Name: "a"}, &status),
		"hand over":       dcs.HandOver(dcs.HandOverSpec{LeaderRevision: old, Seen: w.seen()}),
		"status":          dcs.WriteStatus(old, status),
		"history":         dcs.WriteHistory(old, nil),
		"failsafe":        dcs.WriteFailsafe(old, 0, nil),
		"sync":            dcs.WriteSync(old, 0, election.SyncState{Leader: "a"}),
		"no sync":         dcs.DeleteSync(old, 0),
		"config":          dcs.RestoreConfig(old, 0, []byte("{}")),
		"initialize":      dcs.WriteInitialize(old, election.Initialize{}, "1234567890"),
		"offer":           dcs.PutOffer(election.Offer{Name: "b", Lease: w.b, For: old}),
	} {
		w.refused(why, txn)
	}
	w.done(dcs.WriteStatus(rev, status))
	if w.value("status") != `{"optime":5}` {
		t.Errorf("got %s", w.value("status"))
	}
	final := dcs.WithOptime(election.Status{Optime: 1, Slots: []election.SlotPosition{{Name: "s", LSN: 3}}}, 9)
	w.done(dcs.ReleaseLeader(rev, election.Release{Name: "a", Checkpoint: 9, LeaderRevision: 12345}, &final))
	if c := w.seen(); c.Leader.Present || c.Release.LeaderRevision != rev || c.Release.Checkpoint != 9 || c.Status.Optime != 9 || len(c.Status.Slots) != 1 {
		t.Errorf("got %+v, want a release of revision %d", c, rev)
	}
}

func TestHandOver_RefusedAfterAnyChange(t *testing.T) {
	setup := func(t *testing.T) (*fixture, dcs.HandOverSpec) {
		w := newFixture(t)
		rev := w.lead("a", w.a)
		w.done(dcs.WriteSync(rev, 0, election.SyncState{Leader: "a", Standbys: []string{"b"}}))
		w.done(dcs.WriteFailover(election.FailoverRequest{Leader: "a", Candidate: "b"}))
		w.done(dcs.PutOffer(election.Offer{Name: "b", Lease: w.b, Incarnation: "i", For: rev}))
		seen := w.seen()
		offer, _ := seen.Offer("b")
		return w, dcs.HandOverSpec{
			LeaderRevision: rev, Offer: offer, Seen: seen, LeaderEpoch: election.LeaderEpoch{Epoch: 2, Holder: "b"},
			Release: election.Release{Name: "a"}, Sync: &election.SyncState{Leader: "b", Standbys: []string{"a"}}, ClearFailover: true,
		}
	}
	for why, disturb := range map[string]func(*fixture, dcs.HandOverSpec){
		"the offer is attached to another lease": func(w *fixture, h dcs.HandOverSpec) {
			w.done(dcs.PutOffer(election.Offer{Name: "b", Lease: w.grant(), Incarnation: "i", For: h.LeaderRevision}))
		},
		"the offer was withdrawn":     func(w *fixture, h dcs.HandOverSpec) { w.done(dcs.WithdrawOffer("b", h.Offer.ModRevision)) },
		"the candidate's lease ended": func(w *fixture, _ dcs.HandOverSpec) { _ = w.s.Revoke(w.ctx, w.b) },
		"another operator changed the request": func(w *fixture, _ dcs.HandOverSpec) {
			w.done(dcs.WriteFailover(election.FailoverRequest{Candidate: "c"}))
		},
		"the quorum configuration changed": func(w *fixture, h dcs.HandOverSpec) {
			w.done(dcs.WriteSync(h.LeaderRevision, h.Seen.Sync.ModRevision, election.SyncState{Leader: "a"}))
		},
		"the leader key moved": func(w *fixture, h dcs.HandOverSpec) {
			w.done(dcs.ReattachLeader("a", w.a, h.LeaderRevision, w.seen().LeaderEpoch))
		},
	} {
		w, spec := setup(t)
		disturb(w, spec)
		w.refused(why, dcs.HandOver(spec))
	}
	w, spec := setup(t)
	w.done(dcs.HandOver(spec))
	c := w.seen()
	if c.Leader.Name != "b" || c.Leader.Lease != w.b || c.Sync.Leader != "b" || !c.Failover.IsZero() || len(c.Offers) != 0 || w.value("failover") != "{}" {
		t.Errorf("got %+v", c)
	}
}

func TestBootstrap_DeadMemberDoesNotBlockCluster(t *testing.T) {
	w := newFixture(t)
	claim := w.done(dcs.BootstrapClaim("a", "ia", w.a))
	w.refused("a bootstrap is running", dcs.BootstrapClaim("b", "ib", w.b))
	seen := w.seen().Initialize
	if seen.Runner != "a" || !seen.RunnerEver || seen.ModRevision != claim {
		t.Fatalf("got %+v, want a bootstrapping", seen)
	}
	w.refused("the bootstrapping member is alive", dcs.BootstrapReclaim("b", "ib", w.b, seen))
	if err := w.s.Revoke(w.ctx, w.a); err != nil { // a dies
		t.Fatal(err)
	}
	if seen = w.seen().Initialize; seen.Runner != "" || !seen.RunnerEver {
		t.Fatalf("got %+v, want a runner that died", seen)
	}
	again := w.done(dcs.BootstrapReclaim("b", "ib", w.b, seen))
	w.refused("a second reclaim", dcs.BootstrapReclaim("c", "ic", w.b, seen))
	// The member returns and assumes that its claim is still valid.
	late := w.grant()
	w.refused("finish of a lost claim", dcs.BootstrapFinish(dcs.FinishSpec{Self: "a", Lease: late, Claim: claim, SystemID: "1111111111", Seen: w.seen()}))
	w.refused("cancel of a lost claim", dcs.BootstrapCancel(claim))
	w.done(dcs.BootstrapFinish(dcs.FinishSpec{
		Self: "b", Lease: w.b, Claim: again, SystemID: "2222222222", Config: []byte(`{"ttl":10}`), Seen: w.seen(), LeaderEpoch: election.LeaderEpoch{Epoch: 1, Holder: "b"},
	}))
	c := w.seen()
	if c.Initialize.SystemID != "2222222222" || c.Leader.Name != "b" || c.Leader.Lease != w.b || c.ConfigRev == 0 || !c.HistorySeen ||
		w.value(dcs.KeyBootstrap) != "(absent)" || w.value(dcs.KeyClaim) != "(absent)" {
		t.Errorf("got %+v", c)
	}
}

func TestBootstrapReclaim_NeverFromPatroni(t *testing.T) {
	w := newFixture(t)
	w.done(dcs.BootstrapClaim("a", "ia", w.a))
	if err := w.s.Revoke(w.ctx, w.a); err != nil {
		t.Fatal(err)
	}
	// Patroni deletes the key and acquires it again, leaving pgha's claim behind.
	w.done(dcs.Txn{Then: []dcs.Op{{Key: dcs.KeyInitialize, Delete: true}}})
	w.done(dcs.Txn{If: []dcs.Cmp{{Key: dcs.KeyInitialize}}, Then: []dcs.Op{{Key: dcs.KeyInitialize}}})
	seen := w.seen().Initialize
	if seen.State != election.BootstrapRunning || seen.RunnerEver {
		t.Errorf("got %+v, want a bootstrap without a pgha claim", seen)
	}
	w.refused("reclaim", dcs.BootstrapReclaim("b", "ib", w.b, seen))
}

func TestBootstrapFinish_KeepsExistingConfiguration(t *testing.T) {
	for value, want := range map[string]string{`{"ttl":20}`: `{"ttl":20}`, `rubbish`: `{"ttl":10}`} {
		w := newFixture(t)
		w.done(dcs.PutConfig([]byte(value)))
		claim := w.done(dcs.BootstrapClaim("a", "ia", w.a))
		snap, _ := w.s.Load(w.ctx)
		stored, _ := snap.Get(dcs.KeyConfig)
		w.done(dcs.BootstrapFinish(dcs.FinishSpec{
			Self: "a", Lease: w.a, Claim: claim, SystemID: "1111111111", Config: []byte(`{"ttl":10}`),
			ConfigRevision: stored.ModRevision, Seen: w.seen(),
		}))
		if got := w.value(dcs.KeyConfig); got != want {
			t.Errorf("over %s: got %s, want %s", value, got, want)
		}
	}
}

func TestReplace_RequiresObservedRevision(t *testing.T) {
	w := newFixture(t)
	w.done(dcs.ReplaceFailover(0, election.FailoverRequest{Candidate: "b"}))
	first := w.seen().Failover.ModRevision
	w.done(dcs.WriteFailover(election.FailoverRequest{Candidate: "c"}))
	w.refused("clear of an earlier request", dcs.ClearFailover(first))
	w.done(dcs.ClearFailover(w.seen().Failover.ModRevision))
	if w.value("failover") != "{}" {
		t.Errorf("got %s, want {}", w.value("failover"))
	}
	w.done(dcs.ReplaceConfig(0, []byte("{}")))
	w.refused("config created concurrently", dcs.ReplaceConfig(0, []byte("{}")))
	w.done(dcs.ReplaceConfig(w.seen().ConfigRev, []byte(`{"ttl":5}`)))
	w.refused("adopt under a leader", func() dcs.Txn { w.lead("a", w.a); return dcs.AdoptInitialize(w.seen().Initialize, "1234567890") }())
}

func TestAdoptStandby_WritesConfiguration(t *testing.T) {
	w := newFixture(t)
	w.done(dcs.AdoptStandby(election.Initialize{}, "1234567890", []byte(`{"standby_cluster":{"host":"x"}}`), 0))
	c := w.seen()
	if c.Initialize.SystemID != "1234567890" || c.ConfigRev == 0 {
		t.Errorf("%+v, configuration of revision %d", c.Initialize, c.ConfigRev)
	}
	w.refused("the configuration has changed", dcs.AdoptStandby(c.Initialize, "1234567890", nil, 0))
	w.done(dcs.AdoptStandby(c.Initialize, "1234567890", nil, c.ConfigRev))
	if now := w.seen().ConfigRev; now != c.ConfigRev {
		t.Errorf("the configuration was written again: revision %d, was %d", now, c.ConfigRev)
	}
}

func TestOnce(t *testing.T) {
	seen := election.Cluster{LeaderEpoch: election.LeaderEpoch{ModRevision: 4}}
	for _, tc := range []struct {
		name string
		txn  dcs.Txn
		want bool
	}{
		{"acquire after a leader epoch", dcs.AcquireLeader("a", 1, seen, election.LeaderEpoch{}, nil), true},
		{"the very first acquire", dcs.AcquireLeader("a", 1, election.Cluster{}, election.LeaderEpoch{}, nil), false},
		{"rehang", dcs.ReattachLeader("a", 1, 5, election.LeaderEpoch{}), true},
		{"release", dcs.ReleaseLeader(5, election.Release{}, nil), true},
		{"hand over", dcs.HandOver(dcs.HandOverSpec{LeaderRevision: 5}), true},
		{"status compares, but writes another key", dcs.WriteStatus(5, election.Status{}), false},
		{"unconditional", dcs.PutConfig(nil), false},
		{"finish", dcs.BootstrapFinish(dcs.FinishSpec{Claim: 5}), true},
		{"claim", dcs.BootstrapClaim("a", "i", 1), false},
		{"quorum failover", dcs.QuorumFailover("b", 1, seen, election.QuorumFailover{Over: 5}), true},
		{"a vote over one that was withdrawn", dcs.CastVote(election.Cluster{Votes: []election.Vote{{Name: "b", ModRevision: 3}}}, election.Vote{Name: "b"}), true},
		{"withdrawal", dcs.WithdrawVote("b", 3, 5), true},
	} {
		if got := dcs.Once(tc.txn); got != tc.want {
			t.Errorf("%s: got %v, want %v", tc.name, got, tc.want)
		}
	}
}

func TestRewriteLeader_RewritesLeaderEpoch(t *testing.T) {
	own := election.LeaderLease{Revision: 7, Lease: 3}
	for _, tc := range []struct {
		leaderEpoch int64
		puts        int
	}{{7, 2}, {5, 1}} {
		txn := dcs.RewriteLeader(election.Cluster{LeaderEpoch: election.LeaderEpoch{Epoch: 2, ModRevision: tc.leaderEpoch}}, own, "a")
		if len(txn.If) != 2 || txn.If[0].Key != dcs.KeyLeader || txn.If[0].Revision != 7 ||
			txn.If[1].Key != dcs.KeyEpoch || txn.If[1].Revision != tc.leaderEpoch {
			t.Errorf("leader epoch of revision %d: conditions %+v", tc.leaderEpoch, txn.If)
		}
		if len(txn.Then) != tc.puts || txn.Then[0].Lease != 3 || string(txn.Then[0].Value) != "a" {
			t.Errorf("leader epoch of revision %d: writes %+v", tc.leaderEpoch, txn.Then)
		}
	}
}

// A renamed agent updates all references to its old name in one transaction.
func TestRewriteLeader_RenamedLeader(t *testing.T) {
	w := newFixture(t)
	w.done(dcs.AcquireLeader("old", w.a, election.Cluster{}, election.LeaderEpoch{Epoch: 1, Holder: "old", Lease: w.a},
		&election.SyncState{Leader: "old", Standbys: []string{"b"}}))
	w.done(dcs.PutMember("old", w.a, []byte(`{}`)))
	w.done(dcs.PutMember("b", w.b, []byte(`{}`)))
	c := w.seen()
	w.done(dcs.RewriteLeader(c, election.LeaderLease{Revision: c.Leader.ModRevision, Lease: w.a}, "new"))
	c = w.seen()
	if c.Leader.Name != "new" || c.Leader.Lease != w.a || c.LeaderEpoch.Holder != "new" || c.LeaderEpoch.ModRevision != c.Leader.ModRevision || c.Sync.Leader != "new" {
		t.Errorf("leader %+v, leader epoch %+v, sync %+v", c.Leader, c.LeaderEpoch, c.Sync)
	}
	if _, stale := c.Member("old"); stale || len(c.Members) != 1 {
		t.Errorf("members %+v", c.Members)
	}
}

// The recipient of the leader key and the reserved timeline follow from the decision.
func TestHandOverTo_UsesDecidedOffer(t *testing.T) {
	v := election.View{Self: election.Self{Name: "a"}, LeaderLease: election.LeaderLease{Revision: 7}, Policy: election.Policy{TTL: 10 * time.Second}}
	v.Store.Cluster.LeaderEpoch = election.LeaderEpoch{Epoch: 3, NextTimeline: 4, TTL: 20 * time.Second}
	v.Store.Cluster.Offers = []election.Offer{{Name: "b", Lease: 70, ModRevision: 9, TTL: 15 * time.Second}}
	act := election.HandOver{Candidate: "b", OfferRevision: 9}
	got, err := dcs.HandOverTo(&v, act, 90, 100, 5)
	if err != nil {
		t.Fatal(err)
	}
	record := election.Release{Name: "a", Checkpoint: 100, Timeline: 5, Reason: "switchover to b"}
	status := dcs.WithOptime(election.Status{}, 90)
	want := dcs.HandOver(dcs.HandOverSpec{
		LeaderRevision: 7, Offer: v.Store.Cluster.Offers[0], Seen: v.Store.Cluster, Release: record, Status: &status, ClearFailover: true,
		LeaderEpoch: election.LeaderEpoch{Epoch: 4, Holder: "b", ParentTimeline: 5, NextTimeline: 6, LSN: 100, Lease: 70, TTL: 20 * time.Second},
	})
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	act.OfferRevision = 8
	if _, err := dcs.HandOverTo(&v, act, 90, 100, 5); err == nil {
		t.Error("the key goes to a newer offer")
	}
	act.OfferRevision = 0
	if got, err := dcs.HandOverTo(&v, act, 90, 100, 5); err != nil || cmp.Diff(dcs.ReleaseLeader(7, record, &status), got) != "" {
		t.Errorf("the key is not released for a Patroni candidate without an offer: %v, %v", got, err)
	}
}

func TestForAction_WriteInitialize(t *testing.T) {
	v := election.View{Local: election.Local{SystemID: "42"}}
	for own, want := range map[int64]dcs.Txn{0: dcs.AdoptInitialize(election.Initialize{}, "42"), 7: dcs.WriteInitialize(7, election.Initialize{}, "42")} {
		v.LeaderLease.Revision = own
		if got, ok := dcs.ForAction(&v, election.WriteInitialize{}); !ok || cmp.Diff(want, got) != "" {
			t.Errorf("with the leader key of revision %d: %v", own, got)
		}
	}
	if _, ok := dcs.ForAction(&v, election.ReleaseLeader{}); ok {
		t.Error("an action that needs more than a write has a transaction")
	}
}

// Only a leader key without a lease is deleted, and only at the observed revision.
func TestDropStrayLeader(t *testing.T) {
	w := newFixture(t)
	held := w.done(dcs.Txn{Then: []dcs.Op{{Key: dcs.KeyLeader, Value: []byte("a"), Lease: w.a}}})
	w.refused("the key has a lease", dcs.DropStrayLeader(held))
	first := w.done(dcs.Txn{Then: []dcs.Op{{Key: dcs.KeyLeader, Value: []byte("b")}}})
	second := w.done(dcs.Txn{Then: []dcs.Op{{Key: dcs.KeyLeader, Value: []byte("b")}}})
	w.refused("the key was rewritten", dcs.DropStrayLeader(first))
	w.done(dcs.DropStrayLeader(second))
	if got := w.value(dcs.KeyLeader); got != "(absent)" {
		t.Errorf("the key is still there: %s", got)
	}
}

// An agent that cannot start overwrites only its own member key.
func TestReplaceMember(t *testing.T) {
	w := newFixture(t)
	first := w.done(dcs.ReplaceMember("a", w.a, 0, []byte(`{"n":1}`)))
	w.refused("another agent wrote the key", dcs.ReplaceMember("a", w.b, 0, []byte(`{"n":2}`)))
	w.done(dcs.ReplaceMember("a", w.a, first, []byte(`{"n":3}`)))
	if got := w.value(dcs.MemberKey("a")); got != `{"n":3}` {
		t.Errorf("got %s", got)
	}
}
