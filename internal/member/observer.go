package member

import (
	"context"
	"errors"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// ObserveSoon wakes the server observer. It does not block.
func (m *Member) ObserveSoon() { m.observeSignal.Raise() }

// KeepObserving observes the server periodically and after each ObserveSoon, until ctx ends.
func (m *Member) KeepObserving(ctx context.Context) error {
	for ctx.Err() == nil {
		m.observeSignal.Wait(ctx, m.untilObservation(m.observeOnce(ctx)))
	}
	return ctx.Err()
}

// observeTimeout bounds an observation that a step requests.
const observeTimeout = 3 * time.Second

// ObserveNow observes the server even if ctx has ended, because the previous observation would otherwise be taken as
// current.
func (m *Member) ObserveNow(ctx context.Context) {
	ctx, cancel := m.rt.WithTimeout(context.WithoutCancel(ctx), observeTimeout)
	defer cancel()
	m.observeOnce(ctx)
}

// observeOnce observes the server and updates the facts. It reports whether the server's state is still changing.
func (m *Member) observeOnce(ctx context.Context) (settling bool) {
	began := m.rt.Now()
	var s Observation
	var complete func()
	pid, dying, known := m.Fencer.Server()
	st, _ := m.Fencer.State()
	if s.Postmaster, s.Dying, s.Adopted = pid, dying, st.Adopted; known {
		if pid == 0 && dying {
			m.Fencer.Recheck(ctx)
		}
		complete = m.server.Observe(ctx, &s)
		if s.UnknownServer && !m.Fencer.Starting() {
			if err := m.Fencer.adopt(ctx); errors.Is(err, fencer.ErrUnsupported) {
				m.server.RenewFencer(ctx) // a new fencer adopts the server when it starts
			}
		}
	}
	changed := false
	settling = true
	m.With(func() {
		if began < m.Local.At {
			return // a newer observation has already been recorded
		}
		if known {
			m.read(&s, began)
		} else { // The last known state remains valid: only the fencer can start a writable server.
			s.Local, s.SlotsKnown = m.Local, false
		}
		m.readRestore(&s)
		m.readUpgrade(&s)
		if complete != nil {
			complete()
		}
		changed, settling = m.recordObservation(&s, began)
	})
	if o := s.Response; o != nil && o.Commits != nil && len(o.Commits.Blocked) > 0 {
		m.progressSignal.Raise()
	}
	m.searchWAL()
	m.noteLateStart(s.Server)
	if changed {
		m.Wake()
	}
	return settling
}

// Intervals between observations. Events trigger an immediate observation; polling covers changes without an event.
const (
	observeSettlingInterval = 100 * time.Millisecond // while the server or its role is changing
	// observeCloseInterval applies to a synchronous primary, where a lost standby blocks commits until it is detected, and
	// to one that is writing WAL, whose published position limits the loss in a failover (maximum_lag_on_failover).
	observeCloseInterval = time.Second
	// observeConfirmInterval applies, for a limited time, while a primary only needs its standbys' confirmation to pass
	// the health check.
	observeConfirmInterval = 20 * time.Millisecond
	confirmTimeout         = 5 * time.Second
)

// untilObservation returns the time until the next periodic observation.
func (m *Member) untilObservation(settling bool) (d time.Duration) {
	m.With(func() {
		now := m.rt.Now()
		d = AlignWait(now, m.Policy.LoopWait, m.Policy.LoopWait)
		primary := m.Managed() && m.Local.Role == election.RolePrimary
		switch {
		case primary && m.Responding && !m.gate.passed && now-m.Local.Since < confirmTimeout:
			d = observeConfirmInterval
		case settling, m.awaitsCascadingCandidate():
			d = observeSettlingInterval
		case primary && m.Local.Server == election.ServerRunning && m.NeedsCloseWatch(now),
			m.Policy.Pause && m.Local.Server == election.ServerDown, // the server may be started manually
			m.mayCrashAgain(now):
			d = min(d, AlignWait(now, observeCloseInterval, observeCloseInterval))
		}
	})
	return d
}

// ObservationInterval returns the longest time between two observations of a running server. The caller must hold the
// lock.
func (f *Facts) ObservationInterval(now election.Instant) time.Duration {
	if f.Managed() && f.Local.Role == election.RolePrimary && f.NeedsCloseWatch(now) {
		return min(f.Policy.LoopWait, observeCloseInterval)
	}
	return f.Policy.LoopWait
}

// NeedsCloseWatch reports whether a primary must be observed more often than every loop_wait. The caller must hold the
// lock.
func (f *Facts) NeedsCloseWatch(now election.Instant) bool {
	synchronous := f.Policy.Sync.Mode != election.SyncOff || f.Local.Sync.Setting.Wait > 0
	return synchronous || now-f.walMovedAt < f.Policy.LoopWait
}

// awaitsCascadingCandidate reports whether this leader expects a cascading standby to connect for a switchover. The
// caller must hold the lock.
func (m *Member) awaitsCascadingCandidate() bool {
	c := &m.Known.Cluster
	candidate, ok := c.Member(c.Failover.Candidate)
	cascades := ok && candidate.Tags.ReplicateFrom != ""
	return cascades && m.Leader().Held() && c.Failover.ScheduledAt.Sub(m.rt.Wall()) < m.Policy.LoopWait
}

// recordObservation records an observation that began at the given time. changed reports that a decision could now
// differ, and settling that the next observation should follow soon. The caller must hold the lock.
func (f *Facts) recordObservation(s *Observation, at election.Instant) (changed, settling bool) {
	next, led := &s.Local, f.Known.Cluster.Leader.Present
	next.After(&f.Local, at, f.FollowedAt, led)
	if f.Sync.Outdated(at) {
		next.Sync.Known, next.Sync.Applied = false, false
	}
	if next.CascadeFailed(f.Upstream.Name, f.Known.Cluster.Leader) && !f.Self.Tags.NoStream {
		f.failedUpstream = election.MemberSince{Name: f.Upstream.Name, Since: at}
	}
	changed = f.detectCrash(s, at) || next.Differs(&f.Local)
	another := next.Role != f.Local.Role
	if next.LSN != f.Local.LSN {
		f.walMovedAt = at
	}
	f.Local = *next
	if another {
		f.updatePolicy()
	}
	return changed, f.noteResponse(s) || next.Settling(led, f.Self.Tags.NoStream)
}
