package document

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

const (
	// requestTimeout limits one call of a Store, in addition to the caller's deadline.
	requestTimeout = 10 * time.Second
	// Delays before a failed watch is started again.
	firstWatchRetry, maxWatchRetry = 50 * time.Millisecond, time.Second
	// watchLagLimit is how long the watch may be behind the responses to requests before it is considered dead.
	watchLagLimit = 2 * time.Second
)

// Options configures a Store.
type Options struct {
	Transport WatchTransport
	// Member is set for agents, which create the document and end expired leases. Other programs leave both to them.
	Member bool
	// Origin decides whether a new document takes over Patroni's keys.
	Origin Origin
	// Installation may be empty; see ClientOptions.
	Installation string
	// MinTTL is the shortest lease that is granted.
	MinTTL time.Duration
	// Log may be nil.
	Log *zap.Logger
}

// Store implements dcs.Store.
type Store struct {
	client *Client
	opts   Options
	now    func() election.Instant

	ctx     context.Context //nolint:containedctx // ends with Close
	cancel  context.CancelFunc
	start   sync.Once
	running sync.WaitGroup
	// checkLeases and checkWatch are signaled by each new version.
	checkLeases, checkWatch chan struct{}
	// writing holds one element while a write is in progress, and deferring while a deferred one is.
	writing, deferring chan struct{}

	mu       sync.Mutex
	closed   bool
	last     dcs.Update // its snapshot has revision zero before the first version
	watchers map[*watcher]bool
	// leaderPriorityEnd is the time until which writes of member keys are deferred.
	leaderPriorityEnd election.Instant
	// writingSince is the start of the write in progress, or zero.
	writingSince election.Instant
}

var _ dcs.Store = (*Store)(nil)

// Open returns a store. It connects on first use.
func Open(o Options) *Store {
	if o.Log == nil {
		o.Log = zap.NewNop()
	}
	// Go's monotonic clock stops while the host is suspended, which can only delay an expiry.
	origin := time.Now().Add(-time.Second)
	s := &Store{
		opts: o, now: func() election.Instant { return time.Since(origin) }, watchers: map[*watcher]bool{},
		checkLeases: make(chan struct{}, 1), checkWatch: make(chan struct{}, 1),
		writing: make(chan struct{}, 1), deferring: make(chan struct{}, 1),
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.client = NewClient(ClientOptions{
		Transport: o.Transport, Now: s.now, Random: random, Member: o.Member, Origin: o.Origin,
		Installation: o.Installation, Changed: s.changed,
	})
	return s
}

func random() uint64 {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails on Linux
	return binary.LittleEndian.Uint64(b[:])
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default: // a signal is already pending
	}
}

// spawn starts a goroutine that Close waits for. It returns false if the store is closed.
func (s *Store) spawn(run func()) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed {
		s.running.Go(run)
	}
	return !s.closed
}

func (s *Store) startLoops() {
	s.start.Do(func() {
		s.spawn(s.keepWatching)
		if s.opts.Member {
			s.spawn(s.keepExpiring)
		}
	})
}

