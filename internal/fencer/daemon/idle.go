package daemon

import (
	"time"

	"github.com/pgha/pgha/internal/fencer"
)

// idle reports whether this process is unneeded. Without an agent, that includes a running server in pause mode:
// another manager may have taken over, and the fencer must not interfere with its servers. The next agent starts a new
// fencer.
func (s *server) idle() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.agent == nil && (s.srv == nil || s.sh.observeOnly.Load()) && !s.d.Armed && !s.watch.busy() &&
		!s.watchdog.noWayOut.Load()
}

// idleExit returns how long the fencer stays idle before it exits.
func (s *server) idleExit() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.srv != nil {
		return min(s.opts.IdleExit, pausedIdleExit)
	}
	return s.opts.IdleExit
}

// pausedIdleExit is long enough for an agent restart.
const pausedIdleExit = 3 * time.Second

// busyCheckInterval is how often a fencer that is in use checks whether it has become idle.
const busyCheckInterval = 10 * time.Second

// nextCheck returns the time until the next cleanup and idle check.
func (s *server) nextCheck() time.Duration {
	idle := s.idle()
	s.mu.Lock()
	defer s.mu.Unlock()
	interval := busyCheckInterval
	if idle || len(s.staleGroups) > 0 {
		interval = time.Second
	}
	return min(interval, s.opts.IdleExit)
}

// idleFor returns how long the fencer has been idle, counted from the first check that found it idle.
func (s *server) idleFor() time.Duration {
	idle := s.idle()
	s.mu.Lock()
	defer s.mu.Unlock()
	if !idle {
		s.idleSince = 0
		return 0
	}
	if s.idleSince == 0 {
		s.idleSince = fencer.Now()
	}
	return fencer.Now() - s.idleSince
}
