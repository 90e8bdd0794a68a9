// Package source fills an empty data directory from a backup repository, for a new replica or a new cluster.
package source

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/backlog"
	"github.com/pgha/pgha/internal/feature/backup/ownership"
	"github.com/pgha/pgha/internal/feature/backup/replay"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/proc"
)

const (
	// A replica does not wait long for the listing, because pg_basebackup is an alternative.
	replicaListTimeout = 30 * time.Second
	// unusedTimeout is short, so that a new cluster soon reports a repository that does not respond.
	unusedTimeout = 30 * time.Second
	// fetchTimeout is how long one listed file may be unavailable before the bootstrap starts over with a new listing.
	fetchTimeout = 60 * time.Minute
	// stagingName is the subdirectory of the data directory in which a new cluster is recovered. It is on the same file
	// system, and the fencer does not count a server that runs there as the member's.
	stagingName = "pgha_restore"
)

// Source selects and restores backups. Its functions must not block.
type Source struct {
	Data  *datadir.Dir
	Scope string
	// DataSource is bootstrap.data_source, or nil.
	DataSource func() *config.DataSource
	Settings   func() config.Backup
	// Tool returns nil if pgha.backup has no tool.
	Tool func() repo.Tool
	Host func() replay.Host
	// Unusable returns an error if the repository's WAL does not lead to the cluster's current state.
	Unusable func() error
	// Displaced is ownership.Identity.Displaced for this cluster.
	Displaced func(repo.Catalog) bool
}

// New returns the agent's source of backups.
func New(host *feature.Host, backups *backup.Manager) *Source {
	return &Source{
		Data: host.Postgres.Data, Scope: host.Settings().Config.Scope,
		Settings: backups.Settings, Tool: backups.Tool, Host: backups.ReplayHost,
		DataSource: func() *config.DataSource { return host.Settings().Config.Bootstrap.DataSource },
		Unusable:   func() error { return unusable(host.Snapshot()) },
		Displaced: func(c repo.Catalog) bool {
			id, _ := ownership.Key.In(host.Snapshot())
			return host.Settings().Dynamic.StandbyCluster == nil && id.Displaced(c) // a standby cluster follows any owner
		},
	}
}

var errOtherOwner = errors.New("the repository belongs to another cluster")

func unusable(snapshot dcs.Snapshot) error {
	if id, _ := ownership.Key.In(snapshot); id.Withheld() {
		return errOtherOwner
	}
	if gap, _ := backlog.Key.In(snapshot); gap.Segments > 0 {
		return errors.New("unarchived WAL was dropped after the last backup")
	}
	return nil
}

// Replica returns a function that restores the newest backup from which a standby can catch up with upstream. It
// returns an error if there is none, or if pg_basebackup is preferable. Without a server to clone, upstream has no LSN.
func (s *Source) Replica(
	ctx context.Context, upstream postgres.SourceInfo, report postgres.Report,
) (postgres.Fill, error) {
	tool := s.Tool()
	if tool == nil {
		return nil, errors.New("pgha.backup has no repository")
	}
	if err := s.Unusable(); err != nil {
		return nil, err
	}
	if upstream.LSN != 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, replicaListTimeout)
		defer cancel()
	}
	catalog, selection, err := s.choose(ctx, tool, repo.Target{Timeline: upstream.Timeline}, upstream.SystemID)
	if err == nil && s.Displaced(catalog) {
		err = errOtherOwner
	}
	if err == nil && upstream.LSN != 0 {
		err = checkThresholds(s.Settings().Replicas, selection.Backup, upstream.LSN)
		if selection.Backup.PageErrors {
			err = fmt.Errorf("backup %s contains damaged pages", selection.Backup.Name)
		}
	}
	if err != nil {
		return nil, err
	}
	files := repo.RestoreOptions{Backup: selection.Backup, Dir: s.Data.Path()}
	return func(ctx context.Context) error { return restore(ctx, tool, files, report) }, nil
}

// checkThresholds returns an error if replaying the WAL from the backup to now is likely to take longer than a clone.
func checkThresholds(limits config.BackupReplicas, b backupapi.Backup, now pgstate.LSN) error {
	written := int64(max(now, b.StartLSN) - b.StartLSN)
	var setting string
	switch {
	case written >= int64(limits.ThresholdMegabytes)<<20:
		setting = fmt.Sprintf("threshold_megabytes (%d)", limits.ThresholdMegabytes)
	case written >= b.Size/100*int64(limits.ThresholdBackupSizePercentage):
		setting = fmt.Sprintf("threshold_backup_size_percentage (%d%% of %s)", limits.ThresholdBackupSizePercentage,
			conf.FormatBytes(b.Size))
	default:
		return nil
	}
	return fmt.Errorf("the %s of WAL since backup %s exceed pgha.backup.replicas.%s",
		conf.FormatBytes(written), b.Name, setting)
}