// bound returns the context for one call.
func (s *Store) bound(ctx context.Context) (context.Context, context.CancelFunc) {
	if s.opts.Member {
		s.startLoops()
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	stop := context.AfterFunc(s.ctx, cancel)
	return ctx, func() { stop(); cancel() }
}

// keepExpiring ends the leases that are no longer renewed.
func (s *Store) keepExpiring() {
	for s.ctx.Err() == nil {
		due, timeout, ok := s.client.NextCheck()
		if left := due - s.now(); !ok || left > 0 {
			var elapsed <-chan time.Time
			if ok {
				elapsed = time.After(left)
			}
			select {
			case <-s.ctx.Done():
			case <-s.checkLeases:
			case <-elapsed:
			}
			continue
		}
		ctx, cancel := context.WithTimeout(s.ctx, timeout)
		ended, err := s.client.Expire(ctx)
		cancel()
		if err != nil {
			s.opts.Log.Debug("could not check for expired leases", zap.Error(err))
			wait.Sleep(s.ctx, firstWatchRetry)
		}
		for _, l := range ended {
			s.opts.Log.Info("ended a lease that was not renewed", zap.Int64("lease", int64(l.ID)),
				zap.Duration("ttl", l.TTL))
		}
	}
}

// Load implements dcs.Store.
func (s *Store) Load(ctx context.Context) (dcs.Snapshot, error) {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	return s.client.Load(ctx)
}

// Grant implements dcs.Store.
func (s *Store) Grant(ctx context.Context, ttl time.Duration) (dcs.Grant, error) {
	ctx, cancel := s.boundWrite(ctx)
	defer cancel()
	return s.client.Grant(ctx, max(ttl, s.opts.MinTTL))
}

// KeepAlive implements dcs.Store.
func (s *Store) KeepAlive(ctx context.Context, id election.LeaseID) (dcs.KeepAlive, error) {
	ctx, cancel := s.boundWrite(ctx)
	defer cancel()
	return s.client.KeepAlive(ctx, id)
}

// LeaseGone implements dcs.Store.
func (s *Store) LeaseGone(ctx context.Context, id election.LeaseID) (bool, error) {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	return s.client.LeaseGone(ctx, id)
}

// Revoke implements dcs.Store.
func (s *Store) Revoke(ctx context.Context, id election.LeaseID) error {
	ctx, cancel := s.boundWrite(ctx)
	defer cancel()
	return s.client.Revoke(ctx, id)
}

// Prove implements dcs.Store.
func (s *Store) Prove(ctx context.Context) (dcs.Proof, error) {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	return s.client.Prove(ctx)
}

// Apply implements dcs.Store.
func (s *Store) Apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error) {
	done := s.yieldToLeader(ctx, txn)
	defer done()
	ctx, cancel := s.boundWrite(ctx)
	defer cancel()
	return s.client.Apply(ctx, txn)
}

// Close implements dcs.Store.
func (s *Store) Close() error {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.cancel()
	s.running.Wait()
	s.opts.Transport.Close()
	return nil
}

// Load implements dcs.Store.
func (c *Client) Load(ctx context.Context) (dcs.Snapshot, error) {
	v, err := c.Read(ctx)
	if err != nil {
		return dcs.Snapshot{}, err
	}
	return v.Snapshot(), nil
}

// Prove implements dcs.Store.
func (c *Client) Prove(ctx context.Context) (dcs.Proof, error) {
	v, err := c.Read(ctx)
	if err != nil {
		return dcs.Proof{}, err
	}
	p := dcs.Proof{RaftTerm: v.Era, Revision: v.Revision}
	p.Leader, p.Present = v.Get(dcs.KeyLeader)
	return p, nil
}

// LeaseGone implements dcs.Store.
func (c *Client) LeaseGone(ctx context.Context, id election.LeaseID) (bool, error) {
	v, err := c.Read(ctx)
	if err != nil {
		return false, err
	}
	_, alive := v.Lease(id)
	return !alive, nil
}

// Apply implements dcs.Store.
func (c *Client) Apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error) {
	var patroni Patroni
	if c.startsLeading(txn) {
		var err error
		if patroni, err = c.checkPatroni(ctx, false); err != nil {
			return dcs.TxnResult{}, err
		}
	}
	done := false
	v, err := c.update(ctx, sizeLimit(txn), func(d *Document) (write bool, err error) {
		before := d.Revision
		patroni.recordIn(d)
		done, err = d.Apply(txn)
		return d.Revision != before, err
	})
	if err != nil {
		return dcs.TxnResult{}, err
	}
	return dcs.TxnResult{Done: done, Revision: v.Revision, RaftTerm: v.Era}, nil
}

// Grant implements dcs.Store. The TTL is rounded up to milliseconds.
func (c *Client) Grant(ctx context.Context, ttl time.Duration) (dcs.Grant, error) {
	g := dcs.Grant{
		ID:  election.LeaseID(c.opts.Random()>>1 | 1),
		TTL: min(max(ttl+time.Millisecond-1, time.Millisecond), maxTTL).Truncate(time.Millisecond),
	}
	sent := c.opts.Now()
	v, err := c.update(ctx, hardLimit, func(d *Document) (bool, error) {
		d.Grant(g.ID, g.TTL)
		return true, nil
	})
	if err != nil {
		return dcs.Grant{}, err
	}
	c.wrote(v, g.ID, sent)
	return g, nil
}

