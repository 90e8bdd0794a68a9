package document_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/dcstest"
	"github.com/pgha/pgha/internal/dcs/document"
)

const ttl = 10 * time.Second

// server is one object in memory. test/stores runs the same protocol on the real stores.
type server struct {
	mu      sync.Mutex
	object  document.Object
	writes  int
	changed chan struct{}
}

func newServer() *server { return &server{changed: make(chan struct{})} }

func (s *server) with(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

// change calls f and wakes the watches.
func (s *server) change(f func()) {
	s.with(func() {
		f()
		close(s.changed)
		s.changed = make(chan struct{})
	})
}

func (s *server) store(data []byte) {
	s.writes++
	s.object = document.Object{Identity: "1", Version: strconv.Itoa(s.writes), Data: data}
}

type fault int

const (
	healthy fault = iota
	unreachable
	losesRequests
	losesResponses
	repeatsWrites
	revertsWrites
	forgetsWrites // acknowledges each write, but stores it only when the next one arrives
)

// link is one client's transport.
type link struct {
	*server
	fault fault
	// With forgetsWrites: the number of acknowledged writes, and the data of the last one.
	acknowledged int
	unstored     []byte
}

func (l *link) set(f fault) (restore func()) {
	l.change(func() { l.fault = f })
	return func() { l.set(healthy) }
}

func (l *link) Get(context.Context) (o document.Object, err error) {
	l.with(func() {
		if o = l.object; l.fault == unreachable {
			err = dcs.ErrUnavailable
		}
	})
	return o, err
}

func (l *link) Put(_ context.Context, previous document.Object, data []byte, _ string) (o document.Object, err error) {
	l.change(func() {
		switch {
		case l.fault == unreachable:
			err = dcs.ErrUnavailable
		case l.fault == losesRequests:
			err = context.DeadlineExceeded
		case l.fault == forgetsWrites:
			if l.acknowledged++; l.unstored != nil {
				l.store(l.unstored)
			}
			l.unstored, o = data, document.Object{Identity: "1", Version: strconv.Itoa(l.writes + 1), Data: data}
			return
		case previous.Version != l.object.Version:
			err = document.ErrConflict
		case l.fault == revertsWrites:
			l.store(l.object.Data)
		default:
			l.store(data)
			err = map[fault]error{losesResponses: context.DeadlineExceeded, repeatsWrites: document.ErrConflict}[l.fault]
		}
		o = l.object
	})
	return o, err
}

func (l *link) Watch(ctx context.Context, _ document.Object, deliver func(document.Object)) error {
	for {
		var changed chan struct{}
		l.with(func() { changed = l.changed })
		o, err := l.Get(ctx)
		if err != nil {
			return err
		}
		deliver(o)
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
	}
}

func (*link) Patroni(context.Context, bool) (document.Patroni, error) { return document.Patroni{}, nil }
func (*link) Describe() string                                        { return "the object" }
func (*link) Close()                                                  {}

type handle struct {
	dcs.Store
	*link
}

func (h handle) Watch(ctx context.Context) <-chan dcs.Update { return h.Store.Watch(ctx) }
func (h handle) Close() error                                { return h.Store.Close() }

func (s *server) open(t *testing.T) handle {
	t.Helper()
	l := &link{server: s}
	h := handle{document.Open(document.Options{Transport: l, Member: true}), l}
	t.Cleanup(func() { _ = h.Close() })
	return h
}

// pass advances the fake clock of a synctest bubble.
func pass(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func put(key, value string, lease dcs.Grant) dcs.Txn {
	return dcs.Txn{Then: []dcs.Op{{Key: key, Value: []byte(value), Lease: lease.ID}}}
}

func TestConformance(t *testing.T) {
	dcstest.Run(t, func(*testing.T) dcstest.Harness {
		s := newServer()
		return dcstest.Harness{
			TTL:       ttl,
			Open:      func(t *testing.T) dcs.Store { return s.open(t) },
			Pass:      func(_ *testing.T, d time.Duration) { pass(d) },
			Compact:   func(t *testing.T) { dcstest.ForgetDeletions(t, s.open(t)) },
			Interrupt: func(_ *testing.T, h dcs.Store) func() { return h.(handle).set(unreachable) },
			LoseResponse: func(_ *testing.T, h dcs.Store, done bool) func() {
				return h.(handle).set(map[bool]fault{true: losesResponses, false: losesRequests}[done])
			},
		}
	}, dcstest.WithFakeClock)
}

// lead returns a leader with its lease, and an observer.
func lead(t *testing.T) (leader, observer handle, lease dcs.Grant) {
	t.Helper()
	s := newServer()
	leader, observer = s.open(t), s.open(t)
	lease = must(leader.Grant(t.Context(), ttl))
	must(leader.Apply(t.Context(), put(dcs.KeyLeader, "a", lease)))
	must(observer.Load(t.Context()))
	return leader, observer, lease
}

func TestExpiry_HappensAfterExactlyTheTTLAndGrace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, observer, lease := lead(t)
		leader.set(unreachable)
		pass(ttl + document.RollbackGrace(ttl) - time.Millisecond)
		if must(observer.LeaseGone(t.Context(), lease.ID)) {
			t.Error("the lease ended early")
		}
		pass(time.Millisecond)
		if !must(observer.LeaseGone(t.Context(), lease.ID)) {
			t.Error("the lease did not end")
		}
	})
}

