package member

import (
	"context"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// This section records what the rules need to know about a server that refuses new sessions or crashes repeatedly.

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

// StallProbe collects the evidence for an election.StallDetector, and takes the measures that it requests. No method
// blocks: whatever may wait for the server or for a disk runs in the background, one attempt at a time.
type StallProbe interface {
	election.KernelCounters
	// AddSigns sets Path, SilentFor and SessionTimedOut. It is called with the lock held.
	AddSigns(s *election.StallSigns)
	// Session returns the state of the attempts to open a session. If try is true, it starts another.
	Session(ctx context.Context, try bool) pgstate.SessionEvidence
	// TestDisks starts a test write, and returns how many have ended and how many of those have passed.
	TestDisks() (ended, passed int)
	// TestCommit starts a commit that waits for no standby. It also looks up the blocked backend for DescribeBackend.
	TestCommit(ctx context.Context, blocked int)
	DescribeBackend(pid int) string
	// ResumeSender continues a WAL sender that a signal has stopped.
	ResumeSender(postmaster, pid int)
}

// KeepCheckingProgress checks the leader's primary for a stall, and tests the local disks during one, until ctx ends.
// It depends neither on the observer nor on tasks, which the same disk may block.
func (m *Member) KeepCheckingProgress(ctx context.Context, probe StallProbe) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	detector := election.StallDetector{Kernel: probe}
	for ctx.Err() == nil {
		signs, interval := m.faultMonitor.stallSigns(probe)
		var check election.StallCheck
		m.mu.without(func() { check = checkProgress(ctx, &detector, probe, signs) }) // it reads /proc
		tests := m.faultMonitor.testDisks(probe, check.Stall)
		testing := tests != election.DiskTests{}
		m.faultMonitor.recordStall(signs.Postmaster, check.Stall, tests)
		if check.Suspect || testing {
			interval = election.StallCheckInterval
		}
		woken := m.progressSignal.Wait(ctx, AlignWait(m.rt.Now(), interval, interval))
		if !woken && check.Stall.Kind != election.StallNone && signs.Path != nil {
			m.ObserveSoon()
		}
	}
	return ctx.Err()
}

// stallSigns returns the signs and the time until the next routine check. Their postmaster is zero unless this member
// is the leader and its primary has started.
func (fm *faultMonitor) stallSigns(probe StallProbe) (signs election.StallSigns, interval time.Duration) {
	signs = election.StallSigns{Now: fm.rt.Now(), PathAt: fm.facts.Local.At, SyncWait: fm.facts.Local.Sync.Setting.Wait}
	interval = max(fm.facts.Policy.LoopWait, time.Second)
	if !fm.facts.Leader().Held() {
		return signs, interval
	}
	probe.AddSigns(&signs)
	postmaster, _, _ := fm.Fencer.Server()
	// Other jobs replace the data, and must not find a test file in it.
	startsOrStops := slices.Contains([]election.JobKind{
		election.JobNone, election.JobStart, election.JobStop, election.JobRestart, election.JobHandOver,
	}, fm.facts.Job.Kind)
	signs.Down = postmaster == 0 && startsOrStops && !fm.facts.Policy.Pause &&
		fm.facts.Local.Data == election.DataCluster
	started := fm.facts.Local.Server == election.ServerRunning || fm.facts.Local.Server == election.ServerUnresponsive
	if started && fm.facts.Local.Role == pgstate.RolePrimary {
		signs.Postmaster = postmaster
		if fm.facts.NeedsCloseWatch(signs.Now) {
			interval = time.Second
		}
	}
	return signs, interval
}

// checkProgress runs one check, and takes the measures that it requests.
func checkProgress(
	ctx context.Context, detector *election.StallDetector, probe StallProbe, signs election.StallSigns,
) election.StallCheck {
	if signs.Down {
		signs.DiskTests, _ = probe.TestDisks()
	} else if signs.Postmaster != 0 {
		signs.Session = probe.Session(ctx, detector.WantsSession(&signs))
	}
	check := detector.Check(signs)
	if check.TestCommit != 0 {
		probe.TestCommit(ctx, check.TestCommit)
	}
	if check.Blocked != 0 {
		check.Stall.Session = probe.DescribeBackend(check.Blocked)
	}
	for _, pid := range check.Resume {
		probe.ResumeSender(signs.Postmaster, pid)
	}
	return check
}

// testDisks continues the series of tests if a failover to this member or a restart of its server depends on it.
func (fm *faultMonitor) testDisks(probe StallProbe, own election.Stall) election.DiskTests {
	tests := fm.facts.unhealthy.diskTests
	standby := fm.facts.Local.Server == election.ServerRunning && fm.facts.Local.Role == pgstate.RoleStandby
	var ended, passed int
	test := func() { ended, passed = probe.TestDisks() }
	switch {
	case standby && fm.facts.Known.Cluster.FollowsStalledLeader(fm.name):
		fm.mu.without(test)
		return tests.With(passed, fm.rt.Now())
	case own.NeedsDiskTests():
		fm.mu.without(test)
		return tests.With(ended, fm.rt.Now()) // a disk that returns errors is not stalled
	}
	return election.DiskTests{}
}

// recordStall records the result of a check of the primary with the given postmaster. The zero Stall ends a stall.
func (fm *faultMonitor) recordStall(postmaster int, s election.Stall, tests election.DiskTests) {
	f := &fm.facts.unhealthy
	if s.Noticed() || f.stall.Noticed() || tests != (election.DiskTests{}) {
		fm.Wake()
	}
	f.stall = s
	f.stalledBy = postmaster
	f.diskTests = tests
}

// stall returns the stall of the running server.
func (fm *faultMonitor) stall() election.Stall {
	if postmaster, _, _ := fm.Fencer.Server(); postmaster != fm.facts.unhealthy.stalledBy {
		return election.Stall{}
	}
	return fm.facts.unhealthy.stall
}

// resigned reports whether this member holds a leader key that it has begun to give up.
func (f *Facts) resigned() bool {
	return f.Leader().Held() && f.Leader().Revision == f.unhealthy.resigned.Revision
}
