package document

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
)

// watcher is one reader of Store.Watch. The store's lock guards pending and ready.
type watcher struct {
	wake    chan struct{}
	pending dcs.Update
	ready   bool
}

// changed publishes a new version. Versions that only renew a lease do not reach the watchers.
func (s *Store) changed(v Version, vanished []dcs.KV) {
	signal(s.checkLeases)
	signal(s.checkWatch)
	s.publish(v, vanished)
}

func (s *Store) publish(v Version, vanished []dcs.KV) {
	snapshot := v.Snapshot()
	s.mu.Lock()
	defer s.mu.Unlock()
	last := s.last.Snapshot
	sameDocument := snapshot.RaftTerm == last.RaftTerm && snapshot.ClusterID == last.ClusterID
	switch {
	case snapshot.RaftTerm < last.RaftTerm, sameDocument && snapshot.Revision < last.Revision:
		snapshot = last // a newer version was published in the meantime
		fallthrough
	case sameDocument && snapshot.Revision == last.Revision:
		if s.last.Err == nil {
			return
		}
	}
	s.noteLeader(last, snapshot)
	s.broadcast(dcs.Update{Snapshot: snapshot}, vanished)
}

// broadcast queues an update for all watchers. The caller must hold the lock.
func (s *Store) broadcast(u dcs.Update, vanished []dcs.KV) {
	s.last = u
	for w := range s.watchers {
		u.Vanished = append(w.pending.Vanished, vanished...)
		w.pending, w.ready = u, true
		signal(w.wake)
	}
}

func (s *Store) broken(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed && (s.last.Err == nil || s.last.Err.Error() != err.Error()) {
		s.broadcast(dcs.Update{Snapshot: s.last.Snapshot, Err: err}, nil)
	}
}

// Watch implements dcs.Store.
func (s *Store) Watch(ctx context.Context) <-chan dcs.Update {
	out := make(chan dcs.Update)
	w := &watcher{wake: make(chan struct{}, 1)}
	s.mu.Lock()
	w.pending, w.ready = s.last, s.last.Snapshot.Revision != 0 || s.last.Err != nil
	s.watchers[w] = true
	s.mu.Unlock()
	s.startLoops()
	if !s.spawn(func() { s.deliver(ctx, w, out) }) {
		close(out)
	}
	return out
}

func (s *Store) deliver(ctx context.Context, w *watcher, out chan<- dcs.Update) {
	defer close(out)
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.watchers, w)
	}()
	var next dcs.Update
	var send chan<- dcs.Update // nil while nothing is pending
	for {
		s.mu.Lock()
		if w.ready {
			w.pending.Vanished = append(next.Vanished, w.pending.Vanished...)
			next = w.pending
			send = out
			w.pending = dcs.Update{}
			w.ready = false
		}
		s.mu.Unlock()
		select {
		case <-ctx.Done():
			return
		case <-s.ctx.Done():
			return
		case send <- next:
			next, send = dcs.Update{}, nil
		case <-w.wake:
		}
	}
}

// keepWatching reads the document and then follows its changes, again and again.
func (s *Store) keepWatching() {
	backoff, watchFailures := wait.Backoff{Min: firstWatchRetry, Max: maxWatchRetry}, 0
	for s.ctx.Err() == nil {
		began := time.Now()
		ctx, cancel := s.bound(s.ctx)
		v, err := s.client.Read(ctx)
		cancel()
		if err == nil {
			if watchFailures < 2 {
				s.publish(v, nil)
			}
			err = s.follow(v)
			// One failure is routine, for example an expired version. Repeated ones mean a missing permission.
			if watchFailures++; err == nil || time.Since(began) > maxWatchRetry {
				watchFailures = 0
			}
			if watchFailures < 2 {
				err = nil
			}
		}
		if err != nil {
			s.broken(err)
		}
		if time.Since(began) > maxWatchRetry && err == nil {
			backoff.Reset()
		}
		wait.Sleep(s.ctx, backoff.Next())
	}
}

// follow watches the object from the given version. It returns nil if the watch merely needs a restart.
func (s *Store) follow(from Version) error {
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	var delivered atomic.Int64
	delivered.Store(from.Sequence)
	s.spawn(func() {
		select {
		case <-ctx.Done():
		case <-time.After(maxWatchRetry): // the watch was accepted, which ends a reported failure
			s.publish(from, nil)
			s.waitForLag(ctx, from.Era, &delivered)
		}
		cancel()
	})
	err := s.opts.Transport.Watch(ctx, from.Object, func(o Object) {
		if !s.client.Notify(from.Era, o) {
			cancel()
			return
		}
		delivered.Store(s.client.Newest().Sequence)
	})
	if err == nil || ctx.Err() != nil {
		return nil // the watch was ended on purpose
	}
	return fmt.Errorf("%w: could not watch %s: %w", dcs.ErrUnavailable, s.opts.Transport.Describe(), err)
}

// waitForLag returns when a request has returned a version that the watch does not deliver, which is the only sign of
// a connection that died silently. It also returns when the document was replaced, or ctx ends.
func (s *Store) waitForLag(ctx context.Context, era uint64, delivered *atomic.Int64) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.checkWatch:
		}
		v := s.client.Newest()
		if v.Era != era {
			return
		}
		if !wait.Sleep(ctx, watchLagLimit) {
			return
		}
		if v.Document != nil && delivered.Load() < v.Sequence {
			return
		}
	}
}
