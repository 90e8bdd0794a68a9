package sim

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
)

// adapter implements the interfaces that member.Member depends on: the runtime, the server, the peers and the reporter.
// Its blocking methods suspend the currently running task.
type adapter struct{ *agent }

var _ interface {
	member.Runtime
	member.Server
	member.Restorer
	member.Upgrader
	member.Peers
	member.Reporter
	member.Hooks
} = adapter{}

func (s adapter) Now() election.Instant    { return s.now() }
func (s adapter) Wall() time.Time          { return time.Unix(0, 0).Add(s.w.now) }
func (s adapter) Context() context.Context { return s.ctx() }
func (s adapter) NewSignal() member.Signal { return &memberSignal{agent: s.agent} }
func (s adapter) NewLock() member.Lock     { return &latch{w: s.w} }

func (a *agent) ctx() context.Context { return &bounded{n: a.n, until: math.MaxInt64} }

// bounded is a context whose deadline uses a node's clock. Canceling it wakes its owner.
type bounded struct {
	n      *node
	parent context.Context // may be nil
	until  election.Instant
	over   bool
	owner  *task
}

func (b *bounded) Done() <-chan struct{} { return nil }
func (b *bounded) Value(any) any         { return nil }

func (b *bounded) Deadline() (time.Time, bool) {
	return time.Unix(0, int64(b.until)), b.until != math.MaxInt64
}

func (b *bounded) Err() error {
	switch {
	case b.over:
		return context.Canceled
	case b.n.now() >= b.until:
		return context.DeadlineExceeded
	case b.parent != nil:
		return b.parent.Err()
	}
	return nil
}

func (b *bounded) cancel() {
	if t := b.owner; !b.over && t != nil && t != t.w.running {
		t.w.wake(0, t, t.gen, true)
	}
	b.over = true
}

// endOf returns the deadline of a context, or the maximum time if it has none.
func endOf(ctx context.Context) election.Instant {
	if at, bounded := ctx.Deadline(); bounded {
		return election.Instant(at.UnixNano())
	}
	return math.MaxInt64
}

func (s adapter) WithTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	b := &bounded{n: s.n, parent: ctx, until: min(endOf(ctx), s.now()+d), owner: s.w.running}
	return b, b.cancel
}

func (s adapter) Uninterruptible(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	b := &bounded{n: s.n, until: min(endOf(ctx), s.now()+d), owner: s.w.running}
	return b, b.cancel
}

func (s adapter) Sleep(ctx context.Context, d time.Duration) bool {
	for end := s.now() + d; ctx.Err() == nil; {
		if s.now() >= end {
			return true
		}
		s.w.running.sleep(min(end, endOf(ctx)) - s.now())
	}
	return false
}

func (s adapter) Go(work func(context.Context)) context.CancelFunc {
	b := &bounded{n: s.n, until: math.MaxInt64}
	b.owner = s.spawn(func(*task) { work(b) })
	return b.cancel
}

func (s adapter) KillFencer(int) error {
	if s.w.cfg.KeepFencer {
		return errors.New("the fencer runs as another user")
	}
	s.n.killFencer()
	return nil
}

// memberSignal implements member.Signal.
type memberSignal struct {
	*agent
	signal
}

func (b *memberSignal) Raise() { b.raise() }

func (b *memberSignal) Wait(ctx context.Context, d time.Duration) bool {
	t := b.w.running
	if t == b.observer { // the health check depends on the observation that just finished
		b.w.checks.health(b.n)
	}
	raised := false
	for end := b.now() + d; !raised && ctx.Err() == nil && b.now() < end; {
		raised = t.on(&b.signal, min(end, endOf(ctx))-b.now())
	}
	b.stall(t)
	return raised
}

// latch is a lock that a task may hold while it is suspended.
type latch struct {
	w    *World
	held bool
}

func (l *latch) Lock() {
	for l.held {
		l.w.running.sleep(2 * time.Millisecond)
	}
	l.held = true
}

func (l *latch) Unlock() { l.held = false }

// factsLock is the member's lock. No task may wait while it is held (see task.wait), so it is never contended. An
// attempt to take it twice would be a deadlock in a real agent.
type factsLock struct{ a *agent }

func (l *factsLock) Lock() {
	l.preempt()
	if w := l.a.w; w.locked != nil {
		panic("sim: the environment was called while " + w.locked.n.name + " held its lock")
	}
	l.a.w.locked = l.a
}

func (l *factsLock) Unlock() {
	if l.a.w.locked != l.a && l.a.alive { // a task may have been killed within Lock
		panic("sim: the code of " + l.a.n.name + " ran without its lock")
	}
	l.a.w.locked = nil
	l.preempt()
}

// preempt sometimes suspends the running task, as the scheduler, a disk or the log's output may.
func (l *factsLock) preempt() {
	w := l.a.w
	t := w.running
	if w.cfg.Preempt && !w.healed && t != nil && t.proc == &l.a.proc && !t.done && w.chance(0.02) {
		t.sleep(w.tail(0, 50*time.Millisecond))
	}
}
