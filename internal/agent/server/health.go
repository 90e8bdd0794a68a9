package server

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

const (
	// sessionInterval is the time between two test sessions, each of which costs the server a process. After a failure,
	// failedSessionInterval applies, or rejectedSessionInterval for a rejected login, because the server logs each one.
	sessionInterval         = 30 * time.Second
	failedSessionInterval   = 5 * time.Second
	rejectedSessionInterval = 20 * time.Second
	// A failure counts only if sessionAttempts consecutive attempts, sessionRetryDelay apart, have the same result.
	sessionAttempts   = 3
	sessionRetryDelay = time.Second
	sessionTaskLimit  = 45 * time.Second
)

// sessionCheck tests whether the server accepts new sessions. The observer keeps its session, so it cannot detect that.
type sessionCheck struct {
	*journal.Tracker
	try        func(context.Context) (postgres.SessionResult, error)
	postmaster func() int
	observed   func() serverSigns
	results    sessionRecorder
	retryDelay time.Duration
	// reported is the start of the last refusal that was reported as an event. Only the decision loop uses it.
	reported election.Instant

	// timedOut is set if the last test session has not been completed.
	timedOut atomic.Bool

	mu   sync.Mutex
	next election.Instant
	seen serverSigns
}

// serverSigns changes with the events after which new sessions are most likely to fail: a start, a reload, and a failed
// status query.
type serverSigns struct {
	postmaster int
	loaded     int64 // pg_conf_load_time() in microseconds
	responding bool
}

func (f *Facts) serverSigns() serverSigns {
	f.mu.Lock()
	defer f.mu.Unlock()
	return serverSigns{f.RespondedBy, f.Observation.ConfLoadTime.UnixMicro(), f.Responding}
}

// sessionRecorder is the part of member.Member that passes the results to the rules.
type sessionRecorder interface {
	SessionAccepted()
	SessionRefused(postmaster int, cause string, restartable bool)
}

// sessionWork tests a session periodically, and immediately when the serverSigns change or after a restart that was
// meant to end a refusal.
func (c *sessionCheck) sessionWork(v *election.View) task.Work {
	signs := c.observed()
	c.mu.Lock()
	defer c.mu.Unlock()
	changed := signs != c.seen || v.Local.Sessions.State == election.SessionsRestarted
	if v.Now < c.next && !changed {
		return nil
	}
	c.seen, c.next = signs, v.Now+failedSessionInterval
	return c.checkSessions
}

func (c *sessionCheck) postpone(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.next = c.Clock() + d
}

func (c *sessionCheck) checkSessions(ctx context.Context) error {
	postmaster := c.postmaster()
	result, err := c.try(ctx)
	c.timedOut.Store(result == postgres.SessionUnknown)
	for i := 1; i < sessionAttempts && result != postgres.SessionOpened; i++ {
		if !wait.Sleep(ctx, c.retryDelay) {
			return ctx.Err()
		}
		first := result
		result, err = c.try(ctx)
		if result != first && result != postgres.SessionOpened {
			return nil
		}
	}
	if ctx.Err() != nil || c.postmaster() != postmaster {
		return ctx.Err()
	}
	switch result {
	case postgres.SessionServerFault, postgres.SessionMisconfigured:
		c.results.SessionRefused(postmaster, err.Error(), result == postgres.SessionServerFault)
	case postgres.SessionUnknown:
	default:
		c.results.SessionAccepted()
	}
	switch result {
	case postgres.SessionOpened:
		c.postpone(sessionInterval)
	case postgres.SessionLoginRejected:
		c.postpone(rejectedSessionInterval)
	default:
	}
	c.SetProblemsWhile("test session", whileServerUp, sessionProblems(result, err)...)
	return nil
}

// sessionProblems describes the failures that cause no action. ReportHealth describes the others.
func sessionProblems(result postgres.SessionResult, err error) []problem.Problem {
	switch result {
	case postgres.SessionNoConnections:
		return []problem.Problem{problem.New(problem.ConnectionsExhausted, "new clients cannot connect: %v", err).
			WithRemedy("shrink the clients' pools or raise max_connections; to close all idle sessions now, " +
				problem.InPsql + "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity " +
				"WHERE state = 'idle' AND backend_type = 'client backend' AND usename <> current_user;")}
	case postgres.SessionLoginRejected:
		return []problem.Problem{problem.New(problem.AgentLoginFailed, "the agent cannot open a new session: %v", err).
			WithRemedy("make sure that postgresql.authentication.superuser has the role's password and may log in")}
	case postgres.SessionFailed:
		return []problem.Problem{problem.New(problem.SessionCheckFailed, "could not open a test session: %v", err).
			WithRemedy("check PostgreSQL's log")}
	case postgres.SessionUnknown:
		return []problem.Problem{problem.New(problem.SessionCheckFailed,
			"could not open a test session: PostgreSQL does not complete new connections").
			WithRemedy("check the host's load and PostgreSQL's log; if the server hangs, run pghactl restart")}
	default:
		return nil
	}
}

// ReportHealth sets the problems that follow from v.
func (s *Server) ReportHealth(v *election.View) {
	s.sessionCheck.ReportHealth(v)
	s.libraries.reportLibraries(v)
}

