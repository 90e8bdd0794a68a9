package member

import (
	"context"
	"fmt"

	"github.com/pgha/pgha/internal/election"
)

// RecordStall records the result of a check for progress of the primary with the given postmaster. The zero Stall ends a
// stall.
func (m *Member) RecordStall(postmaster int, s election.Stall) {
	wake := false
	m.With(func() {
		wake = s.Noticed() || m.unhealthy.stall.Noticed()
		m.unhealthy.stall, m.unhealthy.stalledBy = s, postmaster
	})
	if wake {
		m.Wake()
	}
}

// stall returns the stall of the running server. The caller must hold the lock.
func (m *Member) stall() election.Stall {
	if postmaster, _, _ := m.Fencer.Server(); postmaster != m.unhealthy.stalledBy {
		return election.Stall{}
	}
	return m.unhealthy.stall
}

// resigned reports whether this member holds a leader key that it has begun to give up. The caller must hold the lock.
func (f *Facts) resigned() bool {
	return f.Leader().Held() && f.Leader().Revision == f.unhealthy.resigned.Revision
}

// resign gives up the leader key of a stalled server. It is a step and not a job, because a running job may be blocked by
// the same disk, and it reads no file and waits for no observation.
//
// The health check fails and renewals end before anything else is tried. If the rest fails, the fencer kills the server
// at its deadline and the key expires, as after the death of the agent.
func (m *Member) resign(ctx context.Context, v *election.View, why string) error {
	current := false
	m.With(func() {
		if current = m.Leader().Held() && m.Leader().Revision == v.LeaderLease.Revision; current && !m.resigned() {
			m.unhealthy.resigned = election.Resignation{Revision: v.LeaderLease.Revision, At: m.rt.Now(), Why: why}
		}
	})
	if !current {
		return nil
	}
	m.CancelJob("PostgreSQL is stalled")
	if err := m.Kill(ctx); err != nil {
		return fmt.Errorf("could not kill the stalled server: %w", err)
	}
	m.With(func() {
		// The observer may be blocked, and no member acquires the key while this one reports a primary.
		if l := &m.Local; l.Server != election.ServerDown {
			l.Server, l.Role, l.At, l.Since = election.ServerUnknown, election.RoleUnknown, m.rt.Now(), m.rt.Now()
		}
	})
	m.ObserveSoon()
	return m.release(ctx, "server stalled: "+why)
}
