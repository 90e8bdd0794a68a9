package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/scaled"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
)

// defaultRestartTimeout is how long a restart request without a timeout waits while the restart makes no progress.
const defaultRestartTimeout = 5 * scaled.Minute

// Restart restarts the local server and waits until it responds, or schedules the restart if req has a schedule.
func (a *Agent) Restart(ctx context.Context, req api.RestartRequest) api.Reply {
	if !req.Schedule.IsZero() {
		return a.scheduleRestart(req)
	}
	seen := a.view()
	st := a.awaitConfig(ctx)
	switch {
	case !restartWanted(st, req):
		return api.RestartNotNeeded()
	case st.Job != nil:
		return api.InProgress(string(st.Job.Kind))
	case st.Server.State == election.StateStarting:
		return api.StillStarting()
	case a.facts.CurrentSettings().Dynamic.Pause && a.m.Fencer.IsDown() && a.noOtherLeader():
		return api.NotPossible("could not restart PostgreSQL: it is stopped and the paused cluster has no " +
			"leader to follow; run pghactl resume first")
	}
	ctx, cancel := a.whileRestarting(ctx, req.Timeout)
	defer cancel()
	heldBack := a.pg.Config.HeldBack()
	switch result, err := a.runCommand(ctx, seen, restartCommand(req)); {
	case err != nil:
		return api.RestartTimedOut()
	case result.withdrawn:
		return api.NotPossible("restart refused: " + result.reason)
	case result.reason != "":
		return api.RestartFailed().Because(result.reason)
	}
	// Wait for the server, so that a rolling restart does not leave all members in recovery at the same time (row
	// H-200).
	for now := a.State().Server; !now.Responding || now.StartTime.Equal(st.Server.StartTime); now = a.State().Server {
		if now.State == election.StateStartFailed {
			return api.RestartFailed().Because(a.view().Result(election.JobStart).Err)
		}
		if !wait.Sleep(ctx, 10*member.PollInterval) {
			return api.RestartTimedOut()
		}
	}
	for _, p := range a.pg.Config.HeldBack() {
		if !slices.ContainsFunc(heldBack, p.Same) {
			return api.RestartFailed().Because("PostgreSQL is running again, but without a new setting: " +
				p.Summary)
		}
	}
	return api.Restarted()
}

// configWait is how long a restart request waits for a change of the configuration to reach the server.
const configWait = 10 * time.Second

// awaitConfig returns the state once the running server has loaded the configuration that is in the store now, or after
// configWait. A restart that directly follows a change would otherwise find nothing pending.
func (a *Agent) awaitConfig(ctx context.Context) *api.State {
	ctx, cancel := context.WithTimeout(ctx, configWait)
	defer cancel()
	st := a.State()
	if !st.Server.Responding {
		return st
	}
	s, _ := a.store.Load(ctx) // without the store there is no change to wait for
	kv, _ := s.Get(dcs.KeyConfig)
	for st.ConfigRevision < kv.ModRevision && st.Server.Responding && st.Job == nil &&
		wait.Sleep(ctx, 10*member.PollInterval) {
		st = a.Fresh(ctx)
	}
	return st
}

// whileRestarting returns a context that ends after timeout or, if that is not positive, when neither a checkpoint nor
// recovery has advanced for defaultRestartTimeout.
func (a *Agent) whileRestarting(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	if timeout > 0 {
		return context.WithTimeout(ctx, timeout)
	}
	return wait.WithStallTimeout(ctx, defaultRestartTimeout, func() [2]int64 {
		postmaster, _, _ := a.m.Fencer.Server()
		return [2]int64{int64(a.JobProgress()), a.pg.Processes.ReplayActivity(postmaster).Written}
	})
}

// noOtherLeader reports whether there is no leader that a local standby could follow.
func (a *Agent) noOtherLeader() bool {
	l := a.view().Store.Cluster.Leader
	return !l.Present || l.Name == a.name()
}

// restartWanted reports whether the conditions of req are met (row H-197).
func restartWanted(st *api.State, req api.RestartRequest) bool {
	return (req.Role == "" || req.Role == st.Server.Role) &&
		(!req.RestartPending || st.PendingRestart) &&
		(req.PostgresVersion == "" || olderThan(st.Server.Version, req.PostgresVersion))
}

func restartCommand(req api.RestartRequest) election.Command {
	return election.Command{Kind: election.CommandRestart, WithoutPoolers: req.WithoutPoolers}
}

// restartNow restarts the server through the decision loop. It returns the reason for a failure, or "" on success.
func (a *Agent) restartNow(ctx context.Context, req api.RestartRequest) string {
	ctx, cancel := a.whileRestarting(ctx, req.Timeout)
	defer cancel()
	result, err := a.runCommand(ctx, a.view(), restartCommand(req))
	if err != nil {
		return err.Error()
	}
	return result.reason
}

// schedule is a scheduled restart. It is saved in the state directory to survive an agent restart. It applies to one
// postmaster process, so any earlier restart of the server makes it obsolete.
type schedule struct {
	Request         api.RestartRequest `json:"request"`
	PostmasterStart time.Time          `json:"postmaster_start_time"`
}

const scheduleFile = "restart.json"

// restarts stores and runs the scheduled restart.
type restarts struct {
	*journal.Tracker
	pg server.StateWriter
	// state returns the published state, and publish refreshes it.
	state   func() *api.State
	publish func()
	// restart restarts the server. It returns the reason for a failure, or "" on success.
	restart func(ctx context.Context, req api.RestartRequest) string

	mu   sync.Mutex // serializes updates of next
	next atomic.Pointer[schedule]
}

