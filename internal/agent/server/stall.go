package server

import (
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// StallProbe returns the source of evidence for member.Member.KeepCheckingProgress.
func (s *Server) StallProbe() member.StallProbe { return stallProbe{s.stalls, s} }

// stallProbe adds the results of the agent's other work to a postgres.StallProbe.
type stallProbe struct {
	*postgres.StallProbe
	server *Server
}

func (p stallProbe) AddSigns(signs *election.StallSigns) {
	signs.Path = p.server.facts.Observation.Commits
	if since := election.Instant(p.server.silentSince.Load()); since != 0 {
		signs.SilentFor = signs.Now - since
	}
	signs.SessionTimedOut = p.server.sessionCheck.timedOut.Load()
}

func (p stallProbe) ResumeSender(postmaster, pid int) {
	if err := p.Resume(postmaster, pid); err != nil {
		p.server.Log.Warn("could not resume a stopped WAL sender", zap.Error(err))
		return
	}
	p.server.Log.Warn("sent SIGCONT to a stopped WAL sender that blocked all commits", zap.Int("pid", pid))
}

func blockedSessionProblems(v *election.View) []problem.Problem {
	session := v.Local.Stall.Session
	if session == "" {
		return nil
	}
	p := problem.New(problem.SessionBlocked, "%s is blocked by a lock in shared memory", session)
	return []problem.Problem{p.WithRemedy("find its statement in pg_stat_activity; if it stays, run pghactl restart")}
}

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

func unreachableProblems(v *election.View) []problem.Problem {
	if !election.ReportsUnreachable(v) {
		return nil
	}
	leader, _ := v.Store.Cluster.Member(v.Store.Cluster.Leader.Name)
	source, _ := postgres.ParseSource(leader.Name, leader.ConnURL) // the check has used this address
	return []problem.Problem{problem.New(problem.PortClosed, "could not reach port %v (PostgreSQL) of the leader %s: %s",
		source.Port, leader.Name, v.Unreachable.Cause).About(problem.Replication, leader.Name).
		WithEffect("replication cannot reconnect").
		WithRemedy("open port %v of %s in the firewalls at both ends; if it is open, compare their MTUs",
			source.Port, leader.Name)}
}
