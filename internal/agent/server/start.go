package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/callback"
	"github.com/pgha/pgha/internal/agent/host"
	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/procfs"
	"github.com/pgha/pgha/internal/base/scaled"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/netfence"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/wal"
)

const (
	promoteTimeout = scaled.Minute
	// unblockReplayInterval is how often a candidate or a promotion terminates the sessions that block replay.
	unblockReplayInterval = 200 * time.Millisecond
	// promotionObserveInterval is how often a promotion queries the progress of replay.
	promotionObserveInterval = 100 * time.Millisecond
)

// serverRun prepares starts, promotions and stops of the local server, which the fencer executes.
type serverRun struct {
	host.Runtime
	*journal.Tracker
	pg       *postgres.Server
	settings func() *Settings
	known    func() *election.View
	// lastObservation returns the last observation of the server.
	lastObservation func() *postgres.Observation
	scripts         *callback.Runner
	walAccess       *walAccess
	archive         *restoreLimiter
	progress        *Progress
	fencer          runFencer
	endpoint        func(args []string) netfence.Endpoint
	restoring       func() bool

	starting atomic.Pointer[startRecord] // the last start
	// isolation holds the additional arguments if the start that is being prepared is isolated. Only jobs use it.
	isolation []string
}

// startRecord describes a start.
type startRecord struct {
	logs     postgres.StartLog
	isolated bool
}

// runFencer is the part of member.Fencer that this package calls.
type runFencer interface {
	Server() (postmaster int, dying, known bool)
	IsDown() bool
	Reload(ctx context.Context) error
	Stop(ctx context.Context, mode fencer.StopMode) error
}

func (s *serverRun) StartSpec(spec fencer.StartSpec, local bool) (fencer.StartSpec, error) {
	bin, args, env := s.pg.Config.StartArgs()
	spec.NetFence = s.endpoint(args)
	if local {
		var err error
		if bin, args, env, err = s.pg.Bootstrap.LocalStartArgs(); err != nil {
			return spec, err
		}
		if err := s.appendHBA(); err != nil {
			return spec, err
		}
		recovery := s.pg.Bootstrap.TakeRecovery()
		args, spec.Recover = append(args, recovery...), len(recovery) > 0
		if detaches(s.settings().Config) {
			major, err := s.pg.Data.MajorVersion()
			if err != nil {
				return spec, err
			}
			args = append(args, detachArgs(major)...)
		}
	}
	spec.Bin = bin
	spec.Args = slices.Concat([]string{bin}, args, s.isolation)
	spec.Env = env
	spec.LogFile = logFile(s.pg.Options())
	if why := s.pg.Processes.CrashReason(spec.LogFile, false); why != "" {
		s.ReportEvent("server.ended", problem.New(problem.PostgresRestarted,
			"PostgreSQL exited unexpectedly and is being restarted: %s", why).WithRemedy("check PostgreSQL's log"))
	}
	s.starting.Store(&startRecord{s.pg.Processes.MarkLogs(spec.LogFile), s.isolation != nil})
	return spec, nil
}

// appendHBA appends bootstrap.pg_hba unless postgresql.pg_hba is set.
func (s *serverRun) appendHBA() error {
	lines, eff := s.settings().Config.Bootstrap.PgHBA, s.settings().Effective
	if !eff.ManageHBA || eff.For(config.RolePrimary).PgHBA != nil || len(lines) == 0 {
		return nil
	}
	return s.pg.Bootstrap.AppendHBA(lines)
}

// StartWithFallback starts the server. If it fails with new settings, it retries without the ones at fault.
func (s *serverRun) StartWithFallback(ctx context.Context, start, write func() error) error {
	err := start()
	if s.isolation != nil {
		s.isolation = nil
		return err
	}
	if s.pg.Config.ForceEnglish(err) {
		err = s.startInEnglish(ctx, start, write, err)
	}
	for s.pg.Processes.RemoveStaleLock(ctx, err) {
		err = start()
	}
	err = s.pg.Config.HoldBack(err, func() error {
		if err := write(); err != nil {
			return err
		}
		return start()
	})
	if err == nil { // their remedy is another restart
		s.Resolve("restart.refused", "restart.failed", "restart.dropped")
	}
	return err
}