// loadSchedule returns the saved restart, or nil if there is none or it cannot be read.
func loadSchedule(stateDir string, log *zap.Logger) *schedule {
	b, err := os.ReadFile(filepath.Join(stateDir, scheduleFile))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	s := new(schedule)
	if err == nil {
		err = json.Unmarshal(b, s)
	}
	if err != nil || s.Request.Schedule.IsZero() {
		log.Warn("could not read the scheduled restart, so it will not run; schedule it again with pghactl restart",
			zap.Error(err))
		return nil
	}
	return s
}

// replace saves next if the current schedule still equals seen, and reports whether it did.
func (r *restarts) replace(seen, next *schedule) (done bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.next.Load() != seen {
		return false, nil
	}
	var content []byte
	if next != nil {
		if content, err = json.Marshal(next); err != nil {
			return false, err
		}
	}
	if err := r.pg.SaveState(scheduleFile, content); err != nil {
		return false, fmt.Errorf("could not save the restart schedule: %w", err)
	}
	r.next.Store(next)
	r.publish()
	r.Changed()
	return true, nil
}

func (a *Agent) scheduleRestart(req api.RestartRequest) api.Reply {
	st := a.State()
	switch {
	case st.Pause:
		return api.RestartWhilePaused()
	case a.restarts.next.Load() != nil:
		return api.RestartAlreadyScheduled()
	case !st.Server.Responding:
		return api.NotPossible("could not schedule a restart: PostgreSQL is not running")
	}
	done, err := a.restarts.replace(nil, &schedule{Request: req, PostmasterStart: st.Server.StartTime})
	switch {
	case err != nil:
		return api.Failed(err)
	case !done:
		return api.RestartAlreadyScheduled()
	}
	return api.RestartScheduled()
}

// CancelRestart deletes the scheduled restart.
func (a *Agent) CancelRestart(context.Context) api.Reply {
	seen := a.restarts.next.Load()
	if seen == nil {
		return api.NoRestartScheduled()
	}
	done, err := a.restarts.replace(seen, nil)
	switch {
	case err != nil:
		return api.Failed(err)
	case !done:
		return api.NoRestartScheduled() // it has just started, or another request deleted it
	}
	return api.RestartCancelled()
}

// due reports whether the restart should run now, or returns the reason to discard it. If both results are zero, the
// restart remains scheduled.
func (s *schedule) due(st *api.State, wall time.Time, loopWait time.Duration) (now bool, drop string) {
	late := wall.Sub(s.Request.Schedule)
	ready := !st.Pause && st.Job == nil && st.Server.Responding
	switch {
	case st.Server.Responding && !st.Server.StartTime.Equal(s.PostmasterStart):
		return false, "PostgreSQL has been restarted since it was scheduled"
	case late > max(loopWait*3/2, 10*time.Second):
		return false, "the scheduled time was missed"
	case late < 0 || !ready:
		return false, ""
	case !restartWanted(st, s.Request):
		return false, "its conditions (role, version, pending restart) are not met"
	}
	return true, ""
}

// restartTaskLimit is deliberately long, because each restart has a separate timeout.
const restartTaskLimit = 24 * time.Hour

// work returns the task that runs or discards the scheduled restart, or nil if it is not due. The schedule is deleted
// first, because skipping a restart is safer than running it twice.
func (r *restarts) work(v *election.View) task.Work {
	s := r.next.Load()
	if s == nil {
		return nil
	}
	now, drop := s.due(r.state(), v.Wall, v.Policy.LoopWait)
	if !now && drop == "" {
		return nil
	}
	at := s.Request.Schedule.UTC().Format(time.RFC3339)
	return func(ctx context.Context) error {
		if done, err := r.replace(s, nil); err != nil || !done {
			return err
		}
		if drop != "" {
			r.ReportEvent("restart.dropped",
				problem.New(problem.RequestFailed, "skipped the restart scheduled for %s: %s", at, drop).
					WithRemedy("if it is still needed, run pghactl restart"))
			return nil
		}
		r.Log.Info("starting scheduled restart of PostgreSQL", zap.String("schedule", at))
		if reason := r.restart(ctx, s.Request); reason != "" {
			r.ReportEvent("restart.failed",
				problem.New(problem.RequestFailed, "the restart scheduled for %s failed: %s", at, reason).
					WithRemedy("fix the cause and run pghactl restart"))
		}
		return nil
	}
}

// until returns the time remaining until the scheduled restart, or 0 if none is in the future.
func (r *restarts) until(wall time.Time) time.Duration {
	if s := r.next.Load(); s != nil {
		return max(0, s.Request.Schedule.Sub(wall))
	}
	return 0
}

// state returns the schedule as shown by GET /patroni, and member as stored in members/<name> (rows R-059, D-41).
func (s *schedule) state() *api.RestartRequest {
	if s == nil {
		return nil
	}
	return &s.Request
}

func (s *schedule) member() *dcs.ScheduledRestart {
	if s == nil {
		return nil
	}
	r := s.Request
	m := &dcs.ScheduledRestart{
		Schedule: api.ISOTime(r.Schedule), PostmasterStartTime: api.Stamp(s.PostmasterStart),
		Role: r.Role, PostgresVersion: r.PostgresVersion, RestartPending: r.RestartPending,
	}
	if r.Timeout > 0 {
		m.Timeout = strconv.Itoa(int(r.Timeout.Seconds()))
	}
	return m
}

// olderThan reports whether the server_version_num have is older than want, given as "X.Y" or "X.Y.Z".
func olderThan(have int, want string) bool {
	major, minor := 0, 0
	_, _ = fmt.Sscanf(want, "%d.%d", &major, &minor) // "X" alone means X.0
	return have < major*10000+minor
}
