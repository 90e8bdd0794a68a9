package sim

import (
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// event is something that happens at a moment of true time: a function, or the end of a task's wait of a number.
type event struct {
	fn      func()
	t       *task
	gen     uint64
	timeout bool // the wait ends because its time is over
}

// engine is the event queue and the one source of time and chance.
type engine struct {
	now     time.Duration
	seq     uint64
	queue   queue
	free    []*event // for others to come
	idle    []*coroutine
	rng     *rand.Rand
	hash    uint64
	steps   uint64
	running *task // the task that runs at this moment
	still   int   // counts the events of one moment
}

// stillMost is how many events may happen at one moment: more are a loop that never ends.
const stillMost = 100_000

func newEngine(seed uint64) *engine {
	return &engine{rng: rand.New(rand.NewPCG(seed, seed^0x9e3779b97f4a7c15)), hash: 14695981039346656037}
}

// at schedules an event. Events of one moment run in the order in which they were scheduled.
func (e *engine) at(when time.Duration, fn func()) { e.schedule(when, event{fn: fn}) }

func (e *engine) after(d time.Duration, fn func()) { e.schedule(e.now+d, event{fn: fn}) }

// wake schedules the end of a task's wait.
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

// step runs the next event, if it is due before the limit.
func (e *engine) step(limit time.Duration) bool {
	for len(e.queue) > 0 && e.queue[0].at <= limit {
		next := e.queue.pop()
		ev := *next.ev
		*next.ev = event{}
		e.free = append(e.free, next.ev)
		if ev.t != nil && !ev.t.waits(ev.gen) {
			continue // something else has ended that wait
		}
		if next.at > e.now {
			e.still = 0
		}
		if e.still++; e.still > stillMost {
			panic("sim: the world does not move on")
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

// mix adds a number to the hash that tells two runs apart.
func (e *engine) mix(v uint64) {
	e.hash = (e.hash ^ v) * 1099511628211
	e.hash ^= e.hash >> 29
}

// chance is true with a probability.
func (e *engine) chance(p float64) bool { return e.rng.Float64() < p }

// between draws a duration, evenly.
func (e *engine) between(lo, hi time.Duration) time.Duration {
	if hi <= lo {
		return lo
	}
	return lo + time.Duration(e.rng.Int64N(int64(hi-lo)+1))
}

// tail draws a duration that is mostly near lo, and seldom up to hi.
func (e *engine) tail(lo, hi time.Duration) time.Duration {
	f := e.rng.Float64()
	f = f * f * f * f
	return lo + time.Duration(f*float64(hi-lo))
}

// proc is one process of a node. What happens to it while it is frozen waits until it thaws.
type proc struct {
	w       *World
	n       *node
	name    string
	alive   bool
	pid     int // numbers its lives
	frozen  int // how many reasons there are for it to stand still, besides the node's own
	pending []func()
	tasks   []*task
}

func (p *proc) now() election.Instant { return p.n.now() }

func (p *proc) halted() bool { return p.frozen > 0 || p.n.frozen > 0 }

// run does something in the process: now, after the thaw, or never.
func (p *proc) run(fn func()) {
	switch {
	case !p.alive:
	case p.halted():
		p.pending = append(p.pending, fn)
	default:
		fn()
	}
}

// begin makes the process live.
func (p *proc) begin() {
	p.pid++
	p.alive, p.frozen, p.pending = true, 0, nil
}

// freeze stops the process until the result is called.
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

// flush lets happen what has waited for the thaw.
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

// kill ends the process at once: nothing of it runs any more, not even cleaning up.
func (p *proc) kill() {
	p.alive, p.frozen, p.pending = false, 0, nil
	list := p.tasks
	p.tasks = nil
	for _, t := range list {
		t.end()
	}
}

// task is a sequential part of a process: code that waits. It is a coroutine, resumed only by events of the queue.
type task struct {
	*proc
	co       *coroutine
	gen      uint64 // numbers the waits, so that a wake-up meant for an earlier one is ignored
	done     bool
	timedOut bool
}

// coroutine runs one task after another, because to make one is dear.
type coroutine struct {
	next func() (struct{}, bool)
	stop func()
	park func(struct{}) bool
	work func() // nil: nothing
}

// ended is what unwinds a task whose process was killed.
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

// waits says that a wait has not ended yet.
func (t *task) waits(gen uint64) bool { return !t.done && t.gen == gen && t.alive }

// fire ends the wait of a number, if that is still the one.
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

// in has something run in the task.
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

// wait parks until something fires this wait. It returns false if the time ran out, or the context
// in which the task waits was called off.
func (t *task) wait() bool {
	if !t.co.park(struct{}{}) {
		panic(ended{})
	}
	return !t.timedOut
}

// sleep waits for a time of the node's own clock, or until something else ends the wait. Then it returns true.
func (t *task) sleep(d time.Duration) (woken bool) {
	t.w.wake(t.n.trueTime(d), t, t.gen, true)
	return t.wait()
}

// signal wakes the tasks that wait for it. A raised signal that nobody waits for stays raised.
type signal struct {
	raised bool
	queue  []event
}

// raise wakes everybody who waits, or the next one to come.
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

// on waits for a signal, at most d of the node's clock. Zero or less: without bound.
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

// clock is a node's own boottime: it runs a little faster or slower than true time.
type clock struct {
	since time.Duration // true time of the last start
	base  time.Duration // what it showed then
	rate  int64         // in 1/4096; 4096 is true
}

const trueRate = 4096

func (c *clock) read(now time.Duration) time.Duration {
	return c.base + time.Duration(int64(now-c.since)*c.rate/trueRate)
}

// duration says how much true time passes while the clock moves on by d.
func (c *clock) duration(d time.Duration) time.Duration {
	return time.Duration((int64(d)*trueRate + c.rate - 1) / c.rate)
}

// line formats a moment of true time for a story.
func line(at time.Duration) string { return fmt.Sprintf("%9.3fs", at.Seconds()) }