// startInEnglish retries a start with English messages, so that the failure can be classified.
func (s *serverRun) startInEnglish(ctx context.Context, start, write func() error, failure error) error {
	err := write()
	if err == nil {
		err = start()
	}
	s.pg.Config.RestoreLanguage()
	if werr := write(); werr != nil {
		return errors.Join(failure, werr)
	}
	if err != nil {
		return err
	}
	if err := s.fencer.Reload(ctx); !errors.Is(err, fencer.ErrNotRunning) {
		return err
	}
	return nil // the server has exited since, and the observer finds out why
}

func (s *serverRun) Accepts(ctx context.Context) bool {
	// Each connection attempt would fork a process and log an error, while the server needs the CPU for its recovery.
	if pm, err := s.pg.Data.ReadPIDFile(); err == nil && pm.Status == "starting" {
		return false
	}
	ready, _ := s.pg.Status.Ready(ctx)
	return ready == postgres.Accepting
}

// lastStart saves the settings of the last successful start.
type lastStart struct {
	*journal.Tracker
	write   func() error
	started atomic.Bool // the settings have not been saved yet
}

// Started schedules saving the settings of this start.
func (s *lastStart) Started() { s.started.Store(true) }

// startedWork saves them in a task, so that a hung disk does not block the observer.
func (s *lastStart) startedWork(*election.View) task.Work {
	if !s.started.Load() {
		return nil
	}
	return func(context.Context) error {
		s.started.Store(false)
		err := s.write()
		if err != nil {
			s.Log.Warn("could not save the settings of this successful start as a fallback; check that the state "+
				"directory is writable", zap.Error(err))
		}
		return err
	}
}

func (s *serverRun) StartFailure() error {
	// Check the version first. Programs of another version may fail on a setting, which would hide the cause.
	if _, err := s.pg.MatchingMajor(s.Context()); errors.Is(err, datadir.ErrWrongState) {
		return err
	}
	last := s.starting.Load()
	if last == nil {
		return errors.New("PostgreSQL exited")
	}
	if last.isolated {
		return s.handleEvidence(last.logs.IsolatedFailure())
	}
	err := last.logs.Failure()
	if err.Class == postgres.ClassEnvironment { // no client was admitted, and this class permits no change of the data
		return err
	}
	return classified{election.ClassUnconfirmed, err}
}

func (s *serverRun) ReplayFailure() error {
	log := logFile(s.pg.Options())
	why := cmp.Or(s.pg.Processes.CrashReason(log, false), "see "+log)
	return classified{election.ClassUnconfirmed, errors.New("PostgreSQL exited during WAL replay: " + why)}
}

// handleEvidence records or removes the cause that an isolated start has found, and returns the error to report.
func (s *serverRun) handleEvidence(err *postgres.StartError) error {
	if err == nil {
		return classified{election.ClassCanceled, errors.New("the isolated start found no fault in the data")}
	}
	s.recordInvalidPage(err.InvalidPage)
	c := &s.known().Store.Cluster
	lead, _ := c.Member(c.Leader.Name)
	if lead.Timeline == 0 || err.Timeline <= lead.Timeline {
		return err
	}
	if _, err := s.pg.Timelines.MoveRefusedTimeline(err.Timeline); err != nil {
		s.Log.Warn("could not move a stray timeline out of pg_wal", zap.Error(err))
	}
	return s.foreignTimeline(err, err.Timeline, lead.Timeline)
}

// foreignTimeline explains a start failure caused by a timeline in the archive that is newer than the cluster's. A
// standby follows the newest archived timeline. Such a timeline comes from another cluster that was restored from this
// one's backup and shares its archive, so cloning again would not help.
func (s *serverRun) foreignTimeline(err error, tl, cluster pgstate.Timeline) error {
	if s.settings().recoveryConf(s.known())["restore_command"] == "" {
		return classified{election.ClassEnv, fmt.Errorf("the data directory had a stray pg_wal/%08X.history, but this "+
			"cluster is on timeline %d; the next start is made without it: %w", uint32(tl), cluster, err)}
	}
	return classified{election.ClassEnv, fmt.Errorf("the WAL archive has timeline %d, but this cluster is on "+
		"timeline %d: another cluster shares the archive, or a server was promoted manually. Give the other cluster "+
		"its own archive, and remove %08[1]X.history and the files that begin with %08[1]X from this one: %[3]w",
		uint32(tl), cluster, err)}
}

