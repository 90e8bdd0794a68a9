package member

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// StallProbe collects the evidence for an election.StallDetector, and takes the measures that it requests. No method
// blocks: whatever may wait for the server or for a disk runs in the background, one attempt at a time.
type StallProbe interface {
	election.KernelCounters
	// AddSigns sets Path, SilentFor and SessionTimedOut. It is called with the lock held.
	AddSigns(s *election.StallSigns)
	// Session returns the state of the attempts to open a session. If try is true, it starts another.
	Session(ctx context.Context, try bool) election.SessionEvidence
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
	detector := election.StallDetector{Kernel: probe}
	for ctx.Err() == nil {
		signs, interval := m.stallSigns(probe)
		check := checkProgress(ctx, &detector, probe, signs)
		tests := m.testDisks(probe, check.Stall)
		testing := tests != election.DiskTests{}
		m.recordStall(signs.Postmaster, check.Stall, tests)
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
func (m *Member) stallSigns(probe StallProbe) (signs election.StallSigns, interval time.Duration) {
	m.Lock()
	defer m.Unlock()
	signs = election.StallSigns{Now: m.rt.Now(), PathAt: m.Local.At, SyncWait: m.Local.Sync.Setting.Wait}
	interval = max(m.Policy.LoopWait, time.Second)
	if !m.Leader().Held() {
		return signs, interval
	}
	probe.AddSigns(&signs)
	postmaster, _, _ := m.Fencer.Server()
	// Other jobs replace the data, and must not find a test file in it.
	startsOrStops := slices.Contains([]election.JobKind{
		election.JobNone, election.JobStart, election.JobStop, election.JobRestart, election.JobHandOver,
	}, m.Job.Kind)
	signs.Down = postmaster == 0 && startsOrStops && !m.Policy.Pause && m.Local.Data == election.DataCluster
	started := m.Local.Server == election.ServerRunning || m.Local.Server == election.ServerUnresponsive
	if started && m.Local.Role == election.RolePrimary {
		signs.Postmaster = postmaster
		if m.NeedsCloseWatch(signs.Now) {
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
func (m *Member) testDisks(probe StallProbe, own election.Stall) election.DiskTests {
	var tests election.DiskTests
	successor := false
	m.With(func() {
		tests = m.unhealthy.diskTests
		standby := m.Local.Server == election.ServerRunning && m.Local.Role == election.RoleStandby
		successor = standby && m.Known.Cluster.FollowsStalledLeader(m.name)
	})
	switch {
	case successor:
		_, passed := probe.TestDisks()
		return tests.With(passed, m.rt.Now())
	case own.Noticed() && own.Kind == election.StallProcess:
		ended, _ := probe.TestDisks() // a disk that returns errors is not stalled
		return tests.With(ended, m.rt.Now())
	}
	return election.DiskTests{}
}

// recordStall records the result of a check of the primary with the given postmaster. The zero Stall ends a stall.
func (m *Member) recordStall(postmaster int, s election.Stall, tests election.DiskTests) {
	wake := false
	m.With(func() {
		f := &m.unhealthy
		wake = s.Noticed() || f.stall.Noticed() || tests != election.DiskTests{}
		f.stall, f.stalledBy = s, postmaster
		f.diskTests = tests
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
