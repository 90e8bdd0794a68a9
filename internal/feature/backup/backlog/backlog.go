// Package backlog drops unarchived WAL, at the request of an operator or below pgha.backup.drop_wal_below. It reports
// the resulting gap in the archive until a newer base backup exists.
package backlog

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/ownership"
	"github.com/pgha/pgha/internal/postgres"
)

const (
	busyInterval = time.Second // while WAL is waiting
	idleInterval = 5 * time.Second
	queryTimeout = 10 * time.Second
)

// Key holds the cluster's Gap.
const Key storekey.Key[Gap] = "pgha/archive/dropped"

// Gap describes the WAL that was dropped since the last base backup. The zero value means none.
type Gap struct {
	First    string      `json:"first,omitempty"`
	Last     string      `json:"last,omitempty"`
	End      pgstate.LSN `json:"end,omitempty"` // of the last dropped segment
	Segments int         `json:"segments,omitempty"`
	// Requested is true once a backup has been requested for this gap.
	Requested bool `json:"backup_requested,omitempty"`
}

// plus returns the gap that covers g and one that was dropped later.
func (g Gap) plus(later Gap) Gap {
	if later.Segments == 0 || later.Last == g.Last { // the second case is a repeated write with an unknown outcome
		return g
	}
	if g.Segments > 0 {
		later.First, later.Segments = min(g.First, later.First), g.Segments+later.Segments
		later.Last, later.End = max(g.Last, later.Last), max(g.End, later.End)
	}
	return later
}

// Server is the local PostgreSQL server. postgres.Backlog implements it.
type Server interface {
	Volume() (size, free int64, err error)
	Pending() (int, error)
	Observe(ctx context.Context) (pgstate.ArchiveBacklog, error)
	Drop(names []string) (dropped []string, err error)
	Checkpoint(ctx context.Context) error
	BackupAfter(position pgstate.LSN) bool
	Stranded(slot string) (files []pgstate.WaitingSegment, segmentSize int64, err error)
	DeleteStranded(slot string, names []string) (deleted []string, err error)
}

// Limiter is the service that drops WAL.
type Limiter struct {
	Server Server
	// Reserve returns the free bytes below which WAL is dropped on a volume of the given size, or zero for never.
	Reserve func(volumeBytes int64) int64
	// RequestBackup requests a full backup. It does nothing if pgha does not take the backups.
	RequestBackup func(ctx context.Context) error

	mu      sync.Mutex
	unsaved Gap // dropped here and not yet in the store
	dropped atomic.Int64
}

// copyReserve is the default of drop_wal_below, in percent, for a copy of a cluster that may not use its repository.
const copyReserve = 10

// reserve returns the limit in effect. By default, only a copy drops WAL: it has no backup that the WAL would continue,
// and nothing would ever archive it.
func reserve(b config.Backup, id ownership.Identity) config.WALReserve {
	if b.DropWALBelow == (config.WALReserve{}) && b.Archives() && id.CopyOf != "" {
		return config.WALReserve{Percent: copyReserve}
	}
	return b.DropWALBelow
}

// Register adds the service, its metric and the routes.
func Register(host *feature.Host, backups *backup.Manager) {
	l := &Limiter{
		Server: postgres.Backlog{Server: host.Postgres},
		Reserve: func(size int64) int64 {
			id, _ := ownership.Key.In(host.Snapshot())
			return reserve(backups.Settings(), id).Of(size)
		},
		RequestBackup: backups.FullRequester("unarchived WAL was dropped"),
	}
	host.AddService(feature.Service{Name: "unarchived WAL", Run: l.Run})
	host.Metrics.MustRegister(l.Collector())
	l.mountRoutes(host)
}

// Run is the function of the feature.Service.
func (l *Limiter) Run(ctx context.Context, env feature.Env) error {
	for {
		interval := idleInterval
		if env.Member.State().Running {
			pending, err := l.Server.Pending()
			if pending > 0 {
				interval, err = busyInterval, l.limit(ctx, env)
			}
			if err != nil && ctx.Err() == nil && env.Member.State().Running {
				env.Log.Warn("could not limit the unarchived WAL", zap.Error(err))
				interval = idleInterval
			}
		}
		if err := l.trackGap(ctx, env); err != nil {
			env.Log.Debug("could not update the record of dropped WAL; retrying", zap.Error(err))
		}
		if !env.Tick(ctx, interval) {
			return nil
		}
	}
}

