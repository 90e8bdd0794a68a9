package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup/repo"
)

// watchRetention applies a changed retention, because no backup succeeds in a full repository. It runs on the leader.
func (m *Manager) watchRetention(ctx context.Context, env feature.Env) error {
	var retry time.Time
	for range env.Every(ctx, feature.TickInterval, m.hasTool) {
		status, applied := m.repoStatus(), readState(m.host.Snapshot()).Retention
		// A cluster that continues a repository expires nothing before its own first backup. This must not wait for the
		// repository, or a change in that time would count as the first retention.
		if tool := m.Tool(); applied == "" && tool != nil {
			_, _ = m.updateState(ctx, func(s *state) { s.Retention = cmp.Or(s.Retention, tool.Retention()) }) // repeated
			continue
		}
		if !status.ready || applied == status.tool.Retention() || time.Now().Before(retry) || !m.writing.TryLock() {
			continue
		}
		err := m.expireAll(ctx, status.tool)
		m.requestListing()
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
		c, err := tool.Backups(ctx, name)
		if err == nil && len(c.Backups) > 0 {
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
	switch i := slices.IndexFunc(newest, func(b backupapi.Backup) bool { return b.PageErrors }); {
	case i >= 0:
		err = errhint.With(fmt.Errorf("backup %s contains damaged pages", newest[i].Name),
			"repair or rebuild the damaged member, then take a full backup")
	case !m.leadsTo(ctx, tool, last, tl):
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

// leadsTo reports whether a recovery from a backup can reach a timeline.
func (m *Manager) leadsTo(ctx context.Context, tool repo.Tool, b backupapi.Backup, tl pgstate.Timeline) bool {
	if b.Timeline == tl {
		return true
	}
	c, err := tool.Catalog(ctx, b.Repo)
	return err == nil && m.withHistory(c, tl).Window(tl).Includes(b.Name)
}

// sparedProblems reports the repositories that keep growing because the default retention spares backups in them.
func sparedProblems(ctx context.Context, tool repo.Tool) (problems []problem.Problem) {
	ctx, cancel := context.WithTimeout(ctx, repositoryTimeout)
	defer cancel()
	remedy := "pghactl edit-config -s pgha.backup.pgbackrest.global.repo1-retention-full=DAYS " +
		"-s pgha.backup.pgbackrest.global.repo1-retention-full-type=time"
	if tool.Name() == "wal-g" {
		remedy = "pghactl edit-config -s pgha.backup.wal-g.keep=NUMBER"
	}
	for _, name := range tool.Repos() {
		if spared, _ := tool.Spared(ctx, name); len(spared) > 0 { // a failed listing is reported as such
			problems = append(problems, Codes().New(BackupRetentionUnset,
				"%s has backups that pgha did not take (%d, from %s on); they and all WAL are kept until you set "+
					"a retention", name, len(spared), spared[0]).WithRemedy("%s", remedy))
		}
	}
	return problems
}
