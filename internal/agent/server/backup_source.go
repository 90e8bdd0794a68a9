package server

import (
	"context"
	"errors"
	"fmt"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres"
)

// BackupSource implements config.RepositoryMethod. Its methods only read the repository. They return a function that
// fills the empty data directory, or an error if no backup is suitable.
type BackupSource interface {
	// Replica selects a backup for a standby of upstream, which is zero if there is no server to clone.
	Replica(ctx context.Context, upstream postgres.SourceInfo, report postgres.Report) (postgres.Fill, error)
	// NewCluster selects a backup for bootstrap.data_source.
	NewCluster(ctx context.Context, report postgres.Report) (postgres.Fill, error)
	// CheckUnused returns an error unless the cluster's repository, if it has one, is known to be empty.
	CheckUnused(ctx context.Context) error
}

// SetBackupSource must be called before the member runs.
func (s *Server) SetBackupSource(b BackupSource) { s.backups = b }

var (
	errNoBackupSource = errors.New("this agent cannot restore backups")
	// errBackupSkipped means that the repository method was not tried, which is normal for a new or busy cluster.
	errBackupSkipped = errors.New("no suitable backup")
)

// ReportProgress describes the current step of the running job. done and total are in bytes.
func (s *serverData) ReportProgress(step string, done, total int64) {
	s.doing(step)
	s.progress.set(done, total)
}

// replicaFromBackup returns the method that restores a backup for a standby of src.
func (s *serverData) replicaFromBackup(ctx context.Context, src postgres.Source) (postgres.Fill, error) {
	if s.backups == nil {
		return nil, errNoBackupSource
	}
	var upstream postgres.SourceInfo
	if src.Host != "" {
		if _, spaces := s.pg.Data.Layout(); len(spaces) > 0 {
			return nil, fmt.Errorf("%w: only pg_basebackup keeps this member's locations of tablespaces", errBackupSkipped)
		}
		var err error
		if upstream, err = s.against.IdentifySource(ctx, src); err != nil {
			return nil, err
		}
	}
	fill, err := s.backups.Replica(ctx, upstream, s.ReportProgress)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errBackupSkipped, err)
	}
	return fill, nil
}

// canInitDB checks that initdb can run, and that the empty database would not take the place of a lost cluster.
func (s *serverData) canInitDB(ctx context.Context, cfg *config.Config) error {
	checkCtx, cancel := context.WithTimeout(ctx, initCheck)
	defer cancel()
	err := s.pg.Bootstrap.CheckInit(checkCtx, cfg.Bootstrap.InitDB, firstDynamic(cfg, nil).PostgresVersion)
	if err != nil || s.backups == nil {
		return err
	}
	return s.backups.CheckUnused(ctx)
}

// canRestore checks that bootstrap.data_source has a suitable backup. A listing that outlasts the check is no obstacle:
// the bootstrap job repeats it with more time, before it writes any data.
func (s *serverData) canRestore(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, initCheck)
	defer cancel()
	if _, err := s.dataSourceMethod(ctx); ctx.Err() == nil {
		return err
	}
	return nil
}

// dataSourceMethod returns the method that restores bootstrap.data_source.
func (s *serverData) dataSourceMethod(ctx context.Context) (postgres.Method, error) {
	if s.backups == nil {
		return postgres.Method{}, errNoBackupSource
	}
	fill, err := s.backups.NewCluster(ctx, s.ReportProgress)
	return postgres.Method{Name: config.RepositoryMethod, Builtin: true, Fill: fill}, err
}
