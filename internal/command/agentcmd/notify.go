package agentcmd

import (
	"context"
	"net/http"
	"path/filepath"
	"slices"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/doctor"
	notifier "github.com/pgha/pgha/internal/feature/notify"
	"github.com/pgha/pgha/internal/restapi"
)

// addNotifications registers the sending of messages to the targets in pgha.notify.
func (p *parts) addNotifications(host *feature.Host, c *config.Config) {
	n := notifier.New(notifier.Options{
		Scope: c.Scope, Member: c.Name,
		Settings: func() config.Notify { return p.agent.Settings().Config.Pgha.Notify },
		Local:    func() notifier.Local { return p.notifyState(c.PostgreSQL.DataDir) },
		Get: func(ctx context.Context, apiURL, path string) ([]byte, error) {
			resp, err := p.peers.DoAuthorized(ctx, http.MethodGet, apiURL, path, nil)
			if err != nil {
				return nil, err
			}
			return resp.Body, resp.Err()
		},
	})
	for _, service := range n.Services() {
		host.AddService(service)
	}
	p.rest.Mount(restapi.Route{Path: notifier.ReportPath, Get: restapi.Member, Handler: http.HandlerFunc(n.ServeReport)})
	p.rest.Mount(restapi.Route{Path: notifier.TestPath, Change: restapi.Admin, Handler: http.HandlerFunc(n.ServeTest)})
}

func (p *parts) notifyState(dataDir string) notifier.Local {
	s := p.agent.State()
	local := notifier.Local{
		Leading: p.agent.LeaderUntil() > p.agent.Now(), Decision: s.Loop.Reason, Problems: slices.Clone(s.Loop.Problems),
	}
	unreachable := slices.ContainsFunc(s.Loop.Problems, func(p problem.Problem) bool { return p.Code == problem.EtcdUnreachable })
	if !unreachable && s.ViewUntil > p.agent.Now() {
		local.Store = new(p.agent.StoreSnapshot())
	}
	if usage := p.rest.Usage(); usage != nil {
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
