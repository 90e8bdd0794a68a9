package agentcmd

import (
	"context"
	"time"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/versions"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/majorupgrade"
	"github.com/pgha/pgha/internal/feature/pooler"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/restapi"
)

// upgradePauseLimit is how long the poolers hold their clients during an upgrade. The upgrade itself has no limit.
const upgradePauseLimit = 10 * time.Minute

// addMajorUpgrades registers pghactl upgrade and pgha.postgres_version.
func (p *parts) addMajorUpgrades(host *feature.Host, backups *backup.Manager) {
	p.upgrader.Progress = p.agent.ReportProgress
	u := &majorupgrade.Upgrader{
		Local: p.upgrader, Store: p.store, Agents: p.peers, Member: memberView{p.agent}, Snapshot: p.agent.StoreSnapshot,
		Backups: backups, Pause: p.pauseForUpgrade,
		CheckBackupTool: func(ctx context.Context, to int) []problem.Problem {
			return versions.Check(backupToolVersion(ctx, new(proc.VersionCache), p.agent.Settings().Effective, to))
		},
		Settings: func() majorupgrade.Settings {
			settings := p.agent.Settings()
			d, restore := settings.Dynamic, settings.Effective.RecoveryConf["restore_command"]
			return majorupgrade.Settings{
				Declared: d.PostgresVersion, Archives: d.Backup.Archives(), StandbyCluster: d.StandbyCluster != nil,
				StrictSync: d.SynchronousModeStrict && d.SynchronousMode != config.SyncOff, RestoreCommand: restore,
			}
		},
	}
	u.Register(host)
	p.rest.Mount(restapi.Route{Path: majorupgrade.CheckPath, Change: restapi.Admin, Handler: u})
}

func (p *parts) pauseForUpgrade(ctx context.Context) (resume func(context.Context) error, err error) {
	pause, err := p.poolers.Pause(ctx, pooler.PauseOptions{Limit: upgradePauseLimit})
	if err != nil {
		return nil, err
	}
	return pause.Resume, nil
}
