package history

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
)

const (
	// Each write adds the whole log to the store's history. After writeBurst writes, an agent therefore makes one per
	// writeInterval. Role changes and unprotected periods are exempt, because poolers and commands wait for them.
	writeBurst    = 50
	writeInterval = 30 * time.Second
	// Clients without credentials must not be able to fill the store. Their further records wait for another write.
	anonymousBurst, anonymousInterval = 10, time.Hour
	// leaderWait delays the other records while there is no leader, so that they do not compete with a failover.
	leaderWait = 10 * time.Second
	// stopTimeout is the time that a stopping agent has for its last write. The host of the features waits longer.
	stopTimeout = 200 * time.Millisecond
)

// writer stores an agent's records as soon as the store is available.
type writer struct {
	protections <-chan protection
	added       chan struct{} // has a buffer of one

	mu        sync.Mutex
	pending   *Log      // nil if no record waits
	anonymous time.Time // the earliest time at which a client without credentials can cause a write
}

// add queues records, within the limits of a Log. It performs no I/O.
func (w *writer) add(records Log) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.pending = cmp.Or(w.pending, &Log{})
	w.pending.merge(records)
	if len(records.Unauthenticated) > 0 {
		if time.Now().Before(w.anonymous) {
			return
		}
		w.anonymous = time.Now().Add(max(time.Until(w.anonymous), -anonymousBurst*anonymousInterval) + anonymousInterval)
	}
	select {
	case w.added <- struct{}{}:
	default:
	}
}

// take removes and returns the queued records if they are due or include a role change, and otherwise returns nil.
func (w *writer) take(due bool) (records *Log) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.pending != nil && (due || len(w.pending.RoleChanges) > 0) {
		records, w.pending = w.pending, nil
	}
	return records
}

func (w *writer) run(ctx context.Context, env feature.Env) error {
	writing, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	context.AfterFunc(ctx, func() { time.AfterFunc(stopTimeout, cancel) })
	var due <-chan time.Time
	var next time.Time // the earliest time for a write that is not exempt
	for {
		select {
		case <-ctx.Done():
			save(writing, env, w.take(true), nil)
			return nil
		case p := <-w.protections:
			save(writing, env, &Log{}, &p)
		case <-due:
			due = nil
			next = time.Now().Add(max(time.Until(next), -writeBurst*writeInterval) + writeInterval)
			save(writing, env, w.take(true), nil)
		case <-w.added:
			save(writing, env, w.take(false), nil)
			delay := time.Until(next)
			if env.Member.State().Leader == "" {
				delay = max(delay, leaderWait)
			}
			due = cmp.Or(due, time.After(delay))
		}
	}
}

// save repeats a write until it succeeds or ctx ends. It does nothing if records is nil.
func save(ctx context.Context, env feature.Env, records *Log, p *protection) {
	backoff := wait.Backoff{Min: time.Second, Max: 5 * time.Second}
	for level := zap.WarnLevel; records != nil; level = zap.DebugLevel {
		err := errors.New("the cluster does not exist in the consensus store")
		if _, exists := env.Snapshot().Get(dcs.KeyInitialize); exists {
			err = write(ctx, env.Store, *records, p)
		}
		if err == nil {
			return
		}
		env.Log.Log(level, "could not store records for pghactl history; retrying", zap.Error(err))
		if !wait.Sleep(ctx, backoff.Next()) {
			return
		}
	}
}