func TestExpiry_AllowsForALostRenewal(t *testing.T) {
	for delay, wantWrites := range map[time.Duration]int{ttl / 3: 1, document.RollbackGrace(ttl): 2, ttl * 2 / 3: 2} {
		synctest.Test(t, func(t *testing.T) {
			leader, observer, lease := lead(t)
			pass(delay)
			writes := leader.writes
			leader.set(forgetsWrites)
			must(leader.KeepAlive(t.Context(), lease.ID))
			leader.set(unreachable)
			if leader.acknowledged != wantWrites || leader.writes != writes+wantWrites-1 {
				t.Fatalf("after %s: the store acknowledged %d writes and kept %d", delay, leader.acknowledged, leader.writes-writes)
			}
			pass(ttl - time.Millisecond)
			if must(observer.LeaseGone(t.Context(), lease.ID)) {
				t.Errorf("a renewal after %s was lost, and the lease ended early", delay)
			}
		})
	}
}

func TestExpiry_DoesNotCountAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, observer, lease := lead(t)
		leader.set(unreachable)
		restore := observer.set(unreachable)
		pass(6 * ttl)
		restore()
		pass(ttl / 2)
		if must(observer.LeaseGone(t.Context(), lease.ID)) {
			t.Error("the leader had no time to renew")
		}
		pass(ttl)
		if !must(observer.LeaseGone(t.Context(), lease.ID)) {
			t.Error("the lease did not end")
		}
	})
}

func TestKeepAlive_MemberLeaseLastsTheTTLWithFewWrites(t *testing.T) {
	for rounds := 1; rounds <= 18; rounds++ {
		synctest.Test(t, func(t *testing.T) {
			s := newServer()
			member := s.open(t)
			lease := must(member.Grant(t.Context(), ttl))
			must(member.Apply(t.Context(), put(dcs.MemberKey("b"), "{}", lease)))
			before := s.writes
			for range rounds {
				pass(ttl / 3)
				must(member.KeepAlive(t.Context(), lease.ID))
			}
			if writes := s.writes - before; writes != rounds/4 {
				t.Errorf("%d keep-alives caused %d writes", rounds, writes)
			}
			pass(ttl)
			if must(member.LeaseGone(t.Context(), lease.ID)) {
				t.Errorf("the lease ended early after %d keep-alives", rounds)
			}
			pass(ttl * 5 / 4)
			if !must(member.LeaseGone(t.Context(), lease.ID)) {
				t.Errorf("the lease did not end after %d keep-alives", rounds)
			}
		})
	}
}

func TestApply_RecognizesItsOwnWriteAfterAConflict(t *testing.T) {
	h := newServer().open(t)
	before := must(h.Load(t.Context()))
	h.set(repeatsWrites)
	txn := put(dcs.KeyConfig, "{}", dcs.Grant{})
	txn.If = []dcs.Cmp{{Key: dcs.KeyConfig}}
	if res, err := h.Apply(t.Context(), txn); err != nil || !res.Done || res.Revision != before.Revision+1 {
		t.Errorf("got %+v, %v", res, err)
	}
}

func TestKeepAlive_FailsIfAWebhookRevertsIt(t *testing.T) {
	leader, _, lease := lead(t)
	leader.set(revertsWrites)
	if _, err := leader.KeepAlive(t.Context(), lease.ID); !errors.Is(err, dcs.ErrUnavailable) || !strings.Contains(err.Error(), "webhook") {
		t.Errorf("got %v", err)
	}
}

