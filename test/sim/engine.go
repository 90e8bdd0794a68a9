package sim

import (
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// event is a scheduled function call, or the wake-up of a task from the wait numbered gen.
type event struct {
	fn      func()
	t       *task
	gen     uint64
	timeout bool // the wait timed out
}

// engine is the event queue and the only source of time and randomness.
type engine struct {
	now         time.Duration
	seq         uint64
	queue       queue
	free        []*event // events available for reuse
	idle        []*coroutine
	rng         *rand.Rand
	hash        uint64
	steps       uint64
	running     *task // the currently running task
	sameInstant int   // number of events at the current instant
}

// maxEventsPerInstant limits the events at one instant, to detect infinite loops.
const maxEventsPerInstant = 100_000

func newEngine(seed uint64) *engine {
	return &engine{rng: rand.New(rand.NewPCG(seed, seed^0x9e3779b97f4a7c15)), hash: 14695981039346656037}
}

// at schedules an event. Events with the same time run in the order in which they were scheduled.
func (e *engine) at(when time.Duration, fn func()) { e.schedule(when, event{fn: fn}) }

func (e *engine) after(d time.Duration, fn func()) { e.schedule(e.now+d, event{fn: fn}) }

// wake schedules the wake-up of a task.
func (e *engine) wake(d time.Duration, t *task, gen uint64, timeout bool) {
	e.schedule(e.now+d, event{t: t, gen: gen, timeout: timeout})
}

func (e *engine) schedule(when time.Duration, ev event) {
	var p *event
	if n := len(e.free); n > 0 {
		p, e.free = e.free[n-1], e.free[:n-1]
	} else {
		p = new(event)
	}
	e.seq++
	*p = ev
	e.queue.push(entry{max(when, e.now), e.seq, p})
}

// step runs the next event and reports whether one was due by limit.
func (e *engine) step(limit time.Duration) bool {
	for len(e.queue) > 0 && e.queue[0].at <= limit {
		next := e.queue.pop()
		ev := *next.ev
		*next.ev = event{}
		e.free = append(e.free, next.ev)
		if ev.t != nil && !ev.t.waits(ev.gen) {
			continue // the wait has already ended
		}
		if next.at > e.now {
			e.sameInstant = 0
		}
		if e.sameInstant++; e.sameInstant > maxEventsPerInstant {
			panic("sim: livelock: simulated time does not advance")
		}
		e.now = next.at
		e.steps++
		e.mix(uint64(next.at))
		if ev.t != nil {
			ev.t.fire(ev.gen, ev.timeout)
		} else {
			ev.fn()
		}
		return true
	}
	return false
}

// mix adds v to the hash that is used to verify determinism.
func (e *engine) mix(v uint64) {
	e.hash = (e.hash ^ v) * 1099511628211
	e.hash ^= e.hash >> 29
}

// chance returns true with probability p.
func (e *engine) chance(p float64) bool { return e.rng.Float64() < p }

// between returns a uniformly distributed duration.
func (e *engine) between(lo, hi time.Duration) time.Duration {
	if hi <= lo {
		return lo
	}
	return lo + time.Duration(e.rng.Int64N(int64(hi-lo)+1))
}

// tail returns a long-tailed duration: usually near lo, rarely near hi.
func (e *engine) tail(lo, hi time.Duration) time.Duration {
	f := e.rng.Float64()
	f = f * f * f * f
	return lo + time.Duration(f*float64(hi-lo))
}

// proc is a process on a node. While it is frozen, its events are deferred until it thaws.
type proc struct {
	w       *World
	n       *node
	name    string
	alive   bool
	pid     int // incremented at each start
	frozen  int // number of active freezes, excluding those of the node
	pending []func()
	tasks   []*task
}

func (p *proc) now() election.Instant { return p.n.now() }

func (p *proc) halted() bool { return p.frozen > 0 || p.n.frozen > 0 }

// run calls fn in the process. The call is deferred if the process is frozen, and dropped if it is dead.
func (p *proc) run(fn func()) {
	switch {
	case !p.alive:
	case p.halted():
		p.pending = append(p.pending, fn)
	default:
		fn()
	}
}

// begin starts the process.
func (p *proc) begin() {
	p.pid++
	p.alive, p.frozen, p.pending = true, 0, nil
}

// freeze suspends the process until thaw is called.
func (p *proc) freeze() (thaw func()) {
	p.w.note(p.n.index, "%s frozen", p.name)
	p.frozen++
	pid := p.pid
	return func() {
		p.w.note(p.n.index, "%s thaws", p.name)
		if p.pid == pid && p.alive && p.frozen > 0 {
			p.frozen--
			p.flush()
		}
	}
}

// flush schedules the events that were deferred during a freeze.
func (p *proc) flush() {
	if p.halted() {
		return
	}
	list := p.pending
	p.pending = nil
	for _, fn := range list {
		p.w.at(p.w.now, func() { p.run(fn) })
	}
}

// kill terminates the process immediately, without cleanup.
func (p *proc) kill() {
	p.alive, p.frozen, p.pending = false, 0, nil
	list := p.tasks
	p.tasks = nil
	for _, t := range list {
		t.end()
	}
}

// task is the equivalent of a goroutine: a coroutine that only the event queue resumes.
type task struct {
	*proc
	co       *coroutine
	gen      uint64 // numbers the waits, so that stale wake-ups are ignored
	done     bool
	timedOut bool
}

// coroutine is reused for successive tasks, because creating one is expensive.
type coroutine struct {
	next func() (struct{}, bool)
	stop func()
	park func(struct{}) bool
	work func() // nil when idle
}

// ended is the panic value that unwinds a task whose process was killed.
type ended struct{}

func (e *engine) coroutine() *coroutine {
	if n := len(e.idle); n > 0 {
		co := e.idle[n-1]
		e.idle = e.idle[:n-1]
		return co
	}
	co := &coroutine{}
	co.next, co.stop = iter.Pull(func(yield func(struct{}) bool) {
		defer func() {
			if r := recover(); r != nil && r != any(ended{}) {
				panic(r)
			}
		}()
		co.park = yield
		for more := true; more; more = yield(struct{}{}) {
			co.work()
			co.work = nil
		}
	})
	return co
}

// spawn starts a task.
func (p *proc) spawn(fn func(*task)) *task {
	t := &task{proc: p, co: p.w.coroutine()}
	t.co.work = func() { fn(t) }
	p.tasks = append(p.tasks, t)
	p.w.wake(0, t, 0, false)
	return t
}

// waits reports whether the task is still in the wait numbered gen.
func (t *task) waits(gen uint64) bool { return !t.done && t.gen == gen && t.alive }

// fire resumes the task if it is still in the wait numbered gen.
func (t *task) fire(gen uint64, timeout bool) {
	switch {
	case !t.waits(gen):
	case t.halted():
		t.pending = append(t.pending, func() { t.fire(gen, timeout) })
	default:
		t.gen++
		t.timedOut = timeout
		t.in(func() { t.co.next() })
		if t.co.work == nil {
			t.done = true
			t.tasks = slices.DeleteFunc(t.tasks, func(o *task) bool { return o == t })
			t.w.idle = append(t.w.idle, t.co)
		}
	}
}

// in calls run with t as the running task.
func (t *task) in(run func()) {
	before := t.w.running
	t.w.running = t
	run()
	t.w.running = before
}

func (t *task) end() {
	if !t.done {
		t.done = true
		t.in(t.co.stop)
	}
}

// wait parks the task until it is resumed. It returns false after a timeout or a context cancellation.
func (t *task) wait() bool {
	if t.w.locked != nil {
		panic("sim: a task waits while " + t.w.locked.n.name + " holds its lock")
	}
	if !t.co.park(struct{}{}) {
		panic(ended{})
	}
	return !t.timedOut
}

// sleep waits for d on the node's clock. It returns true if the task was woken earlier.
func (t *task) sleep(d time.Duration) (woken bool) {
	t.w.wake(t.n.trueTime(d), t, t.gen, true)
	return t.wait()
}

// signal wakes waiting tasks. If no task is waiting, it stays raised.
type signal struct {
	raised bool
	queue  []event
}

// raise wakes all waiting tasks or, if there are none, the next task that waits.
func (s *signal) raise() {
	s.raised = true
	for _, end := range s.queue {
		if end.t.waits(end.gen) {
			end.t.w.schedule(end.t.w.now, end)
			s.raised = false
		}
	}
	s.queue = s.queue[:0]
}

// on waits for a signal for at most d on the node's clock. If d is not positive, there is no timeout.
func (t *task) on(s *signal, d time.Duration) bool {
	if s.raised {
		s.raised = false
		return true
	}
	s.queue = append(s.queue, event{t: t, gen: t.gen})
	if d > 0 {
		return t.sleep(d)
	}
	return t.wait()
}

// clock is a node's CLOCK_BOOTTIME, which drifts relative to true time.
type clock struct {
	since time.Duration // true time of the last boot
	base  time.Duration // clock value at that time
	rate  int64         // in units of 1/4096; 4096 means no drift
}

const trueRate = 4096

func (c *clock) read(now time.Duration) time.Duration {
	return c.base + time.Duration(int64(now-c.since)*c.rate/trueRate)
}

// duration converts a duration on this clock to true time.
func (c *clock) duration(d time.Duration) time.Duration {
	return time.Duration((int64(d)*trueRate + c.rate - 1) / c.rate)
}

// line formats a true time for the trace.
func line(at time.Duration) string { return fmt.Sprintf("%9.3fs", at.Seconds()) }