// slowScriptThreshold is how long a blocking script may run before it is reported.
const slowScriptThreshold = 5 * time.Second

// awaitScript runs a blocking script, if one is configured, with the timeout of a clean shutdown.
func (s *serverRun) awaitScript(ctx context.Context, name, command, meanwhile string) error {
	if command == "" {
		return nil
	}
	timeout, setting := s.StopTimeout(), "postgresql.pg_ctl_timeout"
	if timeout == s.settings().Dynamic.PrimaryStopTimeout {
		setting = "primary_stop_timeout"
	}
	defer s.ReportSlow(name, slowScriptThreshold, problem.New(problem.ScriptFailed,
		"%s has been running for more than %s, and %s", name, slowScriptThreshold, meanwhile).
		WithRemedy("check the script; it is killed after %s (%s)", timeout, setting).
		WithField("timeout_seconds", timeout.Seconds()))()
	sctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := s.pg.RunCommand(sctx, name, command)
	if sctx.Err() != nil && ctx.Err() == nil {
		return fmt.Errorf("%s timed out after %s (%s)", name, timeout, setting)
	}
	return err
}

// BeforePromotion runs pre_promote (row H-055). A failure or timeout counts as a refusal, because a retry would fail
// too.
func (s *serverRun) BeforePromotion(ctx context.Context) error {
	if err := s.walAccess.allow(ctx); err != nil {
		s.Log.Warn("could not update pg_hba.conf to allow replication connections again; retrying", zap.Error(err))
	}
	if err := s.awaitScript(ctx, "pre_promote", s.settings().Effective.PrePromote,
		"there is no primary until it ends"); err != nil {
		return classified{election.ClassRefused, err}
	}
	return nil
}

// AwaitPromotion waits for the end of recovery as long as replay makes progress, because all received WAL is replayed
// first.
func (s *serverRun) AwaitPromotion(ctx context.Context) error {
	// lets a callback move an IP address meanwhile
	s.scripts.AfterJob(election.Job{Kind: election.JobPromote, Writable: true}, pgstate.RoleStandby, nil)
	if s.restoring() {
		// a server that is paused at its target checks for the signal only once a second
		s.pg.Freezer.UnblockReplay(ctx)
	}
	var replayed pgstate.LSN
	postmaster, _, _ := s.fencer.Server()
	written := int64(0) // the replay's write counter when it first stalled
	for moved, freed := s.Now(), s.Now(); ; {
		if !s.awaitEndOfRecovery(ctx) {
			return ctx.Err()
		}
		octx, cancel := context.WithTimeout(ctx, observeTimeout)
		o, err := s.pg.Status.ObserveOrRead(octx)
		cancel()
		s.archive.continuePromotion(o.ReplayLSN)
		switch {
		case s.known().Stopping:
			return errors.New("the agent is stopping")
		case err == nil && o.Role == pgstate.RolePrimary:
			return nil
		case s.fencer.IsDown():
			return errors.New("PostgreSQL exited")
		case err == nil && o.ReplayLSN != replayed:
			replayed = o.ReplayLSN
			moved = s.Now()
			written = 0
		case s.Now()-moved > promoteTimeout:
			now := s.pg.Processes.ReplayWriteCounter(postmaster)
			if now == written {
				// Another attempt would only wait for the same process again.
				return classified{election.ClassRefused, fmt.Errorf("WAL replay is stalled at %s", replayed)}
			}
			written, moved = now, s.Now() // replaying one record can copy a whole database
		case s.Now()-max(moved, freed) > unblockReplayInterval:
			if written == 0 {
				written = s.pg.Processes.ReplayWriteCounter(postmaster)
			}
			s.pg.Freezer.UnblockReplay(ctx)
			freed = s.Now()
		}
	}
}

// awaitEndOfRecovery waits until pg_control shows a primary, for at most promotionObserveInterval. Reading the file
// costs the server nothing, unlike a query. It returns false if ctx has ended.
func (s *serverRun) awaitEndOfRecovery(ctx context.Context) bool {
	for until := s.Now() + promotionObserveInterval; wait.Sleep(ctx, member.PollInterval); {
		if c, err := s.pg.Data.Control(); err == nil && c.State == wal.InProduction || s.Now() >= until {
			return true
		}
	}
	return false
}

