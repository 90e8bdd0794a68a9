package server

import (
	"context"
	"sync/atomic"

	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// walAccess blocks replication connections while the local WAL may have diverged from the leader's.
type walAccess struct {
	pg *postgres.ConfigFiles
	// write serializes changes to the server's files. reload makes the server read them.
	write    func(func() error) error
	reload   func(context.Context) error
	withheld atomic.Bool // replication connections are blocked
}

// withhold blocks or allows replication connections from the next start or reload.
func (l *walAccess) withhold(keep bool) (changed bool, err error) {
	err = l.write(func() (err error) {
		changed, err = l.pg.WithholdWAL(keep)
		return err
	})
	l.withheld.Store(l.pg.WithholdsWAL())
	return changed, err
}

// allow unblocks replication connections on a running server that is now the leader or follows it.
func (l *walAccess) allow(ctx context.Context) error {
	if !l.withheld.Load() {
		return nil
	}
	changed, err := l.withhold(false)
	if err == nil && changed {
		err = l.reload(ctx)
	}
	return err
}

// work unblocks replication connections as soon as that is safe.
func (l *walAccess) work(v *election.View) task.Work {
	historyProven := v.Local.Streaming || v.Local.Role == pgstate.RolePrimary
	if !l.withheld.Load() || v.Local.Server != election.ServerRunning || !historyProven {
		return nil
	}
	return l.allow
}
