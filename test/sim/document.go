package sim

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/document"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
)

// With Config.Document, the store is one object with compare-and-swap, and each agent runs the production
// document.Client on it. The store's keys and leases then only mirror the object, for the checks.

// Invariants of the document store.
const (
	StoreContract    = "I-26 the document store is linearizable"
	OutageNotSilence = "I-27 an outage of the store does not end the leader's lease"
)

// Seeded bugs of the document store (docs/development/proofs.md, "Leases on Kubernetes and ZooKeeper").
const (
	BugSteppedClock      Bug = "observer on a wall clock" // Expiry is measured on a clock that others can set.
	BugOutageIsSilence   Bug = "outage is silence"        // A failed read counts as one that found no renewal.
	BugConflictIsFailure Bug = "conflict is failure"      // A write that conflicts with its own repetition has failed.
	BugCachedRead        Bug = "cached read"              // Reads are served from the watch.
	BugBlindRetry        Bug = "blind retry"              // The library repeats a write with the current version.
	BugMissedRestore     Bug = "missed restore"           // A version from before a restore is accepted.
	BugDurableRenewal    Bug = "renewals are durable"     // Observers do not allow for a renewal that the store has lost.
	BugTrustWebhook      Bug = "trust the webhook"        // The response to a write is not compared with the request.
)

// object is the part of the store's content that exists only with Config.Document.
type object struct {
	doc  *document.Document // nil until an agent has created it
	data []byte
}

// outage is the last period in which the store was down.
type outage struct{ from, to time.Duration }

func (s *store) current() document.Object {
	if s.doc == nil {
		return document.Object{}
	}
	return document.Object{Identity: "1", Version: strconv.Itoa(s.version), Data: s.data}
}

// writeDocument applies the changes of an operator.
func (s *store) writeDocument(ops []dcs.Op) {
	if s.doc == nil {
		return
	}
	d := *s.doc
	if _, err := d.Apply(dcs.Txn{Then: ops}); err == nil {
		d.Sign(s.w.rng.Uint64())
		s.commit(&d, d.Encode())
	}
}

// commit stores a new version of the document.
func (s *store) commit(d *document.Document, data []byte) {
	old := s.doc
	if old == nil {
		old = &document.Document{Revision: d.Revision}
	} else if n := len(d.Writers); d.Sequence != old.Sequence+1 || d.Writers[n-2] != old.Writers[len(old.Writers)-1] {
		s.w.checks.fail(StoreContract, nil, "write %d does not descend from write %d", d.Sequence, old.Sequence)
	}
	watched := !s.loseIfRenewal(old, d)
	s.mirrorLeases(old, d)
	s.object = object{d, data}
	s.version++
	var ops []dcs.Op
	for _, kv := range d.Keys {
		if kv.ModRevision > old.Revision {
			ops = append(ops, dcs.Op{Key: kv.Key, Value: kv.Value, Lease: kv.Lease})
		}
	}
	for _, kv := range old.Keys {
		if _, exists := d.Get(kv.Key); !exists {
			ops = append(ops, dcs.Op{Key: kv.Key, Delete: true})
		}
	}
	s.writeKeys(ops)
	for _, n := range s.w.nodes {
		if a := n.agent; a != nil && a.alive && watched {
			a.document.send(s.current())
		}
	}
}

// loseIfRenewal injects the fault "lose renewal" if it is pending and d renews the leader's lease. The store acknowledges
// the write, but no watch delivers it, and the store forgets it unless another write follows immediately. The leader
// may then be cut off with a frozen agent, so that it runs until its deadline.
func (s *store) loseIfRenewal(old, d *document.Document) bool {
	w := s.w
	key, _ := d.Get(dcs.KeyLeader)
	before, _ := old.Lease(key.Lease)
	after, _ := d.Lease(key.Lease)
	if !s.losesRenewal || w.healed || before == after || d.Revision != old.Revision {
		return false
	}
	s.losesRenewal = false
	previous, version := s.backup(), s.version+1
	w.after(w.between(0, 200*time.Millisecond), func() {
		leader := w.node(w.checks.holder)
		if s.version != version || !s.up || leader == nil || w.healed {
			return
		}
		w.note(-1, "the store loses the last renewal of lease %d", key.Lease)
		s.restore(previous)
		if w.chance(0.7) {
			w.isolate("is cut off", leader, s.index()+1)
			w.repairAfter(w.faultDuration(), leader.freezeAgent())
		}
	})
	return true
}

// keepPromises makes each lease last for its ttl after the last successful keep-alive, even if a rollback has undone it.
func (s *store) keepPromises() {
	for i, l := range s.lease {
		if sent, ok := s.keptAlive[l.id]; ok {
			s.lease[i].expires = max(l.expires, sent+s.clock.duration(l.ttl)-time.Microsecond)
		}
	}
}