// ReportHealth reports a server that refuses sessions, crashes repeatedly, is damaged or is stalled, and an ignored
// replicatefrom tag.
func (c *sessionCheck) ReportHealth(v *election.View) {
	c.SetProblems("sessions", refusedSessionProblems(v)...)
	c.SetProblems("crashes", crashProblems(v)...)
	c.SetProblems("damage", damageProblems(v)...)
	c.SetProblems("blocked session", blockedSessionProblems(v)...)
	c.SetProblems("failovers", backoffProblems(v)...)
	c.SetProblems("stall", stallProblems(v)...)
	c.SetProblems("network", unreachableProblems(v)...)
	if s := v.Local.Sessions; s.State == election.SessionsRefused && v.Job.Kind == election.JobNone &&
		!v.Policy.Pause &&
		c.reported != s.Since {
		c.reported = s.Since // the problem ends with the restart, before an operator could see it
		c.ReportEvent("server.sessions_refused", problem.New(problem.PostgresRestarted,
			"PostgreSQL refused new sessions, so the agent restarts it: %s", s.Error).WithRemedy(faultRemedy))
	}
	if v.Local.ShuttingDown && v.Job.Kind == election.JobNone && !v.Policy.Pause && !v.Stopping {
		c.ReportEvent("server.stopped_externally", problem.New(problem.PostgresControlledExternally,
			"a smart shutdown was requested outside pgha, so PostgreSQL refuses new connections; the "+
				"agent changed it to a fast shutdown").
			WithRemedy("use pghactl restart, or run pghactl pause before you stop PostgreSQL manually"))
	}
	var ignored []problem.Problem
	if why := election.ReplicateFromIgnored(v); why != "" {
		ignored = append(ignored, problem.New(problem.ReplicateFromIgnored,
			"streams from the leader instead of %s (tags.replicatefrom): %s", v.Self.Tags.ReplicateFrom, why).
			WithRemedy("correct the tag or repair that member; the standby then returns to it automatically"))
	}
	c.SetProblems("replicatefrom", ignored...)
}

func refusedSessionProblems(v *election.View) []problem.Problem {
	s := v.Local.Sessions
	if s.State == election.SessionsAccepted {
		return nil
	}
	p := problem.New(problem.SessionsRefused, "PostgreSQL refuses new sessions: %s", s.Error).
		WithRemedy(faultRemedy)
	if v.Policy.Pause {
		p.Remedy += "; in maintenance mode, run pghactl restart or pghactl switchover"
	}
	if !v.LeaderLease.Held() {
		p.Severity = problem.Warning
	}
	return []problem.Problem{p}
}

const faultRemedy = "check PostgreSQL's log; pghactl doctor checks this host for known causes"

func backoffProblems(v *election.View) []problem.Problem {
	factor := v.Backoff.Factor(v.Now, &v.Policy)
	if factor == 1 {
		return nil
	}
	return []problem.Problem{problem.New(problem.FailoversRepeated,
		"an unresponsive or stalled primary was replaced or restarted %d times in a row; pgha.failover_timeout and "+
			"pgha.stall_timeout are %d times as long for %s", v.Backoff.Count, factor, v.Policy.FailoverBackoff).
		WithRemedy("find the cause with pghactl history")}
}

func crashProblems(v *election.View) []problem.Problem {
	crashes := v.Local.Crashes
	n := crashes.Recent(v.Now, &v.Store.Cluster)
	const remedy = "find the cause in PostgreSQL's log and the kernel log"
	if n < election.CrashLoopCount {
		if !crashes.LedInCrashLoop(v.Now) {
			return nil
		}
		return []problem.Problem{
			problem.New(problem.CrashLoop, "PostgreSQL recently crashed repeatedly as the primary").
				WithSeverity(problem.Warning).WithRemedy(remedy),
		}
	}
	p := problem.New(problem.CrashLoop, "PostgreSQL crashed at least %d times within %s", election.CrashLoopCount,
		journal.Minutes(election.CrashLoopWindow)).WithRemedy(remedy).WithField("crashes", float64(n))
	switch {
	case !v.LeaderLease.Held():
		p.Severity = problem.Warning
	case crashes.Inherited:
		p.Summary += "; it stays the leader, because an earlier leader crashed repeatedly too"
		p.Remedy = "look for the statement of the failed process in PostgreSQL's log"
	}
	return []problem.Problem{p}
}

// Degraded returns election.Member.Degraded for a member with these problems. It selects those that would make this
// member a worse primary than one without them.
func Degraded(problems []problem.Problem) string {
	var codes []string
	for _, p := range problems {
		switch p.Code {
		case problem.ParameterRejected, problem.CertificateInvalid, problem.AddressNotListening,
			problem.CollationMismatch,
			problem.DiskFull, problem.DiskReadOnly, problem.ReplayPaused, problem.LogicalSlotCopyFailed,
			problem.LogicalSlotNotReady, problem.SessionsRefused, problem.CrashLoop, problem.StoreSuperseded,
			problem.DataDamaged, problem.LibraryUnloadable:
			codes = append(codes, string(p.Code))
		default:
		}
	}
	slices.Sort(codes)
	return strings.Join(codes, ",")
}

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
	remedy := problem.CheckFirewalls + "; if they do, compare the hosts' MTUs"
	if v.Unreachable.Refused {
		remedy = "check that PostgreSQL on %[2]s is running and listens on that address; if it does, check that no " +
			"firewall rejects port %[1]s"
	}
	return []problem.Problem{problem.New(problem.PortClosed, "could not reach port %v (PostgreSQL) of the leader %s: %s",
		source.Port, leader.Name, v.Unreachable.Cause).About(problem.Replication, leader.Name).
		WithEffect("replication cannot reconnect").WithRemedy(remedy, source.Port, leader.Name)}
}
