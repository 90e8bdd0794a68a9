package agentcmd

import (
	"context"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/dump"
	"github.com/pgha/pgha/internal/feature/backup/dump/job"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// addDumps registers logical dumps.
func (p *parts) addDumps(host *feature.Host, backups *backup.Manager, c *config.Config, log *zap.Logger) {
	job.Register(host, backups, job.Options{
		Client: dump.Client{Runner: proc.Runner{Log: log.Named("dump")}},
		Server: p.backupServer,
		Source: func(ctx context.Context) (dump.Source, error) {
			env, err := p.pg.ClientEnv(ctx)
			o := p.pg.Options()
			return dump.Source{
				Scope: c.Scope, Env: env, BinDir: o.BinDir,
				AgentRoles: []string{o.Superuser.Username, o.Replication.Username, o.Rewind.Username},
			}, err
		},
	})
}
