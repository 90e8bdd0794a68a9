package member

import (
	"context"
	"errors"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// LookSoon wakes whoever looks at the server. It does not wait.
func (m *Member) LookSoon() { m.look.Raise() }

// KeepLooking looks at the server whenever somebody asks for it, and at a pace of its own.
func (m *Member) KeepLooking(ctx context.Context) error {
	for ctx.Err() == nil {
		m.look.Wait(ctx, m.untilLook(m.lookOnce(ctx)))
	}
	return ctx.Err()
}

// lookTime bounds a look at the server that a step asks for.
const lookTime = 3 * time.Second

// LookAgain looks at the server, whatever became of the patience of whoever asks: what was seen before would be believed.
func (m *Member) LookAgain(ctx context.Context) {
	ctx, cancel := m.w.Within(context.WithoutCancel(ctx), lookTime)
	defer cancel()
	m.lookOnce(ctx)
}

// lookOnce looks at the server and makes what it finds the present facts. It says whether things are in motion.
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
				m.server.RenewFencer(ctx) // the next one finds the server when it begins
			}
		}
	}
	changed := false
	settling = true
	m.With(func() {
		if began < m.Local.At {
			return // a look that was begun later is in already
		}
		if known {
			m.read(&s, began)
		} else { // The last known state stands: nothing writable can be started meanwhile, because only the fencer starts.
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

// The pace of looks at the server. What is known of by events is looked at at once; these are for what nobody reports.
const (
	lookSettling = 100 * time.Millisecond // while the server or its role is changing
	// lookSync is for the primary of a synchronous cluster: a standby that is gone keeps its commits waiting until that is noticed.
	lookSync = time.Second
	// lookConfirmed is for a primary that only the confirmation by its standbys keeps from being shown as one. It ends after a while.
	lookConfirmed     = 20 * time.Millisecond
	confirmedPatience = 5 * time.Second
)

// untilLook is how long to wait for the next look if nobody asks for one.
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
		case primary && m.Local.Server == election.ServerRunning, m.Policy.Pause && m.Local.Server == election.ServerDown: // somebody may start it by hand
			d = min(d, lookSync)
		}
	})
	return d
}

// takeLook makes a look that was begun at a moment the present one. changed: a decision could come out otherwise; settling: the next look
// should follow soon. Callers hold the lock.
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
