package document

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"sync"
	"time"

	"go.uber.org/zap"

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
		if wait := due - s.now(); !ok || wait > 0 {
			var elapsed <-chan time.Time
			if ok {
				elapsed = time.After(wait)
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
			s.pause(firstWatchRetry)
		}
		for _, l := range ended {
			s.opts.Log.Info("ended a lease that was not renewed", zap.Int64("lease", int64(l.ID)),
				zap.Duration("ttl", l.TTL))
		}
	}
}

func (s *Store) pause(d time.Duration) {
	select {
	case <-s.ctx.Done():
	case <-time.After(d):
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