// BeforeStop runs before_stop. The stop proceeds even if the script fails (row H-214).
func (s *serverRun) BeforeStop(ctx context.Context) {
	if err := s.awaitScript(ctx, "before_stop", s.settings().Effective.BeforeStop,
		"the server is not stopped until it ends"); err != nil {
		s.Log.Warn("the before_stop script failed; stopping PostgreSQL anyway", zap.Error(err))
	}
}

func (s *serverRun) Checkpoint(ctx context.Context) error { return s.pg.Checkpoint(ctx) }

// FlushedLSN returns the current end of the primary's flushed WAL.
func (s *serverRun) FlushedLSN(ctx context.Context) (pgstate.LSN, error) {
	return s.pg.Status.FlushedLSN(ctx)
}

// keepReplayUnblocked cancels the sessions that block replay on a switchover candidate, until ctx ends.
func (s *serverRun) keepReplayUnblocked(ctx context.Context) error {
	for {
		// A canceled query would close the connection that the promotion is about to use.
		s.pg.Freezer.UnblockReplay(context.WithoutCancel(ctx))
		if !wait.Sleep(ctx, unblockReplayInterval) {
			return nil
		}
	}
}

// WhileCheckpointing returns a context that ends when the checkpointer has made no progress for timeout, or when
// abort returns true. Until then it reports the bytes written as the progress of the running job. When the agent stops,
// each call of archive_command after the shutdown checkpoint also counts as progress.
func (s *serverRun) WhileCheckpointing(
	ctx context.Context, timeout time.Duration, abort func() bool,
) (context.Context, context.CancelFunc) {
	postmaster, _, _ := s.fencer.Server()
	last := s.pg.Processes.CheckpointerActivity(postmaster)
	type advance struct {
		checkpointer procfs.Activity
		archiverCall postgres.ArchiverCall
	}
	stopping, call := s.known().Stopping, postgres.ArchiverCall{}
	return wait.WithStallTimeoutOrAbort(ctx, timeout, abort, func() advance {
		if stopping {
			call = cmp.Or(s.pg.Processes.FinalArchiverCall(postmaster), call)
		}
		if now := s.pg.Processes.CheckpointerActivity(postmaster); now != last {
			s.progress.Add(max(0, now.Written-last.Written))
			last = now
		}
		return advance{last, call}
	})
}

// StopTimeout returns pg_ctl_timeout, one minute by default, or StopLimit if that is shorter.
func (s *serverRun) StopTimeout() time.Duration {
	d := cmp.Or(s.settings().Effective.PgCtlTimeout, member.FastTimeout)
	return min(d, cmp.Or(s.StopLimit(), d))
}

// StopLimit returns primary_stop_timeout on the primary of a synchronous cluster, which loses nothing when it is
// killed. Otherwise it returns zero.
func (s *serverRun) StopLimit() time.Duration {
	d := s.settings().Dynamic
	if d.SynchronousMode == config.SyncOff || s.lastObservation().Role != pgstate.RolePrimary {
		return 0
	}
	return d.PrimaryStopTimeout
}

// Responds queries a previously unresponsive server again.
func (s *serverRun) Responds(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, err := s.pg.Status.Observe(ctx)
	return err == nil
}

// CanRestart checks that a running server would start again. A hung server is always restarted.
func (s *serverRun) CanRestart(ctx context.Context, v *election.View) error {
	if v.Local.Server != election.ServerRunning {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, preflightTimeout)
	defer cancel()
	err := s.pg.Checks.CanStart(ctx)
	if err == nil {
		return nil
	}
	if errors.Is(ctx.Err(), context.Canceled) { // unlike a timeout, this says nothing about the server
		return fmt.Errorf("could not check whether PostgreSQL would start again: %w", ctx.Err())
	}
	err = fmt.Errorf("PostgreSQL would not start again, so it keeps running: %w", err)
	s.ReportEvent("restart.refused", problem.New(problem.RequestFailed, "restart refused: %v", err).
		WithRemedy("fix the cause and repeat the restart"))
	return err
}
