package agent

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/host"
	agentproblem "github.com/pgha/pgha/internal/agent/problem"
	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/problem"
	"github.com/pgha/pgha/internal/restapi"
)

// restartPatience is how long a restart may take if nobody said otherwise.
const restartPatience = 5 * election.Minute

// Restart restarts the local server and waits for it, or notes that it shall be done later.
func (a *Agent) Restart(ctx context.Context, req restapi.RestartRequest) restapi.Reply {
	if !req.Schedule.IsZero() {
		return a.scheduleRestart(req)
	}
	st := a.State()
	switch {
	case !restartWanted(st, req):
		return restapi.RestartNotNeeded()
	case st.Job != nil:
		return restapi.InProgress(st.Job.Kind)
	case st.Server.State == election.StateStarting:
		return restapi.StillStarting()
	case a.facts.CurrentSettings().Dynamic.Pause && a.m.Fencer.IsDown() && a.nobodyElseLeads():
		return restapi.NotPossible("the server is down, the cluster is paused, and nobody leads: end the pause first")
	}
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(max(req.Timeout, 0), restartPatience))
	defer cancel()
	if why := a.restartNow(ctx, req.Timeout); why != "" {
		return restapi.RestartFailed().Because(why)
	}
	// Whoever restarts one member after the other must not have all of them recover at the same time (row H-200).
	for {
		now := a.State().Server
		if now.Answering && !now.StartTime.Equal(st.Server.StartTime) {
			return restapi.Restarted()
		}
		if !host.Sleep(ctx, 10*member.PollEvery) {
			return restapi.RestartTimedOut()
		}
	}
}

// nobodyElseLeads says that there is no leader for a standby here to follow.
func (a *Agent) nobodyElseLeads() bool {
	l := a.view().Store.Cluster.Leader
	return !l.Present || l.Name == a.name()
}

// restartWanted says whether the conditions of a request hold (row H-197).
func restartWanted(st *restapi.State, req restapi.RestartRequest) bool {
	return (req.Role == "" || req.Role == st.Server.Role) &&
		(!req.RestartPending || st.PendingRestart) &&
		(req.PostgresVersion == "" || olderThan(st.Server.Version, req.PostgresVersion))
}

// restartNow has the rules restart the server, and says why that failed; empty: it did not.
func (a *Agent) restartNow(ctx context.Context, timeout time.Duration) string {
	if timeout <= 0 {
		timeout = restartPatience
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	out, err := a.ask(ctx, election.Command{Kind: election.CommandRestart})
	if err != nil {
		return err.Error()
	}
	return out
}

// schedule is a restart that waits for its hour. It is kept in the state directory, so that a new agent knows
// of it, and is meant for one life of the server: whatever restarts that in the meantime has done its work.
type schedule struct {
	Request restapi.RestartRequest `json:"request"`
	Life    time.Time              `json:"postmaster_start_time"`
}

const scheduleFile = "restart.json"

// restarts does the scheduled one.
type restarts struct {
	*agentproblem.Tracker
	pg server.StateKeeper
	// state is what is published of the server, publish does so anew.
	state   func() *restapi.State
	publish func()
	// restart restarts the server, and says why that failed; empty: it did not.
	restart func(ctx context.Context, timeout time.Duration) string

	mu   sync.Mutex // serializes what replaces it
	next atomic.Pointer[schedule]
}

// loadSchedule reads it; what cannot be read is not done.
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
		log.Warn("a scheduled restart cannot be read and will not be done", zap.Error(err))
		return nil
	}
	return s
}

// replace puts another schedule in the place of the one that the caller saw, if it is still that.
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
		return false, fmt.Errorf("scheduled restart: %w", err)
	}
	r.next.Store(next)
	r.publish()
	r.Changed()
	return true, nil
}