// mirrorLeases records the earliest time at which each lease may end, and checks the leases that have ended.
func (s *store) mirrorLeases(old, d *document.Document) {
	leader, _ := old.Get(dcs.KeyLeader)
	s.lease = slices.DeleteFunc(s.lease, func(l storeLease) bool {
		if _, alive := d.Lease(l.id); alive {
			return false
		}
		s.w.note(-1, "store: lease %d was ended", l.id)
		switch o := s.outage; {
		case s.w.now < l.expires:
			s.w.checks.fail(TimeFence, nil, "lease %d was ended %s early", l.id, l.expires-s.w.now)
		case l.id == leader.Lease && o.from < l.expires && o.to-o.from > l.ttl*3/4 && s.w.now-o.to < l.ttl/4:
			s.w.checks.fail(OutageNotSilence, nil, "the leader's lease was ended %s after an outage", s.w.now-o.to)
		}
		return true
	})
	for _, l := range d.Leases {
		if s.leaseAt(l.ID) < 0 {
			s.lease = append(s.lease, storeLease{id: l.ID, ttl: l.TTL})
		}
		if before, _ := old.Lease(l.ID); before != l {
			s.lease[s.leaseAt(l.ID)].expires = s.w.now + s.clock.duration(l.TTL) - time.Microsecond
		}
	}
}

// documentClient is an agent's document.Client, and the transport below it.
type documentClient struct {
	*document.Client
	a        *agent
	lag      time.Duration
	versions signal
	watched  document.Object // the last object from the watch or from a read
	// requests holds the transaction that each task is applying.
	requests map[*task]*documentRequest

	watching  bool
	published document.Version
	vanished  []election.Leader
}

type documentRequest struct {
	txn                dcs.Txn
	committed, doubled bool
}

func newDocumentClient(a *agent) *documentClient {
	c := &documentClient{a: a, lag: a.w.tail(0, a.w.cfg.WatchLag), requests: map[*task]*documentRequest{}}
	c.Client = document.NewClient(document.ClientOptions{
		Transport: c, Now: c.now, Random: a.w.rng.Uint64, Member: true, Changed: c.changed,
	})
	return c
}

func (c *documentClient) now() election.Instant {
	now, step := c.a.now(), c.a.w.cfg.TTL/10
	if c.a.w.bug(BugSteppedClock) {
		now += now / step * step
	}
	if c.a.w.bug(BugDurableRenewal) { // this clock uses up most of the grace period
		now += document.RollbackGrace(now) * 9 / 10
	}
	return now
}

// send delivers a version through the watch, which may lose it.
func (c *documentClient) send(o document.Object) {
	w, from, to := c.a.w, c.a.w.store.index(), c.a.n.index
	era, storeEra := c.Newest().Era, w.store.era
	w.net.send(w.net.delay(from, to)+c.lag, from, to, 0, func() {
		c.a.run(func() {
			if storeEra == w.store.era { // a restore closes all connections
				c.watched = o
				c.Notify(era, o)
			}
		})
	})
}

func (c *documentClient) changed(_ document.Version, vanished []dcs.KV) {
	for _, kv := range vanished {
		if kv.Key == dcs.KeyLeader && c.watching {
			c.vanished = append(c.vanished, dcs.DecodeLeader(kv))
		}
	}
	c.versions.raise()
	c.a.w.after(0, func() { c.a.run(c.publish) })
}

// publish passes the newest version to the member, as document.Store does.
func (c *documentClient) publish() {
	v, last := c.Newest(), c.published
	if !c.watching || v.Document == nil || last.Document != nil && last.Era == v.Era && last.Revision == v.Revision {
		return
	}
	cluster := dcs.Decode(v.Snapshot())
	config, _ := v.Get(dcs.KeyConfig)
	d := delivery{era: int(v.Era), cluster: &cluster, config: config.Value, vanished: c.vanished}
	c.published, c.vanished = v, nil
	c.a.takeSnapshot(d)
}

// runWatch starts the delivery of versions, and makes the first read.
func (c *documentClient) runWatch(t *task) {
	c.watching = true
	for c.Newest().Document == nil {
		if _, err := c.Read(c.a.ctx()); err != nil {
			t.sleep(300 * time.Millisecond)
		}
	}
	c.publish()
}

