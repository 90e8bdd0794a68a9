package ui

import (
	"context"
	"sync"
	"time"

	"go.uber.org/zap"
)

// feed shares a result that is slow to obtain between all pages. It loads in the background, and only while pages
// request it, so an unresponsive peer never holds up an update.
type feed[T any] struct {
	log *zap.Logger
	// interval is the pause between two loads, and timeout limits one. A result older than maxAge is not returned.
	interval, timeout, maxAge time.Duration

	mu      sync.Mutex
	key     string
	value   *T
	loaded  time.Time
	loading <-chan struct{} // closed when the last load has ended
	cancel  context.CancelFunc
}

// newFeed returns a feed for a request that normally responds at once.
func newFeed[T any](log *zap.Logger, timeout time.Duration) *feed[T] {
	return &feed[T]{log: log, interval: 3 * time.Second, timeout: timeout, maxAge: 10 * time.Second}
}

// get returns the last result and its age, and starts a load if one is due. key describes the state of the cluster on
// which the result depends: a result for another key is discarded. Without a result, get waits for one until ctx ends,
// and then returns nil.
func (f *feed[T]) get(ctx context.Context, key string, load func(context.Context) T) (*T, time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if key != f.key && f.cancel != nil {
		f.cancel()
		f.value, f.cancel = nil, nil
	}
	if key != f.key || time.Since(f.loaded) > f.maxAge {
		f.key, f.value = key, nil
	}
	if f.cancel == nil && (f.value == nil || time.Since(f.loaded) >= f.interval) {
		f.start(ctx, load)
	}
	if loading := f.loading; f.value == nil {
		f.mu.Unlock()
		select {
		case <-loading:
		case <-ctx.Done():
		}
		f.mu.Lock()
	}
	if key != f.key {
		return nil, 0
	}
	return f.value, time.Since(f.loaded)
}

func (f *feed[T]) start(ctx context.Context, load func(context.Context) T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), f.timeout)
	done := make(chan struct{})
	f.loading, f.cancel = done, cancel
	spawn(f.log, func() {
		var value *T // stays nil after a panic
		defer func() {
			cancel()
			f.mu.Lock()
			defer f.mu.Unlock()
			if f.loading == done {
				f.value, f.loaded = value, time.Now()
				f.cancel = nil
			}
			close(done)
		}()
		value = new(load(ctx))
	})
}
