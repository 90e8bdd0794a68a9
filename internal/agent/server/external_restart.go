package server

import (
	"cmp"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/postgres"
)

// restartDetector detects starts of the server that the agent did not request.
type restartDetector struct {
	*journal.Tracker
	pg      restartedServer
	resetID func() error // gives the data directory a new ID
	facts   *Facts

	unknownServer atomic.Bool // the last observation found a server that the fencer did not start
}

// restartedServer is the part of postgres.Processes that restartDetector uses.
type restartedServer interface {
	Options() postgres.Options
	CrashReason(path string, runs bool) string
}

// detectRestart detects a crash restart under the same postmaster, and a start outside pgha. Both bypass RepairWAL, so
// a standby may then report less WAL than it has acknowledged. Its data ID is reset, which invalidates its vote. A
// standby can restart in this way during a pause.
func (w *restartDetector) detectRestart(o postgres.Observation, adopted bool) {
	var before postgres.Incarnation
	now := o.Incarnation()
	w.facts.With(func(f *Facts) {
		before = f.lastResponse.Incarnation()
		f.setLastResponse(o)
	})
	known := before.Checkpointer != 0 && now.Checkpointer != 0
	restarted := known && !before.Start.Equal(now.Start)
	external := adopted && (w.unknownServer.Load() || restarted)
	w.unknownServer.Store(false)
	switch {
	case external:
		w.ReportEvent("server.started_externally", problem.New(problem.PostgresControlledExternally,
			"PostgreSQL was started outside pgha; the agent now manages it").
			WithRemedy("disable any other service that starts this server"))
	case !known || before.Checkpointer == now.Checkpointer || !before.Start.Equal(now.Start):
		return
	default:
		cause := cmp.Or(w.pg.CrashReason(logFile(w.pg.Options()), true), "cause unknown")
		w.ReportEvent("server.restarted", problem.New(problem.PostgresRestarted,
			"PostgreSQL restarted after a crash, which ended all sessions: %s",
			cause).WithRemedy("check PostgreSQL's log"))
	}
	if o.Role != pgstate.RoleStandby {
		return
	}
	if err := w.resetID(); err != nil {
		w.Log.Error("could not reset the data ID after an unexpected restart; check that the state directory is "+
			"writable", zap.Error(err))
	}
}