// choose selects a backup of the given system, or of any if system is zero, that the installed PostgreSQL can run. It
// prefers the repository whose WAL reaches furthest.
func (s *Source) choose(
	ctx context.Context, tool repo.Tool, target repo.Target, system uint64,
) (catalog repo.Catalog, best repo.Selection, err error) {
	host := s.Host()
	version, err := host.Runner.Run(ctx, proc.Cmd{Name: "postgres", Path: host.Postgres, Args: []string{"--version"}})
	if err != nil {
		return catalog, best, err
	}
	major, err := proc.ParseVersion(version)
	if err != nil {
		return catalog, best, err
	}
	var errs []error
	for _, name := range tool.Repos() {
		c, selection, err := selectIn(ctx, tool, name, target)
		if err == nil {
			err = repo.CheckMatch(selection.Backup, system, major)
		}
		errs = append(errs, err)
		if err == nil &&
			cmp.Or(cmp.Compare(selection.Timeline, best.Timeline), cmp.Compare(selection.EndLSN, best.EndLSN)) > 0 {
			catalog, best = c, selection
		}
	}
	if best.Backup.Name == "" {
		return catalog, best, errors.Join(errs...)
	}
	return catalog, best, nil
}

func selectIn(ctx context.Context, tool repo.Tool, name string, t repo.Target) (repo.Catalog, repo.Selection, error) {
	c, err := tool.Catalog(ctx, name)
	if err != nil {
		return c, repo.Selection{}, err
	}
	if len(c.Backups) == 0 {
		return c, repo.Selection{}, fmt.Errorf("%s: %w", name, repo.ErrNoBackup)
	}
	selection, err := c.Select(t, time.Now())
	return c, selection, err
}

func restore(ctx context.Context, tool repo.Tool, o repo.RestoreOptions, report postgres.Report) error {
	step := "restoring backup " + o.Backup.Name
	report(step, 0, o.Backup.Size)
	o.Progress = func(p repo.Progress) { report(step, p.Done, p.Total) }
	return tool.Restore(ctx, o)
}

// CheckUnused returns an error if a repository of pgha.backup has backups or WAL, or cannot be listed. An outage of the
// repository is likely to coincide with the loss of a cluster, so it is no reason to assume that the cluster is new.
func (s *Source) CheckUnused(ctx context.Context) error {
	tool := s.Tool()
	if tool == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, unusedTimeout)
	defer cancel()
	for _, name := range tool.Repos() {
		c, err := tool.Backups(ctx, name)
		if err == nil && len(c.Backups) == 0 {
			c, err = tool.Catalog(ctx, name)
		}
		if len(c.Backups) > 0 || len(c.Segments) > 0 {
			return errhint.With(
				fmt.Errorf("the repository already has backups or WAL of cluster %s, so no empty database is created",
					s.Scope),
				"restore them as /usr/share/doc/pgha/docs/how-to/disaster-recovery.md describes (in the chart, set dataSource); "+
					"for a new database, choose another location in pgha.backup")
		}
		if err != nil {
			return errhint.With(fmt.Errorf("could not check that the backup repository is unused: %w", err),
				"check the location in pgha.backup and this member's credentials, or start without pgha.backup")
		}
	}
	return nil
}

// NewCluster returns a function that restores bootstrap.data_source, recovers it to its target and leaves a cleanly
// stopped primary in the data directory. It returns an error, without changing the data, if that cannot succeed.
func (s *Source) NewCluster(ctx context.Context, report postgres.Report) (postgres.Fill, error) {
	o, tool, err := s.plan(ctx)
	if err != nil {
		return nil, fmt.Errorf("bootstrap.data_source: %w", err)
	}
	return func(ctx context.Context) error {
		defer func() { _ = os.RemoveAll(o.RunDir) }() // it holds only a few small files
		o.Runner.Log.Info("restoring a new cluster from the repository", zap.String("backup", o.Selection.Backup.Name),
			zap.Uint32("timeline", uint32(o.Selection.Timeline)), zap.Stringer("end_of_archive", o.Selection.EndLSN))
		for _, warning := range o.Selection.Warnings() {
			o.Runner.Log.Warn("the repository of the restore has a problem", zap.String("problem", warning))
		}
		for files := (repo.RestoreOptions{Backup: o.Selection.Backup, Dir: o.DataDir}); ; files.Delta = true {
			if err := restore(ctx, tool, files, report); err != nil {
				return err
			}
			earlier, err := recoverCluster(ctx, o, report)
			if err != nil {
				return err
			}
			if earlier == 0 {
				return moveUp(o.DataDir)
			}
			o.Runner.Log.Info("replaying again to stop before the uncommitted changes of a later transaction",
				zap.Stringer("lsn", earlier))
			o.Target = repo.Target{LSN: earlier}
		}
	}, nil
}