// KeepAlive implements dcs.Store. For a lease without a critical key, it usually only reads the document.
//
// If the previous renewal of a critical lease may be older than RollbackGrace, the lease is renewed twice. Observers
// that miss the last write then still wait for the TTL after this call began.
func (c *Client) KeepAlive(ctx context.Context, id election.LeaseID) (dcs.KeepAlive, error) {
	ka, late, err := c.renew(ctx, id)
	if late {
		ka, _, err = c.renew(ctx, id)
	}
	return ka, err
}

func (c *Client) renew(ctx context.Context, id election.LeaseID) (_ dcs.KeepAlive, late bool, err error) {
	sent := c.opts.Now()
	var l Lease
	write := false
	v, err := c.update(ctx, hardLimit, func(d *Document) (_ bool, err error) {
		var alive bool
		l, alive = d.Lease(id)
		if !alive {
			return false, dcs.ErrLeaseNotFound
		}
		c.mu.Lock()
		last, known := c.written[id]
		c.mu.Unlock()
		recent := func(limit time.Duration) bool { return known && surelyWithin(sent-last, limit) }
		late = d.critical(id) && !recent(RollbackGrace(l.TTL))
		write = d.critical(id) || !recent(writeInterval(l.TTL))
		if write {
			d.renew(id)
		}
		return write, nil
	})
	if errors.Is(err, dcs.ErrUnknownOutcome) { // a renewal can be repeated
		err = fmt.Errorf("%w: %s", dcs.ErrUnavailable, err.Error())
	}
	if err != nil {
		return dcs.KeepAlive{}, false, err
	}
	if write {
		c.wrote(v, id, sent)
	}
	return dcs.KeepAlive{TTL: l.TTL, RaftTerm: v.Era}, late, nil
}

func (c *Client) wrote(v Version, id election.LeaseID, sent election.Instant) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if v.Era == c.newest.Era {
		c.written[id] = sent
	}
}

// Revoke implements dcs.Store.
func (c *Client) Revoke(ctx context.Context, id election.LeaseID) error {
	_, err := c.update(ctx, hardLimit, func(d *Document) (bool, error) {
		if _, alive := d.Lease(id); !alive {
			return false, dcs.ErrLeaseNotFound
		}
		d.end(id)
		return true, nil
	})
	return err
}

// NextCheck returns when Expire is due, and the timeout for that call. ok is false while there are no leases. The
// result changes with each new version of the document.
func (c *Client) NextCheck() (due election.Instant, timeout time.Duration, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.observer.next()
}

// Expire reads the document, and ends the leases whose counter has not changed for their lifetime. It returns those
// leases.
func (c *Client) Expire(ctx context.Context) (ended []Lease, err error) {
	v, err := c.Read(ctx)
	if err != nil || len(c.expired(v.Document)) == 0 {
		return nil, err
	}
	_, err = c.update(ctx, hardLimit, func(d *Document) (bool, error) {
		ended = c.expired(d)
		for _, l := range ended {
			d.end(l.ID)
		}
		return len(ended) > 0, nil
	})
	if err != nil {
		return nil, err
	}
	return ended, nil
}

func (c *Client) expired(d *Document) []Lease {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(d.Leases), func(l Lease) bool { return !c.observer.expired(l) })
}

// Any two concurrent writes of the document conflict, and the one that fails needs two more requests. A Store orders
// the writes so that a role change meets few conflicts. A delayed renewal is safe, because the holder counts its lease
// from before the call.

const (
	// maxWriteQueueWait limits the wait for the other writes of this process, so that a hung request cannot block a
	// renewal.
	maxWriteQueueWait = 250 * time.Millisecond
	// leaderPriority is how long writes of member keys are deferred after the leader key has been written. All members
	// publish their state at that moment, while the new leader verifies its key before it promotes.
	leaderPriority = 200 * time.Millisecond
)

// boundWrite is like bound, but first waits for the other writes of this process. The wait takes at most a quarter of
// the caller's time.
func (s *Store) boundWrite(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := s.bound(ctx)
	deadline, _ := ctx.Deadline() // bound sets one
	s.mu.Lock()
	limit := min(maxWriteQueueWait, time.Until(deadline)/4)
	if s.writingSince != 0 { // all writes together wait only once for a hung one
		limit = min(limit, s.writingSince+maxWriteQueueWait-s.now())
	}
	s.mu.Unlock()
	select {
	case s.writing <- struct{}{}:
		s.setWritingSince(s.now())
		return ctx, func() { cancel(); s.setWritingSince(0); <-s.writing }
	case <-time.After(limit):
	case <-ctx.Done():
	}
	return ctx, cancel
}

