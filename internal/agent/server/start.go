package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/callback"
	"github.com/pgha/pgha/internal/agent/host"
	agentproblem "github.com/pgha/pgha/internal/agent/problem"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/netfence"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/problem"
)

const (
	promotePatience = election.Minute
	// freeReplayEvery is how often a promotion ends the sessions that its replay waits for.
	freeReplayEvery = 200 * time.Millisecond
)

// serverRun is how the own server is started and promoted, and what comes before a stop. The fencer does it; these are the things round that.
type serverRun struct {
	host.Runtime
	*agentproblem.Tracker
	pg       *postgres.Server
	settings func() *Settings
	known    func() *election.View
	// seen is the server at the last look.
	seen    func() *postgres.Observation
	scripts *callback.Runner
	ownLog  *ownLog
	fencer  runFencer
	wire    func(args []string) netfence.Endpoint

	starting atomic.Pointer[postgres.StartLog] // of the last start
}

// runFencer is what the fencer is asked for beside the steps of the member.
type runFencer interface {
	Server() (postmaster int, dying, known bool)
	IsDown() bool
	Reload(ctx context.Context) error
	Stop(ctx context.Context, mode fencer.StopMode) error
}

func (s *serverRun) StartSpec(spec fencer.StartSpec, local bool) (fencer.StartSpec, error) {
	bin, args, env := s.pg.StartArgs()
	spec.Wire = s.wire(args)
	if local {
		var err error
		if bin, args, env, err = s.pg.LocalStartArgs(); err != nil {
			return spec, err
		}
		if err := s.appendHBA(); err != nil {
			return spec, err
		}
		recovery := s.pg.TakeRecovery()
		args, spec.Recover = append(args, recovery...), len(recovery) > 0
	}
	spec.Bin, spec.Args, spec.Env = bin, append([]string{bin}, args...), env
	spec.LogFile = logFile(s.pg.Options())
	if why := s.pg.WhyEnded(spec.LogFile, false); why != "" {
		s.ReportEvent("server.ended", problem.New(problem.PostgresRestarted,
			"PostgreSQL exited unexpectedly and is being restarted: %s", why).WithRemedy("check PostgreSQL's log"))
		s.pg.MakeTablespace(why)
	}
	logs := s.pg.MarkLogs(spec.LogFile)
	s.starting.Store(&logs)
	return spec, nil
}

// appendHBA adds the lines of bootstrap.pg_hba where nothing else says what the file has.
func (s *serverRun) appendHBA() error {
	lines, eff := s.settings().Config.Bootstrap.PgHBA, s.settings().Effective
	if !eff.ManageHBA || eff.For(config.RolePrimary).PgHBA != nil || len(lines) == 0 {
		return nil
	}
	return s.pg.AppendHBA(lines)
}

// StartAnyhow tries again with the settings of the last start where the server does not start with its new ones.
func (s *serverRun) StartAnyhow(ctx context.Context, start, write func() error) error {
	err := start()
	if s.pg.InEnglish(err) {
		err = s.startInEnglish(ctx, start, write, err)
	}
	for err != nil && s.pg.MakeTablespace(err.Error()) {
		err = start()
	}
	if !s.pg.HoldBack(err) {
		return err
	}
	s.Log.Warn("the server does not start with its new settings, those of its last start are tried", zap.Error(err))
	again := write()
	if again == nil {
		again = start()
	}
	if again != nil {
		s.pg.HoldNothingBack() // the cause is another one
		return err
	}
	return nil
}

// startInEnglish tries once more after a failure that nobody here could read.
func (s *serverRun) startInEnglish(ctx context.Context, start, write func() error, failure error) error {
	err := write()
	if err == nil {
		err = start()
	}
	s.pg.AsBefore()
	if werr := write(); werr != nil {
		return errors.Join(failure, werr)
	}
	if err == nil {
		return s.fencer.Reload(ctx)
	}
	return err
}

func (s *serverRun) Accepts(ctx context.Context) bool {
	ready, _ := s.pg.Ready(ctx)
	return ready == postgres.Accepting
}

// lastStart remembers the settings with which the server has started.
type lastStart struct {
	*agentproblem.Tracker
	write   func() error
	started atomic.Bool // they are yet to be written
}

// Started has the settings of this start remembered.
func (s *lastStart) Started() { s.started.Store(true) }

// startedWork does that beside whoever says so: the disk may hang, and the server must be looked at all the same.
func (s *lastStart) startedWork(*election.View) task.Work {
	if !s.started.Load() {
		return nil
	}
	return func(context.Context) error {
		s.started.Store(false)
		err := s.write()
		if err != nil {
			s.Log.Warn("the settings of this start are not kept", zap.Error(err))
		}
		return err
	}
}

func (s *serverRun) StartFailure() error {
	// The programs of another version may stumble over a setting first, which would say nothing of the cause.
	if _, err := s.pg.MatchingMajor(s.Life()); errors.Is(err, datadir.ErrWrongState) {
		return err
	}
	logs := s.starting.Load()
	if logs == nil {
		return errors.New("the server exited")
	}
	return s.foreignTimeline(logs.Failure())
}

