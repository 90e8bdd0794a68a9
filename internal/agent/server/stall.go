package server

import (
	"context"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// stallCheck detects that the primary is stalled, and tests a standby's disks while the leader reports a stall.
type stallCheck struct {
	probe  *postgres.StallProbe
	record func(postmaster int, s election.Stall)
	// observe requests an observation of the server.
	observe func()
	disks   diskEvidence
}

// KeepCheckingProgress checks the leader's primary for a stall until ctx ends. It depends neither on the observer nor on
// tasks, which the same disk may block.
func (s *Server) KeepCheckingProgress(ctx context.Context) error {
	detector := stallDetector{evidence: s.stalls.probe, postmaster: -1}
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		signs, interval := s.stallSigns()
		var stall election.Stall
		var suspect bool
		if signs.postmaster == 0 && !signs.down {
			detector.postmaster = -1 // start afresh
		} else if stall, suspect = detector.check(ctx, signs); suspect {
			interval = stallCheckInterval
		}
		s.stalls.record(signs.postmaster, stall)
		timer.Reset(member.AlignWait(s.Clock(), interval, interval))
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-timer.C:
			if stall.Kind != election.StallNone && signs.path != nil {
				s.stalls.observe()
			}
		case <-s.blockedSeen:
		}
	}
}

// stallSigns returns the signs and the time until the next routine check. Their postmaster is zero unless this member is
// the leader and its primary has started.
func (s *Server) stallSigns() (signs stallSigns, interval time.Duration) {
	postmaster := s.sessionCheck.postmaster()
	s.facts.With(func(f *Facts) {
		signs.now, signs.path, signs.pathAt = f.Clock(), f.Observation.Commits, f.Local.At
		interval = max(f.Policy.LoopWait, time.Second)
		started := f.Local.Server == election.ServerRunning || f.Local.Server == election.ServerUnresponsive
		// Other jobs replace the data, and must not find a test file in it.
		startsOrStops := slices.Contains([]election.JobKind{
			election.JobNone, election.JobStart, election.JobStop, election.JobRestart, election.JobHandOver,
		}, f.Job.Kind)
		managed := f.Leader().Held() && !f.Policy.Pause && f.Local.Data == election.DataCluster
		signs.down = managed && postmaster == 0 && startsOrStops
		if !f.Leader().Held() || f.Local.Role != election.RolePrimary || !started {
			return
		}
		if signs.postmaster = postmaster; f.NeedsCloseWatch(signs.now) {
			interval = time.Second
		}
	})
	if since := election.Instant(s.silentSince.Load()); since != 0 {
		signs.silentFor = signs.now - since
	}
	signs.sessionTimedOut = s.sessionCheck.timedOut.Load()
	return signs, interval
}

// diskTestWork tests the disks for a leader that is stalled.
func (s *Server) diskTestWork(v *election.View) task.Work {
	start, loopWait := v.Now, v.Policy.LoopWait
	return func(context.Context) error {
		if err := s.stalls.probe.TestDisks(); err != nil {
			return err
		}
		s.stalls.disks.recordSuccess(start, s.Clock(), loopWait)
		return nil
	}
}

// DiskWorks returns election.Member.DiskWorks.
func (s *Server) DiskWorks(v *election.View) bool { return s.stalls.disks.works(v) }

func stallProblems(v *election.View) []problem.Problem {
	if !election.ReportsStall(v) {
		return nil
	}
	s := v.Local.Stall
	remedy := "look for stopped processes, a debugger or a frozen cgroup"
	if s.Kind == election.StallDisk {
		remedy = "check the volume and the kernel log"
	}
	return []problem.Problem{problem.New(problem.ServerStalled, "PostgreSQL is stalled: %s", s.Detail).
		WithRemedy("%s; pghactl why shows when a failover follows", remedy).
		WithField("stalled_seconds", (s.CheckedAt - s.Since).Seconds())}
}