func (s *Store) setWritingSince(at election.Instant) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.writingSince = at
}

// noteLeader records when the leader key was written. The caller must hold the lock.
func (s *Store) noteLeader(previous, current dcs.Snapshot) {
	old, _ := previous.Get(dcs.KeyLeader)
	if leader, ok := current.Get(dcs.KeyLeader); ok && previous.Revision != 0 && leader.ModRevision != old.ModRevision {
		s.leaderPriorityEnd = s.now() + leaderPriority
	}
}

// yieldToLeader delays a transaction that writes only member keys. The caller calls done after the write, so that
// deferred writes keep their order.
func (s *Store) yieldToLeader(ctx context.Context, txn dcs.Txn) (done func()) {
	urgent := func(op dcs.Op) bool { return !strings.HasPrefix(op.Key, dcs.PrefixMembers) }
	s.mu.Lock()
	end := s.leaderPriorityEnd
	s.mu.Unlock()
	if end <= s.now() || len(txn.Then) == 0 || slices.ContainsFunc(txn.Then, urgent) {
		return func() {}
	}
	select {
	case s.deferring <- struct{}{}:
	case <-ctx.Done():
		return func() {}
	}
	select {
	case <-time.After(end - s.now()):
	case <-ctx.Done():
	}
	return func() { <-s.deferring }
}

// observer measures, on the local clock, for how long the counter of each lease has not changed.
//
//	since          confirmed (at first)                        TTL              deadline
//	  ├── the watch suffices ──┼── a read every ttl/10 ──────────┼─ RollbackGrace ──┤
//
// A watch that is silent does not show that the store would have accepted a renewal. From the last 60% of the TTL on,
// only time between successful reads counts. After a failed or late read the measurement starts again, so that the end
// of an outage does not depose a leader that could not renew.
type observer struct{ timers []timer }

type timer struct {
	lease    Lease
	deadline election.Instant
	// confirmed is the time up to which the absence of renewals counts.
	confirmed election.Instant
	lifetime  time.Duration
}

func (t *timer) restart(now election.Instant) {
	t.deadline = now + t.lifetime
	t.confirmed = t.deadline - t.lease.TTL*6/10
	if critical := t.lifetime == t.lease.TTL; critical {
		t.deadline += RollbackGrace(t.lease.TTL)
	}
}

// observe records a new version of the document. now must not be earlier than the response that contained it.
func (o *observer) observe(d *Document, now election.Instant) {
	timers := make([]timer, 0, len(d.Leases))
	for _, l := range d.Leases {
		t := timer{lease: l, lifetime: d.lifetime(l)}
		// The lifetime grows when the lease loses its last critical key. It shrinks only together with a new counter.
		if i := slices.IndexFunc(o.timers, func(t timer) bool { return t.lease == l }); i >= 0 {
			old := o.timers[i]
			longer := max(0, t.lifetime-old.lifetime)
			t.lifetime = old.lifetime + longer
			t.deadline = old.deadline + longer
			t.confirmed = old.confirmed + longer
		} else {
			t.restart(now)
		}
		timers = append(timers, t)
	}
	o.timers = timers
}

// responded records the success of a linearizable request that was sent at the given time.
func (o *observer) responded(sent, now election.Instant) {
	for i := range o.timers {
		if t := &o.timers[i]; now-t.confirmed > t.lease.TTL/4 {
			t.restart(now)
		} else {
			t.confirmed = max(t.confirmed, sent)
		}
	}
}

// failed records that a request failed.
func (o *observer) failed(now election.Instant) {
	for i := range o.timers {
		o.timers[i].restart(now)
	}
}

// expired reports whether the lease, with exactly this counter, may be ended.
func (o *observer) expired(l Lease) bool {
	return slices.ContainsFunc(o.timers, func(t timer) bool { return t.lease == l && t.confirmed >= t.deadline })
}

// next returns when the next read is due and how long it may take. ok is false if there are no leases.
func (o *observer) next() (due election.Instant, timeout time.Duration, ok bool) {
	for _, t := range o.timers {
		if at := min(t.confirmed+t.lease.TTL/10, t.deadline); !ok || at < due {
			due = at
			timeout = t.lease.TTL / 4
			ok = true
		}
	}
	return due, timeout, ok
}
