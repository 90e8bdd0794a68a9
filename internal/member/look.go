package member

import (
	"context"
	"errors"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// ObserveSoon wakes the server observer. It does not block.
func (m *Member) LookSoon() { m.look.Raise() }

// KeepObserving observes the server periodically and after each ObserveSoon, until ctx ends.
func (m *Member) KeepLooking(ctx context.Context) error {
	for ctx.Err() == nil {
		m.look.Wait(ctx, m.untilLook(m.lookOnce(ctx)))
	}
	return ctx.Err()
}

// observeTimeout bounds an observation that a step requests.
const lookTime = 3 * time.Second

// ObserveNow observes the server even if ctx has ended, because the previous observation would otherwise be taken as
// current.
func (m *Member) LookAgain(ctx context.Context) {
	ctx, cancel := m.w.Within(context.WithoutCancel(ctx), lookTime)
	defer cancel()
	m.lookOnce(ctx)
}

// observeOnce observes the server and updates the facts. It reports whether the server's state is still changing.
func (m *Member) lookOnce(ctx context.Context) (settling bool) {
	began := m.w.Now()
	var s Seen
	var complete func()
	pid, dying, known := m.Fencer.Server()
	st, _ := m.Fencer.State()
	if s.Postmaster, s.Dying, s.Adopted = pid, dying, st.Adopted; known {
		if pid == 0 && dying {
			m.Fencer.Doubt(ctx)
		}
		complete = m.server.See(ctx, &s)
		if s.UnknownServer && !m.Fencer.Asking() {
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
		if complete != nil {
			complete()
		}
		changed, settling = m.takeLook(&s, began)
	})
	m.searchLog()
	m.noteLateStart(s.Server)
	if changed {
		m.News()
	}
	return settling
}

// Intervals between observations. Events trigger an immediate observation; polling covers changes without an event.
const (
	lookSettling = 100 * time.Millisecond // while the server or its role is changing
	// observeSyncInterval applies to the primary of a synchronous cluster, where a lost standby blocks commits until it
	// is detected.
	lookSync = time.Second
	// observeConfirmInterval applies, for a limited time, while a primary only needs its standbys' confirmation to pass
	// the health check.
	lookConfirmed     = 20 * time.Millisecond
	confirmedPatience = 5 * time.Second
)

// untilObservation returns the time until the next periodic observation.
func (m *Member) untilLook(settling bool) (d time.Duration) {
	m.With(func() {
		now := m.w.Now()
		d = InStep(now, m.Policy.LoopWait, m.Policy.LoopWait)
		primary := m.Managed() && m.Local.Role == election.RolePrimary
		switch {
		case primary && m.Answering && !m.gate.passed && now-m.Local.Since < confirmedPatience:
			d = lookConfirmed
		case settling:
			d = lookSettling
		// the server may be started manually
		case primary && m.Local.Server == election.ServerRunning, m.Policy.Pause && m.Local.Server == election.ServerDown:
			d = min(d, lookSync)
		}
	})
	return d
}

// recordObservation records an observation that began at the given time. changed reports that a decision could now
// differ, and settling that the next observation should follow soon. The caller must hold the lock.
func (f *Facts) takeLook(s *Seen, at election.Instant) (changed, settling bool) {
	next, led := &s.Local, f.Known.Cluster.Leader.Present
	next.After(&f.Local, at, f.FollowedAt, led)
	if f.Sync.Outdated(at) {
		next.Sync.Known, next.Sync.InForce = false, false
	}
	changed = next.Differs(&f.Local)
	another := next.Role != f.Local.Role
	f.Local = *next
	if another {
		f.govern()
	}
	return changed, f.noteAnswer(s) || next.Settling(led, f.Self.Tags.NoStream)
}
