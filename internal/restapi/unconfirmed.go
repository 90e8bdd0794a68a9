package restapi

import (
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/election"
)

// unconfirmed reports whether this member is the leader as far as it can determine, but has not confirmed that with the
// store or its voters recently enough to pass a health check. The next heartbeat or lease renewal may end that state.
func (m snapshot) unconfirmed() bool { return m.until != 0 && !m.leader }

// maxLateness is how long an unconfirmed leader keeps its sessions. A load balancer that is cut off together with it
// would not learn of a successor, and its clients would read old data until the lease expires.
const maxLateness = 5 * time.Second

// ConfirmationLate reports whether a leadership that was confirmed until the given time is overdue for confirmation,
// but by so little that a busy host explains it. until is zero for a member that is not the leader.
func ConfirmationLate(until, now election.Instant) bool {
	return until != 0 && until <= now && now-until < maxLateness
}

// confirmed returns the snapshot as it would be after such a confirmation.
func (m snapshot) confirmed() snapshot {
	m.leader = true
	return m
}

// confirmations tracks the intervals in which health checks find the leadership unconfirmed.
type confirmations struct {
	mu       sync.Mutex
	observed election.Instant // time of the newest snapshot
	leading  bool             // it was confirmed; a new leader that awaits its first confirmation is not logged
	since    election.Instant // start of the current interval, or zero
}

// observeCheck returns the snapshot for a health check, and logs the start and the end of each such interval.
func (s *Server) observeCheck() snapshot {
	m, c := observe(s.node), &s.confirmations
	c.mu.Lock()
	if m.now < c.observed { // a concurrent check has seen a later state
		c.mu.Unlock()
		return m
	}
	begins, since := c.leading && m.unconfirmed(), c.since
	c.observed, c.leading = m.now, m.leader
	if begins {
		c.since = m.until
	} else if !m.unconfirmed() {
		c.since = 0
	}
	c.mu.Unlock()
	switch {
	case begins:
		s.log.Warn("could not confirm leadership in time; health checks fail until the consensus store or the standbys respond")
	case since != 0 && m.leader:
		s.log.Info("leadership confirmed again; health checks pass", zap.Duration("unconfirmed_for", m.now-since))
	case since != 0 && !m.unconfirmed():
		s.log.Warn("leadership was not confirmed again", zap.Duration("unconfirmed_for", m.now-since))
	}
	return m
}
