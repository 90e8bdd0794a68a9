package member

import (
	"context"
	"sync"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// The member's goroutines take turns, as the simulator's tasks do. Three rules provide that:
//
//  1. The lock is taken on entry: by the exported methods of Member, by those of Fencer that change its state or send
//     a request, by runtime.Go, and by the callbacks in environment.go. All other code runs with the lock held.
//  2. It is released during each wait (runtime.Sleep, Signal.Wait, Lock.Lock) and each call to the environment
//     (environment.go, Fencer.on). Any state may have changed when such a call returns, and at no other time.
//  3. Nothing else may block, because the lease renewal and the health checks need the lock. Log entries are therefore
//     written when the lock is next released.

// stateLock guards the facts and the mutable fields of all parts.
type stateLock struct {
	mu sync.Locker
	// unwritten holds the log entries of the goroutine that holds mu.
	unwritten []logEntry
}

func (l *stateLock) Lock() { l.mu.Lock() }

// Unlock releases the lock, and then writes the caller's log entries.
func (l *stateLock) Unlock() {
	entries := l.unwritten
	l.unwritten = nil
	l.mu.Unlock()
	for _, e := range entries {
		e.checked.Write(e.fields...)
	}
}

// release unlocks l and returns it. After `defer l.release().Lock()`, the rest of a function runs without the lock.
func (l *stateLock) release() *stateLock {
	l.Unlock()
	return l
}

// without calls fn with the lock released.
func (l *stateLock) without(fn func()) {
	defer l.release().Lock()
	fn()
}

// locked returns a callback for the environment, which takes the lock and calls fn.
func locked[T any](l *stateLock, fn func() T) func() T {
	return func() T {
		l.Lock()
		defer l.Unlock()
		return fn()
	}
}

// logger queues log entries until the lock is released, because writing one waits for the log's output.
type logger struct {
	mu   *stateLock
	impl *zap.Logger
}

type logEntry struct {
	checked *zapcore.CheckedEntry
	fields  []zap.Field
}

func (l logger) Debug(message string, fields ...zap.Field) { l.add(zap.DebugLevel, message, fields) }
func (l logger) Info(message string, fields ...zap.Field)  { l.add(zap.InfoLevel, message, fields) }
func (l logger) Warn(message string, fields ...zap.Field)  { l.add(zap.WarnLevel, message, fields) }
func (l logger) Error(message string, fields ...zap.Field) { l.add(zap.ErrorLevel, message, fields) }

func (l logger) With(fields ...zap.Field) logger { return logger{l.mu, l.impl.With(fields...)} }

func (l logger) add(level zapcore.Level, message string, fields []zap.Field) {
	if checked := l.impl.Check(level, message); checked != nil {
		l.mu.unwritten = append(l.mu.unwritten, logEntry{checked, fields})
	}
}

// runtime is a Runtime whose goroutines hold the lock, and whose waits release it. The time that it takes to write the
// queued log entries counts towards a wait, so that a slow log does not postpone the next renewal.
type runtime struct {
	Runtime
	mu *stateLock
}

func (r runtime) Go(work func(context.Context)) context.CancelFunc {
	return r.Runtime.Go(func(ctx context.Context) {
		r.mu.Lock()
		defer r.mu.Unlock()
		work(ctx)
	})
}

func (r runtime) Sleep(ctx context.Context, d time.Duration) bool {
	end := r.Now() + d
	defer r.mu.release().Lock()
	return r.Runtime.Sleep(ctx, end-r.Now())
}

func (r runtime) KillFencer(pid int) error {
	defer r.mu.release().Lock()
	return r.Runtime.KillFencer(pid)
}

func (r runtime) NewSignal() Signal { return signal{r.Runtime.NewSignal(), r} }
func (r runtime) NewLock() Lock     { return longLock{r.Runtime.NewLock(), r.mu} }

type signal struct {
	Signal
	rt runtime
}

func (s signal) Wait(ctx context.Context, d time.Duration) bool {
	end := s.rt.Now() + d
	defer s.rt.mu.release().Lock()
	return s.Signal.Wait(ctx, end-s.rt.Now())
}

// longLock is a Lock. Its holder needs the member's lock to proceed, so a waiter releases that.
type longLock struct {
	impl Lock
	mu   *stateLock
}

func (l longLock) Lock()   { l.mu.without(l.impl.Lock) }
func (l longLock) Unlock() { l.impl.Unlock() }