// limit drops the oldest unarchived segments if the volume is about to fill.
func (l *Limiter) limit(ctx context.Context, env feature.Env) error {
	size, free, err := l.Server.Volume()
	reserve := l.Reserve(size)
	if err != nil || free >= reserve {
		return err
	}
	b, err := l.observe(ctx)
	if err != nil {
		return err
	}
	b.Free = free
	b.Reserve = reserve
	b.Paused = env.Member.State().Paused
	removal := election.WALToDrop(b)
	if why := election.DropViolation(b, removal.Paths); why != "" {
		return guardError(removal.Rule, why)
	}
	names, err := l.Server.Drop(removal.Paths)
	if len(names) == 0 {
		return err
	}
	gap := l.record(b.Waiting, names)
	env.Log.Error("dropped unarchived WAL to keep the volume from filling; point-in-time recovery cannot cross the gap",
		zap.String("rule", string(removal.Rule)), zap.String("first", gap.First), zap.String("last", gap.Last),
		zap.Int("segments", gap.Segments), zap.Int64("free_bytes", free), zap.Int64("reserve_bytes", reserve))
	return errors.Join(err, l.Server.Checkpoint(ctx))
}

func guardError(rule election.RuleID, why string) error {
	return fmt.Errorf("the safety guard rejected rule %s; this is a bug in pgha, please report it: %s", rule, why)
}

// record adds those of the waiting segments that were dropped to the gap, and returns them. Both lists are sorted.
func (l *Limiter) record(waiting []pgstate.WaitingSegment, dropped []string) (gap Gap) {
	for _, s := range waiting {
		if _, found := slices.BinarySearch(dropped, s.Name); found {
			gap = gap.plus(Gap{First: s.Name, Last: s.Name, End: s.End, Segments: 1})
		}
	}
	l.dropped.Add(int64(gap.Segments))
	l.mu.Lock()
	defer l.mu.Unlock()
	l.unsaved = l.unsaved.plus(gap)
	return gap
}

// storeGap adds the segments that were dropped here to the gap in the store.
func (l *Limiter) storeGap(ctx context.Context, env feature.Env) (err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unsaved.Segments > 0 {
		if _, err = Key.Update(ctx, env.Store, func(g *Gap) { *g = g.plus(l.unsaved) }); err == nil {
			l.unsaved = Gap{}
		}
	}
	return err
}

func (l *Limiter) observe(ctx context.Context) (pgstate.ArchiveBacklog, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	return l.Server.Observe(ctx)
}

// trackGap stores and reports the gap. On the primary, it requests a backup once archiving works again, and closes the
// gap when a backup has been taken.
func (l *Limiter) trackGap(ctx context.Context, env feature.Env) (err error) {
	gap, _ := Key.In(env.Snapshot())
	l.mu.Lock()
	gap = gap.plus(l.unsaved)
	l.mu.Unlock()
	err = l.storeGap(ctx, env)
	leader := env.Member.LeaderFor() > 0
	if gap.Segments == 0 || !leader && err == nil {
		env.Problems.Clear("gap")
		return err
	}
	env.Problems.Set("gap", problem.New(problem.ArchiveGap,
		"unarchived WAL from %s to %s was dropped, so no backup can restore the current data", gap.First, gap.Last).
		WithRemedy("fix archiving and take a new base backup; with pgha.backup, one starts automatically").
		WithField("dropped_files", float64(gap.Segments)))
	if err != nil || !leader || !env.Member.State().Writable {
		return err
	}
	next := Gap{}
	if !l.Server.BackupAfter(gap.End) {
		if gap.Requested {
			return nil
		}
		if b, err := l.observe(ctx); err != nil || b.Stalled {
			return err
		}
		if err := l.RequestBackup(ctx); err != nil {
			return err
		}
		next = gap
		next.Requested = true
	}
	_, err = Key.Update(ctx, env.Store, func(g *Gap) {
		if g.Last == gap.Last {
			*g = next
		}
	})
	return err
}
