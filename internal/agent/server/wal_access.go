package server

import (
	"context"
	"sync/atomic"

	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/election"
)

// ownLog says who may receive the log of the own server: nobody, while it may have what the leader lacks.
type ownLog struct {
	pg logKeeper
	// write has nobody else write the server's files meanwhile, reload has the server read them.
	write  func(func() error) error
	reload func(context.Context) error
	kept   atomic.Bool // nobody receives it
}

// logKeeper keeps the log from others by pg_hba.conf (internal/postgres).
type logKeeper interface {
	KeepLog(keep bool) (changed bool, err error)
	KeepsLog() bool
}

// keep has the server that is started next, or runs, give its log to nobody, or to whoever may have it.
func (l *ownLog) keep(keep bool) (changed bool, err error) {
	err = l.write(func() (err error) {
		changed, err = l.pg.KeepLog(keep)
		return err
	})
	l.kept.Store(l.pg.KeepsLog())
	return changed, err
}

// lend ends it, in a server that runs: it leads now, or follows who does.
func (l *ownLog) lend(ctx context.Context) error {
	if !l.kept.Load() {
		return nil
	}
	changed, err := l.keep(false)
	if err == nil && changed {
		err = l.reload(ctx)
	}
	return err
}

// work lends the log as soon as the server may give it to others.
func (l *ownLog) work(v *election.View) task.Work {
	if !l.kept.Load() || v.Local.Server != election.ServerRunning || !v.Local.Streaming && v.Local.Role != election.RolePrimary {
		return nil
	}
	return l.lend
}
