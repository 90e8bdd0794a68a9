package ui

import (
	"context"
	"time"

	"github.com/pgha/pgha/internal/base/buildinfo"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/restapi"
)

// Register serves the web UI, unless pgha.ui is off. store is nil if the consensus store is not etcd.
func Register(host *feature.Host, store *etcd.Store) {
	c := host.Settings().Config
	if c.Pgha.UI == config.UIOff {
		return
	}
	handler := New(Options{
		Name: c.Name, Scope: c.Scope, Namespace: c.Namespace, Version: buildinfo.Version(), Codes: host.Codes,
		ReadOnly: c.Pgha.UI != config.UIFull, TLS: c.Pgha.TLS.Enabled(),
		Access: host.REST, Store: host.Store, Agents: host.Agents, Log: host.Log.Named("ui"),
		Config: func() *config.Config { return host.Settings().Config },
		PostgresMajor: func() int {
			major, _ := host.Postgres.Data.MajorVersion() // zero without data
			return major
		},
		Snapshot: func() (dcs.Snapshot, time.Time) { return host.Snapshot(), host.Status().DCSLastSeen },
		Clusters: func(ctx context.Context) (map[string]dcs.Snapshot, error) {
			if store == nil { // the other stores keep each cluster in an object of its own
				return map[string]dcs.Snapshot{c.Scope: host.Snapshot()}, nil
			}
			return store.Admin().Clusters(ctx, c.Namespace)
		},
	})
	host.AddService(feature.Service{Name: "web UI", Run: handler.Run})
	host.REST.Mount(restapi.Route{Path: Path, Get: restapi.Open, Change: restapi.Session, Handler: handler})
	host.REST.RedirectBrowsers(Path + "/")
}
