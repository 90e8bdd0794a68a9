package daemon

import (
	"time"

	"github.com/pgha/pgha/internal/fencer"
)

// idle says that nobody needs this process. Without an agent that goes for a paused cluster's server as well: another manager may have
// taken it over, whose next server must not meet a fencer. The next agent starts another one.
func (s *server) idle() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.agent == nil && (s.srv == nil || s.sh.letBe.Load()) && !s.d.Armed && !s.watch.busy() && !s.dog.endless.Load()
}

// idleExit is how long that lasts until the process ends.
func (s *server) idleExit() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.srv != nil {
		return min(s.opts.IdleExit, letBeExit)
	}
	return s.opts.IdleExit
}

// letBeExit is what an agent needs that is only restarted.
const letBeExit = 3 * time.Second

// lookBusy is how often a fencer that is needed looks whether it still is.
const lookBusy = 10 * time.Second

// lookAfter is when to look next whether anything is to be tidied up, or nobody needs this process.
func (s *server) lookAfter() time.Duration {
	idle := s.idle()
	s.mu.Lock()
	defer s.mu.Unlock()
	every := lookBusy
	if idle || len(s.staleGroups) > 0 {
		every = time.Second
	}
	return min(every, s.opts.IdleExit)
}

// idleFor is how long nobody has needed this process, counted from the first look that found it so.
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
