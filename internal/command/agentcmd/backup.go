package agentcmd

import (
	"fmt"
	"os"
	"strings"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/restapi"
)

// addBackups registers scheduled backups. config.Effective derives the archive settings of PostgreSQL.
func (p *parts) addBackups(host *feature.Host, c *config.Config, log *zap.Logger) *backup.Manager {
	local := p.backupLocal(c, log)
	backups := backup.New(host, backup.Options{
		Store:    p.store,
		Settings: func() config.Backup { return p.agent.Settings().Dynamic.Backup },
		Server:   p.backupServer,
		Snapshot: p.agent.StoreSnapshot,
		NewTool:  func(b config.Backup) repo.Tool { return repo.New(b, local) },
		History:  p.pg.TimelineHistory,
	})
	p.registry.MustRegister(backups.Collector())
	// A listing runs the backup tool.
	p.rest.Mount(restapi.Route{Path: backup.Path, Get: restapi.Admin, Handler: backups.Handler()})
	p.rest.Mount(restapi.Route{Path: backup.ToolsPath, Get: restapi.Public, Handler: backups.Handler()})
	return backups
}

// backupLocal describes this member to a backup tool.
func (p *parts) backupLocal(c *config.Config, log *zap.Logger) repo.Local {
	return repo.Local{
		Scope: c.Scope, Dir: config.BackupDir(c.Pgha.StateDir), DataDir: c.PostgreSQL.DataDir,
		Runner: proc.Runner{Log: log.Named("backup")}, ClientEnv: p.pg.ClientEnv, ReadControl: p.pg.Data.ReadControl,
	}
}

func (p *parts) backupServer() backup.Server {
	s := p.agent.State()
	_, pending := s.PendingRestartReason["archive_mode"]
	standby := p.agent.Settings().Dynamic.StandbyCluster
	return backup.Server{
		Timeline: s.Server.Timeline, RestartPending: pending,
		MayLead:         s.FailoverPriority > 0 || s.View.Leader == s.Name,
		StandbyCluster:  standby != nil,
		FedByRepository: standby != nil && standby.Host == "" && standby.RestoreCommand == config.RepositoryMethod,
	}
}

// waitingWAL returns the size in bytes of the segments that are ready to be archived.
func (p *parts) waitingWAL() (int64, error) {
	files, err := os.ReadDir(p.pg.Data.Path("pg_wal/archive_status"))
	if err != nil {
		return 0, err
	}
	control, err := p.pg.Data.Control()
	var size int64
	for _, f := range files {
		if name, ready := strings.CutSuffix(f.Name(), ".ready"); ready && !strings.Contains(name, ".") {
			size += int64(control.WALSegmentSize)
		}
	}
	return size, err
}

// checkBackupTool returns an error if the file configures a backup tool that this member lacks, unless the member never
// becomes the leader.
func checkBackupTool(c *config.Config) error {
	raw, _ := c.InitialDynamic() // validated by Load
	d, _, _ := config.ParseDynamic(raw)
	program := d.Backup.Program()
	if program == "" || dcs.DecodeTags(c.Tags).NoFailover {
		return nil
	}
	if err := repo.CheckInstalled(program); err != nil {
		return fmt.Errorf("pgha.backup: %w: install it, because this member could not archive WAL as the leader", err)
	}
	return nil
}