func (s *Source) plan(ctx context.Context) (replay.Options, repo.Tool, error) {
	from := s.DataSource()
	o := replay.Options{Host: s.Host(), DataDir: s.Data.Path(stagingName), RunDir: s.Data.StatePath("restore")}
	if from == nil {
		return o, nil, errors.New("the section is missing")
	}
	settings, scope := from.Repository, cmp.Or(from.Cluster, s.Scope)
	if !settings.Archives() {
		settings = s.Settings()
	}
	tool := repo.New(settings, repo.Local{
		Scope: scope, Dir: s.Data.StatePath("data_source"), DataDir: s.Data.Path(), Runner: o.Runner,
	})
	if tool == nil {
		return o, nil, errors.New("no repository is configured: set backup in this section, or pgha.backup")
	}
	o.RestoreCommand = tool.RestoreCommand(o.DataDir)
	o.Target = repo.TargetOf(from.Target())
	var err error
	o.Catalog, o.Selection, err = s.choose(ctx, tool, o.Target, 0)
	if errors.Is(err, repo.ErrNoBackup) {
		return o, nil, fmt.Errorf("%w of cluster %q: check cluster and the location", err, scope)
	} else if _, ok := errors.AsType[*repo.ForkError](err); ok {
		return o, nil, errhint.With(err, "set timeline in bootstrap.data_source")
	} else if err != nil {
		return o, nil, err
	}
	if end := o.Catalog.LastSegment(); from.TakeOverAt != "" && from.TakeOverAt != end {
		return o, nil, errhint.With(
			fmt.Errorf("take_over_at is %s, but the archive ends at %s: the cluster has been restored before, or is "+
				"still running", from.TakeOverAt, end),
			"make sure that no member of it runs, and repeat the restore with empty data directories")
	}
	return o, tool, s.checkSpace(ctx, o.Selection.Backup)
}

// checkSpace returns an error if the backup, including its tablespaces, does not fit on the data directory's volume.
func (s *Source) checkSpace(ctx context.Context, b backupapi.Backup) error {
	volumes, err := s.Data.Volumes(ctx, datadir.Demand{Sizes: map[string]int64{"": b.Size}})
	if err != nil {
		return err
	}
	if v := volumes[0]; v.Free+v.Current < v.Need {
		return fmt.Errorf("backup %s needs %s, but %s has %s free: enlarge the volume", b.Name,
			conf.FormatBytes(v.Need),
			v.Path, conf.FormatBytes(v.Free))
	}
	return nil
}

// recoverCluster replays the WAL and promotes the result. It waits out errors of the repository. If it has replayed
// too much for a target time, it returns the position at which another attempt must stop, and does not promote.
func recoverCluster(ctx context.Context, o replay.Options, report postgres.Report) (earlier pgstate.LSN, err error) {
	var failingSince time.Time
	var replayed int64
	o.Progress = func(done, total int64) {
		if done != replayed {
			replayed, failingSince = done, time.Time{}
			report("replaying WAL", done, total)
		}
	}
	o.FetchFailed = func(err error) error {
		if failingSince.IsZero() {
			failingSince = time.Now()
			o.Runner.Log.Warn("could not fetch archived WAL; recovery waits for the repository", zap.Error(err))
			report("waiting for the repository: "+err.Error(), replayed, o.Selection.WALBytes)
		}
		if time.Since(failingSince) > fetchTimeout {
			return err
		}
		return nil
	}
	server, err := replay.Recover(ctx, o)
	if err != nil {
		return 0, err
	}
	defer server.Close()
	if !o.Target.Time.IsZero() {
		if over, err := server.Overshoot(ctx); err != nil || over.Permanent {
			return over.Previous, err
		}
	}
	report("ending recovery", o.Selection.WALBytes, o.Selection.WALBytes)
	return 0, server.Promote(ctx)
}

// moveUp moves the content of dir into its parent. pg_control comes last, so that an interrupted move is not a cluster.
func moveUp(dir string) error {
	const last = "global"
	entries, err := os.ReadDir(dir)
	move := func(name string) error {
		return os.Rename(filepath.Join(dir, name), filepath.Join(filepath.Dir(dir), name))
	}
	for _, e := range entries {
		if err == nil && e.Name() != last {
			err = move(e.Name())
		}
	}
	if err != nil {
		return err
	}
	return fsutil.Sequence(
		func() error { return fsutil.Sync(filepath.Dir(dir)) },
		func() error { return move(last) },
		func() error { return os.Remove(dir) },
	)
}
