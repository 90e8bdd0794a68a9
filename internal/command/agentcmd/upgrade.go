package agentcmd

import (
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/minorupgrade"
	"github.com/pgha/pgha/internal/restapi"
)

func (p *parts) addUpgradeWatcher(host *feature.Host) {
	watcher := &minorupgrade.Watcher{Binary: func() string { return p.pg.Program("postgres") }, Running: func() int {
		if server := p.agent.State().Server; server.Responding {
			return server.Version
		}
		return 0
	}}
	host.AddService(feature.Service{Name: "installed PostgreSQL version", Run: watcher.Run})
	p.rest.Mount(restapi.Route{Path: minorupgrade.InstalledPath, Get: restapi.Public, Handler: watcher})
}