func TestLoad_ReportsARollbackAsANewTerm(t *testing.T) {
	for _, laterWrites := range []int{0, 1, 5} { // the sequence number ends up lower, equal or higher
		synctest.Test(t, func(t *testing.T) {
			s := newServer()
			h := s.open(t)
			must(h.Apply(t.Context(), put(dcs.KeyConfig, "old", dcs.Grant{})))
			backup := must(h.Get(t.Context()))
			before := must(h.Apply(t.Context(), put(dcs.KeyConfig, "lost", dcs.Grant{})))
			restore := h.set(unreachable)
			s.change(func() { s.store(backup.Data) })
			for other := s.open(t); laterWrites > 0; laterWrites-- {
				must(other.Apply(t.Context(), put(dcs.KeyStatus, "{}", dcs.Grant{})))
			}
			synctest.Wait() // a read that overlaps the watch's discovery of the rollback still reports the old term
			restore()
			if after := must(h.Load(t.Context())); after.RaftTerm <= before.RaftTerm {
				t.Errorf("the term is still %d", after.RaftTerm)
			}
		})
	}
}

func TestApply_ReservesSpaceForAFailover(t *testing.T) {
	leader, _, lease := lead(t)
	must(leader.Apply(t.Context(), put(dcs.KeyConfig, strings.Repeat("x", 190<<10), dcs.Grant{})))
	large := strings.Repeat("x", 10<<10)
	if _, err := leader.Apply(t.Context(), put("pgha/operations/1", large, dcs.Grant{})); !errors.Is(err, dcs.ErrUnavailable) {
		t.Errorf("got %v beyond the limit", err)
	}
	must(leader.Apply(t.Context(), put(dcs.MemberKey("a"), large, lease)))
}

func TestDecode_RefusesOtherContent(t *testing.T) {
	valid := string((&document.Document{Revision: 1, Keys: []dcs.KV{{Key: "leader", Value: []byte("alice")}}}).Encode())
	for text, want := range map[string]error{
		valid: nil,
		"":    document.ErrDamaged,
		strings.Replace(valid, "alice", "bob", 1):             document.ErrDamaged,
		strings.Replace(valid, `"format":1`, `"format":2`, 1): document.ErrNewerFormat,
	} {
		if _, err := document.Decode([]byte(text)); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", text, err, want)
		}
	}
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte("a\xff<"))
	f.Add((&document.Document{Revision: 1}).Encode())
	f.Fuzz(func(t *testing.T, data []byte) {
		_, _ = document.Decode(data) // must not panic
		d := must(document.Decode((&document.Document{Keys: []dcs.KV{{Key: "k", Value: data}}}).Encode()))
		if kv, _ := d.Get("k"); string(kv.Value) != string(data) {
			t.Errorf("got %q, want %q", kv.Value, data)
		}
	})
}

// The holder's clock is an eighth slower than the observer's, and its last keep-alive may come at any time.
func TestExpiry_AllowsForClockDrift(t *testing.T) {
	for _, key := range []string{dcs.KeyLeader, dcs.MemberKey("a")} {
		for delay := ttl / 50; delay < ttl*3/2; delay += ttl / 50 {
			synctest.Test(t, func(t *testing.T) {
				s, origin := newServer(), time.Now()
				transport, observer := &link{server: s}, s.open(t)
				holder := document.NewClient(document.ClientOptions{
					Transport: transport, Random: rand.Uint64, Member: true,
					Now: func() time.Duration { return time.Since(origin) / 8 * 7 },
				})
				lease := must(holder.Grant(t.Context(), ttl))
				must(holder.Apply(t.Context(), put(key, "a", lease)))
				must(observer.Load(t.Context()))
				pass(delay)
				if key == dcs.KeyLeader {
					transport.set(forgetsWrites)
				}
				if _, err := holder.KeepAlive(t.Context(), lease.ID); errors.Is(err, dcs.ErrLeaseNotFound) {
					return // nothing was promised
				}
				pass(ttl - time.Millisecond)
				if must(observer.LeaseGone(t.Context(), lease.ID)) {
					t.Errorf("%s: the lease ended less than ttl after a keep-alive at %s", key, delay)
				}
			})
		}
	}
}
