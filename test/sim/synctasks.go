package sim

import (
	"context"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// This file implements member.ServerSync. A simulated standby with diverged WAL cannot connect, so the simulation does
// not show that excluding a standby is necessary. It shows that every excluded standby is admitted again, and that
// neither task interferes with a promotion or with a change of the synchronous set.

// Keys in Result.Rules that count the successful runs of the two tasks.
const (
	ranAdmit   = "task.admit_standbys"
	ranPreload = "task.preload_sync"
)

// LoadSync excludes the standbys that may be ahead. It never takes the shortcut: SetSync loads the setting.
func (s adapter) LoadSync(_ context.Context, _ pgstate.SyncSetting, ahead []string) (bool, error) {
	if s.w.cfg.SyncTasks {
		s.n.sync.excluded = slices.Clone(ahead)
	}
	return false, nil
}

func (s adapter) LastObservation() *postgres.Observation { return &s.observed }

func (s adapter) CanAdmit(o postgres.Observation) bool { return len(s.admissible(o)) > 0 }

// admissible returns the excluded standbys of the setting that have flushed WAL of the primary's own timeline.
func (s adapter) admissible(o postgres.Observation) (names []string) {
	if o.Role != pgstate.RolePrimary {
		return nil
	}
	var fork pgstate.LSN
	if history := s.n.disk.hist; len(history) > 0 {
		fork = history[len(history)-1].Switch
	}
	for _, w := range o.Replication {
		name := w.ApplicationName
		if w.State == "streaming" && w.FlushLSN > fork &&
			slices.Contains(s.n.sync.excluded, name) && slices.Contains(s.n.sync.setting.Names, name) {
			names = append(names, name)
		}
	}
	return names
}

// Admit keeps the version of the files, because the proof of the setting remains valid.
func (s adapter) Admit(ctx context.Context, o postgres.Observation) ([]string, error) {
	s.Sleep(ctx, s.w.between(time.Millisecond, 20*time.Millisecond))
	if s.n.full() {
		return nil, errFull
	}
	names, files := s.admissible(o), &s.n.sync
	if len(names) == 0 {
		return nil, nil
	}
	// The server's processes share the old slice until they reload.
	files.excluded = slices.DeleteFunc(slices.Clone(files.excluded), func(n string) bool {
		return slices.Contains(names, n)
	})
	s.w.Rules[ranAdmit]++
	return names, s.Fencer.Reload(ctx)
}

func (s adapter) Preload(ctx context.Context, setting pgstate.SyncSetting) (member.SyncProof, error) {
	return s.SetSync(ctx, setting)
}

func (s adapter) SetPreloaded(run postgres.Incarnation) {
	s.preloaded = run
	s.w.Rules[ranPreload]++
}

func (s adapter) Preloaded(run postgres.Incarnation) bool {
	return !s.w.cfg.SyncTasks || s.preloaded == run
}
