package backup

import (
	"context"
	"slices"

	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup/replay"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/restapi"
)

// Register adds scheduled backups, their metrics and their routes. config.Effective derives the archive settings of
// PostgreSQL. identity may be nil.
func Register(host *feature.Host, identity *pki.Identity) *Manager {
	c, pg := host.Settings().Config, host.Postgres
	local := repo.Local{
		Scope: c.Scope, Dir: config.BackupDir(c.Pgha.StateDir), DataDir: c.PostgreSQL.DataDir, TLSDir: c.Pgha.TLS.Dir,
		Runner:    proc.Runner{Log: host.Log.Named("backup"), Worker: c.Pgha.BackupWorker},
		ClientEnv: pg.ClientEnv, ReadControl: pg.Data.ReadControl,
	}
	m := New(host, Options{
		Server:  func() Server { return localServer(host.Env) },
		NewTool: func(b config.Backup) repo.Tool { return repo.New(b, local) },
		History: pg.WAL.TimelineHistory, QueueHistory: pg.Archive.QueueHistory, Identity: identity,
		Unarchived: postgres.Backlog{Server: pg}.Oldest,
	})
	pg.Archive.Generated = func() postgres.Archiver {
		b := m.Settings()
		return postgres.Archiver{Command: b.ArchiveCommand(local.Dir, local.Scope), PgBackRest: b.PgBackRest != nil}
	}
	m.Standbys.Mount()
	host.Metrics.MustRegister(m.Collector())
	listing := feature.Get(Path, restapi.Admin, m.sharedOverview) // not public, because it runs the backup tool
	listing.Timeout = ListTimeout
	listing.For(account.Viewer).Mount(host)
	feature.Get(ToolsPath, restapi.Public, installedTools).Mount(host)
	return m
}

func localServer(env feature.Env) Server {
	s := env.Status()
	_, pending := s.PendingRestartReason["archive_mode"]
	standby := env.Settings().Dynamic.StandbyCluster
	return Server{
		Timeline: s.Server.Timeline, RestartPending: pending,
		MayLead:        s.FailoverPriority > 0 || s.View.Leader == s.Name,
		StandbyCluster: standby != nil,
		ArchivingFails: slices.ContainsFunc(s.Loop.Problems,
			func(p problem.Problem) bool { return p.Code == problem.ArchivingFailed }),
		FedByRepository: standby != nil && standby.Host == "" && standby.RestoreCommand == config.RepositoryMethod,
	}
}

// ReplayHost describes the local installation, for a temporary server that replays a restored backup.
func (m *Manager) ReplayHost() replay.Host {
	pg := m.host.Postgres
	bin, _, _ := pg.Config.StartArgs()
	o := pg.Options()
	return replay.Host{
		Runner: proc.Runner{Log: m.host.Log.Named("backup")}, Postgres: bin, User: o.Superuser.Username,
		Database:    o.Database,
		Controldata: pg.Program("pg_controldata"), Parameters: m.host.Settings().Effective.Parameters,
	}
}

// FullRequester returns a function that calls RequestFull if a tool is configured.
func (m *Manager) FullRequester(reason string) func(context.Context) error {
	return func(ctx context.Context) error {
		if !m.hasTool() {
			return nil
		}
		return m.RequestFull(ctx, reason)
	}
}
