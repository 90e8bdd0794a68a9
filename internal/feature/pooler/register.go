package pooler

import (
	"context"
	"net/url"
	"time"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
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
		Indispensable: func() bool {
			d, cluster := host.Settings().Dynamic, dcs.Decode(host.Snapshot())
			return cluster.TooFewToCommit(d.SynchronousMode != config.SyncOff && d.SynchronousModeStrict, c.Name)
		},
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
	feature.Get(StatusPath, api.Admin, m.Status).For(account.Viewer).Mount(host)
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

// Codes of the problems that this package reports.
const (
	PoolerStalled     problem.Code = "pooler_stalled"
	PoolerSlowRetry   problem.Code = "pooler_slow_retry"
	PoolerSetupFailed problem.Code = "pooler_setup_failed"
)

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: PoolerStalled, Severity: problem.Critical, Title: "pooled clients cannot reach the primary",
		Explanation: "Clients of a pool have been waiting for 5 s, and the pool has no server connection. PgBouncer logs " +
			"in with the keys of the last client login, so this follows a change of the role's password. The leader " +
			"repairs that for passwords that pgha manages. Other causes are `pg_hba`, connection limits and the route.",
		Action: "After a change of the password, log in with the new one through each pooler. Otherwise read PgBouncer's log.",
	}, {
		Code: PoolerSlowRetry, Severity: problem.Warning, Title: "a connection pooler prolongs outages",
		Explanation: "After a failed login to the server, PgBouncer rejects the clients of that pool for " +
			"`server_login_retry`, which is 15 s by default. A failover causes such a login.",
		Action: "Set `server_login_retry = 0.1` in `pgbouncer.ini`, and reload PgBouncer.",
	}, {
		Code: PoolerSetupFailed, Severity: problem.Warning, Title: "the setup of a connection pooler is incomplete",
		Explanation: "The leader could not create the poolers' role, or the function that looks up passwords. " +
			"Clients cannot log in through a pooler. Or a pooler's address, route or list of databases " +
			"prevents a pause, so that switchovers need `--without-poolers`. The leader retries every 5 s.",
		Action: "Fix the cause in the message. If the poolers have their own list of users, set `pgha.poolers.auth_query: false`.",
	}}
}
