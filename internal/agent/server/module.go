package server

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

const (
	moduleInterval = 5 * time.Second
	moduleTimeout  = 30 * time.Second
)

// serverModule keeps pgha's PostgreSQL module configured, and reports where it is not loaded.
type serverModule struct {
	*journal.Tracker
	pg       *postgres.Module
	sessions *postgres.ModuleSessions
	reload   func(context.Context) error

	// reloadDue is true until the server has been signaled after a change. Runs of the task do not overlap.
	reloadDue bool
	// lacked is true once sessions without the module were seen, whose canceled commits may have succeeded.
	lacked atomic.Bool
}

func (m *serverModule) task(running task.Scope) *task.Task {
	return &task.Task{
		Step:  task.Quiet("check pgha's PostgreSQL module"),
		While: running, Interval: moduleInterval, Timeout: moduleTimeout, Due: m.work, Routine: true,
	}
}

// work configures the module in every replication mode, so that no session lacks it after a change of the mode.
func (m *serverModule) work(v *election.View) task.Work {
	if !m.pg.Configured() {
		return nil
	}
	synchronous := v.Policy.Sync.Mode != election.SyncOff
	return func(ctx context.Context) error {
		changed, unusable := m.pg.Reconcile(ctx)
		m.reloadDue = m.reloadDue || changed
		if m.reloadDue {
			if err := m.reload(ctx); err != nil {
				return err
			}
			m.reloadDue = false
			m.Log.Info("changed the setting of pgha's module for new sessions", zap.Bool("loaded", unusable == nil))
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		if !synchronous {
			m.SetProblems("module")
			return nil
		}
		return m.report(ctx, unusable)
	}
}

func (m *serverModule) report(ctx context.Context, unusable error) (err error) {
	var found []problem.Problem
	if unusable != nil {
		found = append(found, problem.New(problem.ModuleNotLoaded, "pgha's module is not loaded: %v", unusable).
			WithRemedy("%s", cmp.Or(errhint.Of(unusable), "check the space and the permissions of the state directory")))
	} else if found, err = m.sessions.Problems(ctx); err != nil {
		return err
	}
	for i := range found {
		found[i] = found[i].WithEffect("a commit that its client cancels can succeed without a standby")
		m.lacked.Store(true)
	}
	m.SetProblemsWhile("module", whileServerUp, found...)
	return nil
}

// WithdrawModule is called when the agent has been stopped, and not restarted. pgha may be removed next, and a server
// that keeps running in maintenance mode, or is started by another program, must then still admit sessions.
func (s *Server) WithdrawModule(ctx context.Context, v *election.View) {
	ctx, cancel := context.WithTimeout(ctx, fencerTimeout)
	defer cancel()
	changed, err := s.module.pg.Withdraw()
	if err == nil && changed && whileServerUp(v) {
		err = s.module.reload(ctx)
	}
	if err != nil {
		s.Log.Warn("could not remove pgha's module from the configuration of PostgreSQL", zap.Error(err))
	}
}