func (a *Agent) scheduleRestart(req restapi.RestartRequest) restapi.Reply {
	st := a.State()
	switch {
	case st.Pause:
		return restapi.RestartWhilePaused()
	case a.restarts.next.Load() != nil:
		return restapi.RestartAlreadyScheduled()
	case !st.Server.Answering:
		return restapi.NotPossible("postgres does not run: there is nothing to restart later")
	}
	done, err := a.restarts.replace(nil, &schedule{Request: req, Life: st.Server.StartTime})
	switch {
	case err != nil:
		return restapi.Failed(err)
	case !done:
		return restapi.RestartAlreadyScheduled()
	}
	return restapi.RestartScheduled()
}

// CancelRestart drops a scheduled restart.
func (a *Agent) CancelRestart(context.Context) restapi.Reply {
	seen := a.restarts.next.Load()
	if seen == nil {
		return restapi.NoRestartScheduled()
	}
	done, err := a.restarts.replace(seen, nil)
	switch {
	case err != nil:
		return restapi.Failed(err)
	case !done:
		return restapi.NoRestartScheduled() // it has just begun, or was dropped by somebody else
	}
	return restapi.RestartCancelled()
}

// due says what becomes of a scheduled restart now: it waits, it is done, or it is dropped for a reason.
func (s *schedule) due(st *restapi.State, wall time.Time, loopWait time.Duration) (now bool, drop string) {
	late := wall.Sub(s.Request.Schedule)
	switch {
	case st.Server.Answering && !st.Server.StartTime.Equal(s.Life):
		return false, "the server was restarted meanwhile"
	case late > max(loopWait*3/2, 10*time.Second):
		return false, "its time is over"
	case late < 0 || st.Pause || st.Job != nil || !st.Server.Answering:
		return false, ""
	case !restartWanted(st, s.Request):
		return false, "its conditions (role, version, pending restart) do not hold"
	}
	return true, ""
}

// restartMost is longer than anybody waits for a restart: each one has its own bound.
const restartMost = 24 * time.Hour

// work does a scheduled restart when its time has come. It is struck off first: a restart that is
// forgotten is better than one that is done twice.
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
		r.Log.Info("scheduled restart begins", zap.String("schedule", at))
		if why := r.restart(ctx, s.Request.Timeout); why != "" {
			r.ReportEvent("restart.failed",
				problem.New(problem.RequestFailed, "the restart scheduled for %s failed: %s", at, why).
					WithRemedy("fix the cause and run pghactl restart"))
		}
		return nil
	}
}

// until is how long the loop may sleep for the sake of a scheduled restart; zero: there is none ahead.
func (r *restarts) until(wall time.Time) time.Duration {
	if s := r.next.Load(); s != nil {
		return max(0, s.Request.Schedule.Sub(wall))
	}
	return 0
}

// state is how GET /patroni shows it, member how members/<name> does (rows R-059, D-41).
func (s *schedule) state() *restapi.ScheduledRestart {
	if s == nil {
		return nil
	}
	r := s.Request
	return &restapi.ScheduledRestart{
		Schedule: r.Schedule, Role: r.Role, PostgresVersion: r.PostgresVersion, Timeout: r.Timeout, RestartPending: r.RestartPending,
	}
}

func (s *schedule) member() *dcs.ScheduledRestart {
	if s == nil {
		return nil
	}
	r := s.Request
	m := &dcs.ScheduledRestart{
		Schedule: restapi.ISOTime(r.Schedule), PostmasterStartTime: restapi.Stamp(s.Life),
		Role: r.Role, PostgresVersion: r.PostgresVersion, RestartPending: r.RestartPending,
	}
	if r.Timeout > 0 {
		m.Timeout = strconv.Itoa(int(r.Timeout.Seconds()))
	}
	return m
}

// olderThan compares server_version_num with "X.Y" or "X.Y.Z".
func olderThan(have int, want string) bool {
	major, minor := 0, 0
	_, _ = fmt.Sscanf(want, "%d.%d", &major, &minor) // "X" alone is X.0
	return have < major*10000+minor
}
