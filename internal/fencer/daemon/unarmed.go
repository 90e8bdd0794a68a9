package daemon

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"time"

	"github.com/pgha/pgha/internal/fencer"
)

// How often the patrol looks when nothing tells it to. An idle fencer should wake as seldom as it can.
const (
	patrolEvery = time.Second
	// patrolWatched is for a server whose pg_control is watched: the look is a second line behind the
	// events.
	patrolWatched = 5 * time.Second
	// patrolAway is for when there is nothing to see: no server, or a token. The end of either state wakes
	// the patrol.
	patrolAway = time.Minute
)

// patrol watches a server that runs without a token: if it becomes writable (a promotion by hand, a
// recovery target with action promote, a plain start after a promotion that crashed), it is killed
// after a short grace (docs/safety.md, hole 14). It reads the disk, so it has a goroutine of its own.
func (s *server) patrol(ctx context.Context) {
	var w controlWatch
	defer w.end()
	for {
		s.mu.Lock()
		r := s.srv
		s.mu.Unlock()
		w.follow(r, s.opts.DataDir)
		wait := patrolAway
		if r != nil {
			wait = s.patrolOnce(w.works())
			if s.identifyAgain(r) {
				wait = min(wait, patrolEvery)
			}
		}
		timer := time.NewTimer(wait)
		select {
		case <-timer.C:
		case <-w.changed():
		case <-s.wake:
		case <-ctx.Done():
			timer.Stop()
			return
		}
		timer.Stop()
		s.tidy()
		s.unclaim()
	}
}

// controlWatch keeps the inotify watch as long as one and the same server runs: the next one may run on
// another directory of the same name.
type controlWatch struct {
	of     *running
	events *controlEvents
}

// follow makes the watch that of the server at hand. Where there is none to be had, the looks every
// patrolEvery remain.
func (w *controlWatch) follow(r *running, dataDir string) {
	if w.of == r && (r == nil || w.works()) {
		return
	}
	w.end()
	w.of = r
	if r == nil {
		return
	}
	if e, err := watchControl(dataDir); err == nil {
		w.events = e
	}
}

// works says that a change of the file will be reported.
func (w *controlWatch) works() bool {
	if w.events == nil {
		return false
	}
	select {
	case <-w.events.done:
		return false
	default:
		return true
	}
}

func (w *controlWatch) changed() <-chan struct{} {
	if w.events == nil {
		return nil
	}
	return w.events.changed
}

func (w *controlWatch) end() {
	if w.events != nil {
		w.events.close()
		w.events = nil
	}
}

func (s *server) wakePatrol() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// patrolOnce looks once and returns when to look again. watched: a change of pg_control will be told.
func (s *server) patrolOnce(watched bool) time.Duration {
	s.mu.Lock()
	r := s.srv
	state, busy := s.sh.state(), s.watch.busy()
	unarmed := r != nil && state == stateIdle && !busy
	// What was told to become a primary, by a token that is over, may be one at any moment: after a pause,
	// in which the deadline passed without a strike.
	bound := r != nil && (r.primary || r.promoted)
	if r != nil && !unarmed {
		r.writableSince, r.observed, r.foundWritable = 0, false, false // somebody has led with it: the longer grace is over
	}
	s.mu.Unlock()
	switch {
	case unarmed:
	case state == stateArmed && !busy:
		return patrolAway
	default:
		return patrolEvery // the server is being killed
	}
	c, err := readControl(s.opts.DataDir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		s.log.Warn("cannot tell whether the server is writable", slog.String("error", err.Error()))
	}
	writable := bound || err == nil && c.writableSince(r.control, r.since)
	if err == nil && !writable {
		s.settleWire()
	}
	wait := s.judge(r, writable)
	if watched && err == nil && !writable {
		wait = patrolWatched
	}
	return wait
}

// judge decides about a server without a token.
func (s *server) judge(r *running, writable bool) time.Duration {
	s.mu.Lock()
	// Armed or gone while the file was read.
	if s.srv != r || s.sh.state() != stateIdle || s.watch.busy() {
		s.mu.Unlock()
		return patrolEvery
	}
	now := fencer.Now()
	if !r.looked {
		r.looked, r.foundWritable = true, r.adopted && writable
	}
	if !writable {
		r.writableSince, r.observed = 0, false
		s.mu.Unlock()
		return patrolEvery
	}
	if r.writableSince == 0 {
		r.writableSince = now
	}
	killAt := r.writableSince + s.opts.UnarmedGrace
	if r.foundWritable {
		grace := s.opts.AdoptGrace
		if s.d.LastArm != 0 { // a longer one is for a member that has never led
			grace = min(grace, defaultAdoptGrace)
		}
		if s.agent == nil { // and for no longer than an agent looks for etcd
			grace = min(grace, max(s.agentLeft-r.adoptedAt, 0)+defaultAdoptGrace)
		}
		killAt = max(killAt, r.adoptedAt+grace)
	}
	if s.d.Policy == fencer.PolicyObserve {
		killAt = now + 24*time.Hour
	}
	kill := now >= killAt
	tell := kill || !r.observed
	r.observed = true
	r.condemned = kill // an arm that comes now is refused
	pid := r.pid
	s.mu.Unlock()
	if tell {
		s.tellUnarmed(pid, kill, killAt-now)
	}
	if kill {
		s.watch.ask(reasonUnarmed)
	}
	return min(patrolEvery, max(killAt-now, time.Millisecond))
}

func (s *server) tellUnarmed(pid int, kill bool, left time.Duration) {
	if kill {
		s.log.Error("server is writable without a token and is being killed", slog.Int("pid", pid))
		s.emit(fencer.Event{Kind: fencer.EventKilled, Pid: pid, At: fencer.Now(), Reason: reasonUnarmed.String()})
		return
	}
	s.log.Warn("server is writable without a token", slog.Int("pid", pid), slog.Duration("killed_in", left))
	s.emit(fencer.Event{Kind: fencer.EventObserved, Pid: pid, At: fencer.Now(), Reason: reasonUnarmed.String()})
}
