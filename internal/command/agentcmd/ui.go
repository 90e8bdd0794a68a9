package agentcmd

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/buildinfo"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/ui"
	"github.com/pgha/pgha/internal/restapi"
)

// addUI serves the web UI, unless pgha.ui is off.
func (p *parts) addUI(host *feature.Host, c *config.Config, log *zap.Logger) {
	if c.Pgha.UI == config.UIOff {
		return
	}
	handler := ui.New(ui.Options{
		Name: p.started.Name, Scope: c.Scope, Namespace: c.Namespace, Version: buildinfo.Version(),
		ReadOnly: c.Pgha.UI != config.UIFull, TLS: c.Pgha.TLS.Enabled(),
		Gate: p.rest, Store: p.store, Agents: p.peers, Log: log.Named("ui"),
		Config: func() *config.Config { return p.agent.Settings().Config },
		PostgresMajor: func() int {
			major, _ := p.pg.Data.MajorVersion() // zero without data
			return major
		},
		Snapshot: func() (dcs.Snapshot, time.Time) { return p.agent.StoreSnapshot(), p.agent.State().DCSLastSeen },
		Clusters: func(ctx context.Context) (map[string]dcs.Snapshot, error) {
			if p.etcd == nil { // the other stores keep each cluster in an object of its own
				return map[string]dcs.Snapshot{c.Scope: p.agent.StoreSnapshot()}, nil
			}
			return p.etcd.Admin().Clusters(ctx, c.Namespace)
		},
	})
	host.AddService(feature.Service{Name: "web UI", Run: func(ctx context.Context, _ feature.Env) error {
		return handler.Run(ctx)
	}})
	p.rest.Mount(restapi.Route{Path: ui.Path, Get: restapi.Public, Change: restapi.Session, Handler: handler})
	p.rest.RedirectBrowsers(ui.Path + "/")
}
