package server

import (
	"cmp"
	"sync/atomic"

	"go.uber.org/zap"

	agentproblem "github.com/pgha/pgha/internal/agent/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/problem"
)

// lifeWatch notices a life of the server that the agent did not begin.
type lifeWatch struct {
	*agentproblem.Tracker
	pg      restarted
	resetID func() error // gives the data directory a new ID
	facts   *Facts

	unknownServer atomic.Bool // the last look without a server of the fencer's found one all the same
}

// restarted is such a server (internal/postgres).
type restarted interface {
	Options() postgres.Options
	WhyEnded(path string, runs bool) string
}

// noteRestartByItself: a server begins anew under the same postmaster when one of its processes dies. A standby, which may do that in a pause, has
// done so past MendWAL, and may say less than it has acknowledged. So has one that somebody started by hand. Such a copy of the data has no vote.
func (w *lifeWatch) noteRestartByItself(o postgres.Observation, adopted bool) {
	var before postgres.Life
	now := o.Life()
	w.facts.With(func(f *Facts) { before, f.said = f.said.Life(), o })
	known := before.Checkpointer != 0 && now.Checkpointer != 0
	byHand := adopted && (w.unknownServer.Load() || known && !before.Start.Equal(now.Start))
	w.unknownServer.Store(false)
	switch {
	case byHand:
		w.ReportEvent("server.by_hand", problem.New(problem.PostgresControlledExternally,
			"PostgreSQL was started outside pgha; the agent now manages it").
			WithRemedy("disable any other service that starts this server"))
	case !known || before.Checkpointer == now.Checkpointer || !before.Start.Equal(now.Start):
		return
	default:
		cause := cmp.Or(w.pg.WhyEnded(logFile(w.pg.Options()), true), "cause unknown")
		w.ReportEvent("server.restarted", problem.New(problem.PostgresRestarted,
			"PostgreSQL restarted after a crash, which ended all sessions: %s", cause).WithRemedy("check PostgreSQL's log"))
	}
	if o.Role != election.RoleStandby {
		return
	}
	if err := w.resetID(); err != nil {
		w.Log.Error("data not disowned", zap.Error(err))
	}
}
