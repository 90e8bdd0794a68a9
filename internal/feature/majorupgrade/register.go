package majorupgrade

import (
	"context"
	"time"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/versions"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/pooler"
	"github.com/pgha/pgha/internal/feature/versioncheck"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// pauseLimit is how long the poolers hold their clients during an upgrade. The upgrade itself has no limit.
const pauseLimit = 10 * time.Minute

// Register adds the operation, the route CheckPath and the service for pgha.postgres_version. progress receives the
// current step of local.
func Register(
	host *feature.Host, backups Backups, poolers *pooler.Manager, local *Local, progress func(step string, done, total int64),
) {
	local.Progress = progress
	u := &Upgrader{
		Local: local, Store: host.Store, Agents: host.Agents, Member: host.Member, Snapshot: host.Snapshot, Backups: backups,
		Settings: func() Settings { return settingsOf(host.Settings()) },
		CheckBackupTool: func(ctx context.Context, to int) []problem.Problem {
			return versions.Check(versioncheck.BackupTool(ctx, new(proc.VersionCache), host.Settings().Effective, to))
		},
		Pause: func(ctx context.Context) (resume func(context.Context) error, err error) {
			pause, err := poolers.Pause(ctx, pooler.PauseOptions{Limit: pauseLimit})
			if err != nil {
				return nil, err
			}
			return pause.Resume, nil
		},
		checking: make(chan struct{}, 1),
	}
	// The operation is not LeaderOnly, because it outlasts the shutdown and the release of the leader key.
	host.AddOperation(feature.Operation{Kind: Kind, Resumable: true, Validate: u.validate, Run: u.run})
	host.AddService(feature.Service{Name: "declared major version", LeaderOnly: true, Run: declared{u, host}.run})
	u.route().Mount(host)
}

func settingsOf(s *feature.Settings) Settings {
	d := s.Dynamic
	return Settings{
		Declared: d.PostgresVersion, Archives: d.Backup.Archives(), StandbyCluster: d.StandbyCluster != nil,
		StrictSync:     d.SynchronousModeStrict && d.SynchronousMode != config.SyncOff,
		RestoreCommand: s.Effective.RecoveryConf["restore_command"],
	}
}