// foreignTimeline: a standby takes the newest timeline of the archive for its own future. One above the cluster's own is another cluster's, made from a
// backup of this one, which archives to the same place. No copy mends that.
func (s *serverRun) foreignTimeline(err error) error {
	c := &s.known().Store.Cluster
	lead, _ := c.Member(c.Leader.Name)
	asked := regexp.MustCompile(`requested timeline (\d+) `).FindStringSubmatch(fmt.Sprint(err))
	if asked == nil || lead.Timeline == 0 {
		return err
	}
	tl, bad := strconv.ParseUint(asked[1], 10, 32)
	if bad != nil || election.Timeline(tl) <= lead.Timeline {
		return err
	}
	return classified{election.ClassEnv, fmt.Errorf("the archive has timeline %s, and this cluster is on %d: another cluster archives there, or a server was promoted by hand. "+
		"Give another cluster a place of its own, and remove %08[3]X.history and the files that begin with %08[3]X from this one: %[4]w", asked[1], lead.Timeline, tl, err)}
}

// scriptSoon is how long a script that the cluster waits for may take before `list` says so.
const scriptSoon = 5 * time.Second

// awaitScript runs a script that the cluster waits for, if there is one, for as long as a clean shutdown may take.
func (s *serverRun) awaitScript(ctx context.Context, name, command, meanwhile string) error {
	if command == "" {
		return nil
	}
	patience, setting := s.StopPatience(), "postgresql.pg_ctl_timeout"
	if patience == s.settings().Dynamic.PrimaryStopTimeout {
		setting = "primary_stop_timeout"
	}
	defer s.ReportSlow(name, scriptSoon, problem.New(problem.ScriptSlow,
		"%s has been running for more than %s, and %s", name, scriptSoon, meanwhile).
		WithRemedy("check the script; it is killed after %s (%s)", patience, setting).
		WithField("timeout_seconds", patience.Seconds()))()
	sctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	err := s.pg.RunCommand(sctx, name, command)
	if sctx.Err() != nil && ctx.Err() == nil {
		return fmt.Errorf("%s has not ended within %s (%s)", name, patience, setting)
	}
	return err
}

// BeforePromotion runs the user's script, if there is one (row H-055). One that fails or hangs does so again: it has refused.
func (s *serverRun) BeforePromotion(ctx context.Context) error {
	if err := s.ownLog.lend(ctx); err != nil {
		s.Log.Warn("pg_hba.conf does not let other members receive WAL from this server yet; the agent tries again", zap.Error(err))
	}
	if err := s.awaitScript(ctx, "pre_promote", s.settings().Effective.PrePromote, "there is no primary until it ends"); err != nil {
		return classified{election.ClassRefused, err}
	}
	return nil
}

// AwaitPromotion waits for the end of recovery, for as long as it comes on: all log that was received is replayed first.
func (s *serverRun) AwaitPromotion(ctx context.Context) error {
	s.scripts.AfterJob(election.Job{Kind: election.JobPromote, Writable: true}, election.RoleStandby, nil) // an address may move meanwhile
	var replayed election.LSN
	postmaster, _, _ := s.fencer.Server()
	written := "" // by the replay, when it had stood still for a moment
	for moved, freed := s.Now(), s.Now(); ; {
		octx, cancel := context.WithTimeout(ctx, lookTimeout)
		o, err := s.pg.ObserveOrRead(octx)
		cancel()
		switch {
		case s.known().Stopping:
			return errors.New("the agent is told to stop")
		case err == nil && o.Role == election.RolePrimary:
			return nil
		case s.fencer.IsDown():
			return errors.New("the server exited")
		case err == nil && o.ReplayLSN != replayed:
			replayed, moved, written = o.ReplayLSN, s.Now(), ""
		case s.Now()-moved > promotePatience:
			now := s.pg.ReplayWrote(postmaster)
			if now == written {
				return fmt.Errorf("recovery stands still at %s", replayed)
			}
			written, moved = now, s.Now() // one record may have it copy a whole database
		case s.Now()-max(moved, freed) > freeReplayEvery:
			if written == "" {
				written = s.pg.ReplayWrote(postmaster)
			}
			s.pg.FreeReplay(ctx)
			freed = s.Now()
		}
		if !host.Sleep(ctx, member.PollEvery) {
			return ctx.Err()
		}
	}
}

// BeforeStop runs the user's script before the server is told to stop; its outcome does not matter (row H-214).
func (s *serverRun) BeforeStop(ctx context.Context) {
	if err := s.awaitScript(ctx, "before_stop", s.settings().Effective.BeforeStop, "the server is not stopped until it ends"); err != nil {
		s.Log.Warn("before_stop failed", zap.Error(err))
	}
}

func (s *serverRun) Checkpoint(ctx context.Context) error { return s.pg.Checkpoint(ctx) }

// StopPatience is the user's pg_ctl_timeout, which is a minute if not given. A synchronous cluster loses nothing when its primary
// is killed, and so may have a shorter time for that one.
func (s *serverRun) StopPatience() time.Duration {
	set := s.settings()
	d := cmp.Or(set.Effective.PgCtlTimeout, member.FastPatience)
	if most := set.Dynamic.PrimaryStopTimeout; most > 0 && set.Dynamic.SynchronousMode != config.SyncOff && s.seen().Role == election.RolePrimary {
		d = min(d, most)
	}
	return d
}

// Answers asks a server once more that gave no answer a while ago.
func (s *serverRun) Answers(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, err := s.pg.Observe(ctx)
	return err == nil
}

// CanRestart looks whether a server that runs would start again. One that hangs has to go in any case.
func (s *serverRun) CanRestart(ctx context.Context, v *election.View) error {
	if v.Local.Server != election.ServerRunning {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, possibleTime)
	defer cancel()
	err := s.pg.CanStart(ctx)
	if err == nil {
		return nil
	}
	err = fmt.Errorf("restart refused, the server runs on: it would not start again: %w", err)
	s.ReportEvent("restart.refused", problem.New(problem.RequestFailed, "%v", err).
		WithRemedy("fix the cause and repeat the restart"))
	return err
}