// keepExpiring corresponds to the method of document.Store with the same name.
func (c *documentClient) keepExpiring(t *task) {
	for {
		due, timeout, ok := c.NextCheck()
		if wait := due - c.now(); !ok {
			t.on(&c.versions, 0)
		} else if wait > 0 {
			t.on(&c.versions, min(wait, timeout/4)) // short, for the clock of BugSteppedClock
		} else {
			ctx, cancel := adapter{c.a}.WithTimeout(c.a.ctx(), timeout)
			_, _ = c.Expire(ctx) // the client restarts its timers
			cancel()
			t.sleep(time.Millisecond)
		}
	}
}

func (c *documentClient) Describe() string { return "the object" }

func (c *documentClient) Patroni(context.Context, bool) (document.Patroni, error) {
	return document.Patroni{}, nil
}

func (c *documentClient) Get(ctx context.Context) (document.Object, error) {
	w := c.a.w
	if w.bug(BugCachedRead) && c.watched.Exists() {
		w.running.sleep(time.Millisecond)
		return c.watched, nil
	}
	o, err := call(ctx, c.a.store, false, func(s *store) (document.Object, error) { return s.current(), nil })
	if known := c.Newest().Object; err != nil && w.bug(BugOutageIsSilence) && known.Exists() {
		w.running.sleep(time.Millisecond)
		return known, nil
	}
	return o, err
}

func (c *documentClient) Put(ctx context.Context, previous document.Object, data []byte, _ string) (document.Object, error) {
	w, request := c.a.w, c.requests[c.a.w.running]
	if request == nil {
		request = &documentRequest{}
	}
	return call(ctx, c.a.store, true, func(s *store) (document.Object, error) {
		d, err := document.Decode(data)
		if err != nil {
			panic(err)
		}
		s.tries++
		version, _ := strconv.Atoi(previous.Version)
		accepted := w.bug(BugBlindRetry) || w.bug(BugMissedRestore) && s.era > 0 && version < s.restoredVersion
		if previous.Version != s.current().Version && (!accepted || !previous.Exists()) {
			return document.Object{}, document.ErrConflict
		}
		if s.doc != nil && !w.healed && w.chance(w.cfg.Webhook) { // the webhook reverts the change
			s.version++
			if o := s.current(); w.bug(BugTrustWebhook) {
				return document.Object{Identity: o.Identity, Version: o.Version, Data: data}, nil
			}
			return s.current(), nil
		}
		s.noteVotes(request.txn)
		s.commit(d, data)
		s.votes, request.committed = nil, true
		if request.doubled = !w.healed && w.chance(w.cfg.Repeats); request.doubled {
			return document.Object{}, document.ErrConflict // the response to a proxy's second attempt
		}
		return s.current(), nil
	})
}

// documentStore implements member.Store with a documentClient, and checks the results against the store.
type documentStore struct {
	*documentClient
	dcs *storeClient
}

var _ member.Store = documentStore{}

func (c documentStore) WhyNot(ctx context.Context, txn dcs.Txn) error { return c.dcs.WhyNot(ctx, txn) }

func (c documentStore) Load(ctx context.Context) (election.Cluster, error) {
	snapshot, err := c.Client.Load(ctx)
	return dcs.Decode(snapshot), err
}

func (c documentStore) KeepAlive(ctx context.Context, id election.LeaseID) (dcs.KeepAlive, error) {
	s, sent := c.a.w.store, c.a.w.now
	ka, err := c.Client.KeepAlive(ctx, id)
	if err == nil {
		if s.keptAlive == nil {
			s.keptAlive = map[election.LeaseID]time.Duration{}
		}
		s.keptAlive[id] = max(s.keptAlive[id], sent)
		s.keepPromises()
	}
	return ka, err
}

func (c documentStore) Prove(ctx context.Context) (dcs.Proof, error) {
	s := c.a.w.store
	revision, era := s.rev, s.era
	p, err := c.Client.Prove(ctx)
	if err == nil && era == s.era && p.Revision < revision {
		c.a.w.checks.fail(StoreContract, c.a.n, "a read that began at revision %d returned revision %d", revision, p.Revision)
	}
	return p, err
}

func (c documentStore) Apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error) {
	w, request := c.a.w, &documentRequest{txn: c.a.n.encodeTxn(txn)}
	t, era := w.running, w.store.era
	c.requests[t], c.dcs.voting = request, writes(txn, dcs.PrefixVote)
	res, err := c.Client.Apply(ctx, request.txn)
	if w.bug(BugConflictIsFailure) && request.doubled && err == nil {
		res, err = c.Client.Apply(ctx, request.txn)
	}
	delete(c.requests, t)
	c.dcs.voting = false
	if request.committed && era == w.store.era && (!res.MayBeDone(err) || errors.Is(err, dcs.ErrLeaseNotFound)) {
		w.checks.fail(StoreContract, c.a.n, "a committed transaction was reported as not done (%v)", err)
	}
	return res, err
}
