package member

import (
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// This file records what the rules need to know about a server that refuses new sessions or crashes repeatedly.

// serverFaults is the record of those faults.
type serverFaults struct {
	sessions election.Sessions
	// refusedBy is the postmaster that last refused a session, and restartAt the earliest time to restart it.
	refusedBy int
	restartAt election.Instant

	// stall is the last result of the check for progress of the postmaster stalledBy.
	stall     election.Stall
	stalledBy int
	diskTests election.DiskTests
	resigned  election.Resignation

	crashes election.Crashes
	// run is the run of the server that last responded. It is zero after the server was observed down.
	run postgres.Incarnation
	// runSince is when that postmaster first responded, and killedAt when the agent last killed a server.
	runSince, killedAt election.Instant
	// reinitializedAt is when the postmaster was last found to have restarted its processes after a crash, or zero.
	reinitializedAt election.Instant
}

// sessionRestartDelay is the time after which a restart that has not helped is repeated. The cause may have been
// removed in a way that only a restart reveals.
const sessionRestartDelay = time.Minute

// faultMonitor maintains the record of a server that stalls or refuses sessions.
type faultMonitor struct {
	*shared
}

// SessionRefused records that the server with the given postmaster refuses new sessions because of its own fault.
// restartable is false if a restart cannot remove the cause.
func (m *Member) SessionRefused(postmaster int, cause string, restartable bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f, before := &m.facts.unhealthy, m.facts.unhealthy.sessions
	now := m.rt.Now()
	switch {
	case before.State == election.SessionsAccepted:
		f.sessions.Since = now
		f.restartAt = now
		if restartable { // a fault that returns after every restart is as disruptive as a crash
			m.facts.noteCrash(now)
		}
	case f.refusedBy != postmaster:
		f.restartAt = now + sessionRestartDelay
	}
	f.sessions.State = election.SessionsUnusable
	if restartable && now >= f.restartAt {
		f.sessions.State = election.SessionsRefused
	}
	if f.sessions.State != before.State || f.refusedBy != postmaster {
		m.Wake()
	}
	f.sessions.Error = cause
	f.refusedBy = postmaster
}

// SessionAccepted records that no fault of the server prevents new sessions.
func (m *Member) SessionAccepted() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.facts.RefusesSessions() {
		m.Wake()
	}
	m.facts.unhealthy.sessions = election.Sessions{}
}

// RefusesSessions reports whether the server is known to refuse new sessions.
func (f *Facts) RefusesSessions() bool {
	return f.unhealthy.sessions.State != election.SessionsAccepted
}

// sessions returns the state of new sessions. A refusal by an earlier postmaster causes no further action, but counts
// until the next test.
func (fm *faultMonitor) sessions() election.Sessions {
	s := fm.facts.unhealthy.sessions
	if s.State == election.SessionsAccepted {
		return s
	}
	if postmaster, _, _ := fm.Fencer.Server(); postmaster != fm.facts.unhealthy.refusedBy {
		s.State = election.SessionsRestarted
	}
	return s
}

// detectCrash counts a crash that an observation reveals: the postmaster has restarted its processes, or has exited
// without a clean shutdown and without a request.
func (f *Facts) detectCrash(s *Observation, at election.Instant) (crashed bool) {
	before := f.unhealthy.run
	switch {
	case s.Response != nil && s.Response.CheckpointerPID != 0:
		now := s.Response.Incarnation()
		f.unhealthy.run = now
		if !now.Start.Equal(before.Start) {
			f.unhealthy.runSince = at
		}
		crashed = now.Start.Equal(before.Start) && now.Checkpointer != before.Checkpointer
		if crashed {
			f.unhealthy.reinitializedAt = at
		}
	case s.Server == election.ServerDown:
		f.unhealthy.run = postgres.Incarnation{}
		killed := max(f.unhealthy.killedAt, s.FencedAt) >= f.unhealthy.runSince
		crashed = before.Checkpointer != 0 && s.CleanShutdown == pgstate.No && !killed
	}
	if crashed {
		f.noteCrash(at)
	}
	return crashed
}

func (f *Facts) noteCrash(at election.Instant) {
	f.unhealthy.crashes = f.unhealthy.crashes.With(at, &f.Known.Cluster, f.Self.Name, f.Leader().Held())
}

// crashWatch is how long the server is observed more often after a backend crash. No event announces the next one, and
// all crashes between two observations count as one.
const crashWatch = 30 * time.Second

// mayCrashAgain reports whether a backend has crashed within crashWatch.
func (f *Facts) mayCrashAgain(now election.Instant) bool {
	return f.unhealthy.reinitializedAt != 0 && now-f.unhealthy.reinitializedAt < crashWatch
}

// recordResignation ends renewals and fails the health check. It returns false if the leader lease in v has ended.
func (fm *faultMonitor) recordResignation(v *election.View, why string) (current bool) {
	current = fm.facts.Leader().Held() && fm.facts.Leader().Revision == v.LeaderLease.Revision
	if current && !fm.facts.resigned() {
		fm.facts.unhealthy.resigned = election.Resignation{Revision: v.LeaderLease.Revision, At: fm.rt.Now(), Why: why}
	}
	return current
}
