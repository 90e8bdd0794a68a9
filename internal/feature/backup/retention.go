package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup/repo"
)

// watchRetention applies a changed retention, because no backup succeeds in a full repository. It runs on the leader.
func (m *Manager) watchRetention(ctx context.Context, env feature.Env) error {
	var retry time.Time
	for range env.Every(ctx, feature.TickInterval, m.hasTool) {
		status, applied := m.repoStatus(), readState(m.host.Snapshot()).Retention
		if !status.ready || applied == status.tool.Retention() || time.Now().Before(retry) || !m.writing.TryLock() {
			continue
		}
		var err error
		if applied != "" { // a cluster that continues a repository expires nothing before its own first backup
			err = m.expireAll(ctx, status.tool)
			m.requestListing()
		}
		m.writing.Unlock()
		if err == nil {
			_, err = m.updateState(ctx, func(s *state) { s.Retention = status.tool.Retention() })
		}
		if err != nil {
			retry = time.Now().Add(problemListInterval)
		}
	}
	return nil
}

func (m *Manager) expireAll(ctx context.Context, tool repo.Tool) error {
	if err := m.checkPreconditions(ctx); err != nil {
		return err
	}
	var errs []error
	for _, name := range tool.Repos() {
		c, err := tool.Catalog(ctx, name)
		if err = repo.IgnoreUnlistedWAL(err); err == nil && len(c.Backups) > 0 {
			err = m.expire(ctx, tool, c)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// expire applies the retention to a repository that has a backup, and reports a failure. Backups that are damaged, or
// that cannot restore the current timeline, displace no others. The caller holds m.writing.
func (m *Manager) expire(ctx context.Context, tool repo.Tool, c repo.Catalog) error {
	newest, last := c.SinceLastFull(), c.Backups[len(c.Backups)-1]
	tl := m.opt.Server().Timeline
	if err := m.host.ConfirmLeader(ctx); err != nil { // the new leader may have begun another timeline
		m.host.Log.Warn("expired backups are kept for now", zap.Error(err))
		return err
	}
	var err error
	switch i := slices.IndexFunc(newest, func(b repo.Backup) bool { return b.PageErrors }); {
	case i >= 0:
		err = errhint.With(fmt.Errorf("backup %s contains damaged pages", newest[i].Name),
			"repair or rebuild the damaged member, then take a full backup")
	case last.Timeline != tl && !m.withHistory(c, tl).Window(tl).Includes(last.Name):
		err = errhint.With(fmt.Errorf("backup %s does not lead to timeline %d", last.Name, tl), "take a full backup")
	default:
		err = tool.Expire(ctx, c.Repo)
	}
	if source := "backup expiry " + c.Repo; err == nil || errors.Is(err, context.Canceled) {
		m.host.Problems.Clear(source)
	} else {
		const remedy = "check the repository and the permission to delete files; the next backup tries again"
		m.host.Problems.Set(source, Codes().New(BackupExpiryFailed,
			"could not remove expired backups from %s: %v", c.Repo, err).
			WithRemedy("%s", cmp.Or(errhint.Of(err), remedy)))
	}
	return err
}
