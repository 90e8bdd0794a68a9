package pooler

import (
	"context"
	"net/url"
	"time"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/restapi"
)

// Register adds the pause of the poolers in pgha.poolers, the leader's service and the route StatusPath. discover is
// for Options.Discover.
func Register(host *feature.Host, discover func(context.Context) ([]string, error)) *Manager {
	c := host.Settings().Config
	m := NewManager(Options{
		Settings: func() config.Poolers { return host.Settings().Config.Pgha.Poolers },
		Connect:  host.Connect, Log: host.Log, Discover: discover, MemberCAFile: host.Postgres.Options().MemberCAFile,
		MemberHosts: func() map[string]string { return memberHosts(host.Snapshot()) },
		KnownHosts:  c.KnownEtcdMembers,
		RoleChange: func() (epoch uint64, planned bool) {
			const recent = 30 * time.Second
			records := history.Decode(host.Snapshot()).RoleChanges
			if n := len(records) - 1; n >= 0 && records[n].To == c.Name && time.Since(records[n].Time) < recent {
				return records[n].Epoch, records[n].Cause.Planned()
			}
			return 0, false
		},
	})
	host.AddStopHook(m.StopHook())
	host.AddService(m.Service())
	feature.Get(StatusPath, restapi.Admin, m.Status).For(account.Viewer).Mount(host)
	return m
}

func memberHosts(s dcs.Snapshot) map[string]string {
	hosts := map[string]string{}
	for _, m := range dcs.Decode(s).Members {
		if u, err := url.Parse(m.ConnURL); err == nil && u.Hostname() != "" {
			hosts[u.Hostname()] = m.Name
		}
	}
	return hosts
}
