package server

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

const (
	// replacedInterval is how soon the agent notices replaced programs. It then tests the libraries at intervals that
	// double up to maxLoadInterval, because an update replaces its files one after another.
	replacedInterval = 5 * time.Second
	maxLoadInterval  = 5 * time.Minute
	// streamCheckInterval is the time between two checks of a standby that does not stream, and the time before the
	// first. urgentCheckInterval replaces it if the programs were replaced, because commits may wait for the restart.
	streamCheckInterval = 5 * time.Second
	urgentCheckInterval = 500 * time.Millisecond
	// streamReportDelay is how long a standby may fail to stream for an unknown cause before that is reported.
	streamReportDelay = 10 * time.Second
)

// libraryCheck collects the evidence for election.Libraries and election.StreamFailure.
type libraryCheck struct {
	*journal.Tracker
	pg              *postgres.Server
	lastObservation func() *postgres.Observation
	postmaster      func() int
	observeSoon     func()

	mu    sync.Mutex
	state libraryState
	// abandonedBy has the postmaster that first knew each abandoned timeline.
	abandonedBy map[pgstate.Timeline]int
}

// libraryState holds the results for one postmaster.
type libraryState struct {
	postmaster int
	libraries  election.Libraries
	stream     election.StreamFailure
	// receiverError is the last error of a WAL receiver in the log, for display.
	receiverError string

	// tested identifies the programs and the role with which the libraries were last tested.
	tested string
	// firstFailure is that of a library before any program was replaced. It becomes broken, which no restart repairs,
	// once a later check shows that no update was in progress.
	firstFailure, broken string

	loadInterval     time.Duration
	loadAt, streamAt election.Instant // of the last checks
	replayed         pgstate.LSN      // at the last check of the stream
}

// of returns the results for a postmaster.
func (c *libraryCheck) of(postmaster int) libraryState {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.state.postmaster != postmaster {
		return libraryState{}
	}
	return c.state
}

func (c *libraryCheck) update(postmaster int, change func(*libraryState)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.state.postmaster != postmaster {
		c.state = libraryState{postmaster: postmaster}
	}
	change(&c.state)
}

func (c *libraryCheck) tasks() []*task.Task {
	running := task.Scope{Name: "while PostgreSQL is running", Active: func(v *election.View) bool {
		idle := v.Job.Kind == election.JobNone || v.Job.Kind == election.JobCompare
		return v.Local.Server == election.ServerRunning && idle && !v.Stopping
	}}
	return []*task.Task{
		{
			Step:  task.Quiet("check for replaced programs"),
			While: running, Interval: replacedInterval, Timeout: time.Minute, Due: task.Whenever(c.checkLibraries),
			Routine: true,
		},
		{
			Step:  task.Quiet("check why the standby does not stream"),
			While: running, Interval: urgentCheckInterval, Timeout: observeTimeout, Due: c.streamWork,
		},
	}
}

