package agentcmd

import (
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/restore"
	"github.com/pgha/pgha/internal/restapi"
)

// addRestores connects point-in-time recovery to the backup tool, the REST API and pgha.restore.
func (p *parts) addRestores(host *feature.Host, backups *backup.Manager) {
	p.restorer.Tool, p.restorer.Progress = backups.Tool, p.agent.ReportProgress
	planner := restore.Planner{
		Tool: backups.Tool, Member: memberView{p.agent}, Snapshot: p.agent.StoreSnapshot, Major: p.pg.Data.MajorVersion,
	}
	p.rest.Mount(restapi.Route{Path: restore.PlanPath, Change: restapi.Admin, Handler: planner})
	declared := &restore.Declared{
		Planner: planner, Store: p.store, State: p.pg.Data,
		Settings: func() config.Restore { return p.agent.Settings().Dynamic.Restore },
	}
	p.agent.AddTask(host.Isolate(declared.Task()))
}
