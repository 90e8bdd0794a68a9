package notify

import (
	"context"
	"encoding/json"
	"net/http"
	"path/filepath"
	"slices"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/doctor"
	"github.com/pgha/pgha/internal/restapi"
)

// Register adds the sending of messages to the targets in pgha.notify, and the routes.
func Register(host *feature.Host, client *admin.Client) {
	c := host.Settings().Config
	n := New(Options{
		Scope: c.Scope, Member: c.Name, Codes: host.Codes,
		Settings: func() config.Notify { return host.Settings().Config.Pgha.Notify },
		Local:    func() Local { return localState(host, c.PostgreSQL.DataDir) },
		Diagnose: func(ctx context.Context) *cluster.View {
			state := cluster.Decode(host.Snapshot(), c.Scope)
			state.Stale = localState(host, c.PostgreSQL.DataDir).Store == nil
			return client.Inspect(ctx, state)
		},
		Get: func(ctx context.Context, apiURL, path string) ([]byte, error) {
			return feature.Call[json.RawMessage](ctx, host.Agents, http.MethodGet, apiURL, path, nil)
		},
	})
	for _, service := range n.Services() {
		host.AddService(service)
	}
	feature.Get(ReportPath, restapi.Member, func(context.Context) report { return n.report() }).Mount(host)
	n.testRoute().Mount(host)
}

func localState(host *feature.Host, dataDir string) Local {
	s := host.Status()
	local := Local{Problems: slices.DeleteFunc(slices.Clone(s.Loop.Problems), func(p problem.Problem) bool {
		return p.Code != problem.PostgresRestarted
	})}
	unreachable := slices.ContainsFunc(s.Loop.Problems, func(p problem.Problem) bool {
		return p.Code == problem.EtcdUnreachable
	})
	if !unreachable && s.ViewUntil > host.Now() {
		local.Store = new(host.Snapshot())
	}
	if usage := host.REST.Usage(); usage != nil {
		for _, v := range usage.Volumes {
			volume := doctor.Volume{Path: dataDir, SizeBytes: v.SizeBytes, FreeBytes: v.FreeBytes}
			if v.Name == "wal" {
				volume.Path = filepath.Join(dataDir, "pg_wal") + "/"
			}
			if filling, found := volume.Problem(); found {
				local.Problems = append(local.Problems, filling)
			}
		}
	}
	return local
}