// checkLibraries tests the libraries of a server once after its start, and repeatedly if its programs were replaced.
func (c *libraryCheck) checkLibraries(ctx context.Context) error {
	postmaster, now := c.postmaster(), c.Clock()
	role := c.lastObservation().Role
	programs, before := postgres.ReplacedPrograms(postmaster), c.of(postmaster)
	tested, interval := programs+" "+role.String(), replacedInterval
	if tested == before.tested {
		interval = min(2*before.loadInterval, maxLoadInterval)
	}
	if programs == "" && !before.libraries.Replaced && before.tested != "" {
		c.update(postmaster, func(s *libraryState) { s.broken = s.firstFailure })
		return nil
	}
	if tested == before.tested && now-before.loadAt < before.loadInterval {
		return nil
	}
	found := election.Libraries{Replaced: programs != ""}
	var err error
	if role == pgstate.RoleStandby {
		found.Receiver, err = c.pg.Checks.ReceiverLoadFailure(ctx)
	}
	if err == nil {
		found.InUse, err = c.pg.Checks.LoadFailure(ctx)
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	c.update(postmaster, func(s *libraryState) {
		if programs == "" {
			s.firstFailure = found.InUse
		}
		if programs == "" || found.InUse == s.broken {
			found.InUse = ""
		}
		s.libraries, s.tested = found, tested
		s.loadAt, s.loadInterval = now, interval
	})
	c.observeSoon()
	return err
}

// streamWork checks a standby that should stream and does not.
func (c *libraryCheck) streamWork(v *election.View) task.Work {
	l := v.Local
	if l.Role != pgstate.RoleStandby || l.UpstreamConnURL == "" || v.Self.Tags.NoStream {
		return nil
	}
	if l.Streaming && (l.Libraries.Receiver == "" || l.Libraries.Replaced) {
		return nil
	}
	return func(ctx context.Context) error { return c.checkStream(ctx, &l) }
}

// checkStream extends or ends the election.StreamFailure. A standby that streams is checked only to clear the failure
// of a library that was repaired.
func (c *libraryCheck) checkStream(ctx context.Context, l *election.Local) error {
	postmaster, now := c.postmaster(), c.Clock()
	replaced, before := postgres.ReplacedPrograms(postmaster) != "", c.of(postmaster)
	lostAt := max(l.StreamingLostAt, l.Since)
	urgent := replaced && (before.streamAt < lostAt || before.libraries.Receiver != "")
	if !urgent && now-max(lostAt, before.streamAt) < streamCheckInterval {
		return nil
	}
	failure, err := c.pg.Checks.ReceiverLoadFailure(ctx)
	if err != nil {
		return nil //nolint:nilerr // the test session reports a server that accepts none
	}
	o := c.lastObservation()
	var upstream postgres.SourceInfo
	failing := !l.Streaming && waitsForWAL(o, before.replayed)
	if failing {
		upstream, err = c.identifyUpstream(ctx, l)
		failing = err == nil && upstream.LSN >= o.ReplayLSN
	}
	logged, abandoned := "", pgstate.Timeline(0)
	if failing {
		logged = c.pg.Processes.ReceiverError(logFile(c.pg.Options()))
		abandoned = c.untilRestart(postmaster, c.pg.WAL.AbandonedTimeline(o.CheckpointTimeline, upstream))
	}
	c.update(postmaster, func(s *libraryState) {
		s.libraries.Replaced, s.libraries.Receiver = replaced, failure
		s.streamAt, s.replayed = now, o.ReplayLSN
		s.receiverError = logged
		switch {
		case !failing:
			s.stream = election.StreamFailure{}
		case s.stream.Since < lostAt:
			s.stream = election.StreamFailure{Since: now, CheckedAt: now}
		default:
			s.stream.CheckedAt = now
		}
		s.stream.Abandoned = abandoned
	})
	c.observeSoon()
	return nil
}

// untilRestart returns an abandoned timeline, or zero if an earlier postmaster knew it too: the archive can supply its
// history file after each restart.
func (c *libraryCheck) untilRestart(postmaster int, abandoned pgstate.Timeline) pgstate.Timeline {
	c.mu.Lock()
	defer c.mu.Unlock()
	if first, known := c.abandonedBy[abandoned]; known && first != postmaster {
		return 0
	}
	if c.abandonedBy == nil {
		c.abandonedBy = map[pgstate.Timeline]int{}
	}
	c.abandonedBy[abandoned] = postmaster
	return abandoned
}

// waitsForWAL reports whether a standby has nothing left to replay, and so needs a WAL receiver. replayed is its
// position at the previous check. With an archive, it may spend all its time in restore_command.
func waitsForWAL(o *postgres.Observation, replayed pgstate.LSN) bool {
	return o.WaitsForWAL() || o.StartupWait == "RestoreCommand" && o.ReplayLSN == replayed
}

// identifyUpstream fails unless the upstream accepts a replication connection.
func (c *libraryCheck) identifyUpstream(ctx context.Context, l *election.Local) (postgres.SourceInfo, error) {
	src, err := postgres.ParseSource(l.Upstream, l.UpstreamConnURL)
	if err != nil {
		return postgres.SourceInfo{}, err
	}
	return c.pg.Sources.IdentifySource(ctx, src)
}

// reportLibraries sets the problems that follow from the checks.
func (c *libraryCheck) reportLibraries(v *election.View) {
	c.SetProblems("libraries", libraryProblems(v)...)
	c.SetProblems("WAL receiver", receiverProblems(v, c.of(c.postmaster()).receiverError)...)
}

func libraryProblems(v *election.View) []problem.Problem {
	failure := v.Local.Libraries.InUse
	if failure == "" {
		return nil
	}
	p := problem.New(problem.LibraryUnloadable,
		"PostgreSQL's programs were replaced, and new sessions cannot load a library that is in use: %s", failure).
		WithEffect("statements that need it fail").WithRemedy("run: pghactl restart --rolling")
	if v.LeaderLease.Held() {
		p.Severity = problem.Critical
	}
	return []problem.Problem{p}
}

func receiverProblems(v *election.View, logged string) []problem.Problem {
	l, f := &v.Local, v.Local.StreamFailure
	if l.Role != pgstate.RoleStandby || v.Self.Tags.NoStream {
		return nil
	}
	var p problem.Problem
	switch failure := l.Libraries.Receiver; {
	case failure != "" && l.Libraries.Replaced:
		p = problem.New(problem.WALReceiverFailed,
			"PostgreSQL's programs were replaced, and it cannot start a new WAL receiver: %s", failure).
			WithEffect("the agent must restart this standby before it can reconnect, which lengthens a failover").
			WithRemedy("run: pghactl restart --rolling")
	case failure != "":
		p = problem.New(problem.WALReceiverFailed, "PostgreSQL cannot start a WAL receiver: %s", failure).
			WithRemedy("reinstall PostgreSQL's packages on this host")
	case !l.Streaming && f.Since >= l.StreamingLostAt && f.CheckedAt-f.Since >= streamReportDelay:
		p = problem.New(problem.WALReceiverFailed, "cannot stream, although %s accepts replication connections: %s",
			l.Upstream, cmp.Or(logged, "the cause is unknown")).WithRemedy("check PostgreSQL's log, and fix the cause")
	default:
		return nil
	}
	return []problem.Problem{p}
}
