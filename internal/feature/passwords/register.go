package passwords

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/semaphore"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres"
)

// Register adds the exchange of passwords between the members, and their rotation. reload rereads the configuration.
// changed is called after the password of a role was set in PostgreSQL. kubernetes is nil outside a pod.
func Register(
	host *feature.Host, v *Vault, kubernetes SecretAPI, reload func() error,
	changed func(ctx context.Context, role, password string),
) *Rotator {
	v.opts = Options{
		Config:  func() *config.Config { return host.Settings().Config },
		Dynamic: func() config.Dynamic { return host.Settings().Dynamic },
		Reload:  reload, Store: host.Store, Snapshot: host.Snapshot, WriteFile: host.Postgres.Data.WriteIfChanged,
		Request: func(ctx context.Context, method string, to client.Target, path string, body any) ([]byte, error) {
			return feature.Call[json.RawMessage](ctx, host.Agents, method, to, path, body)
		},
	}
	secrets := &Secrets{
		Settings: func() config.Delivery { return host.Settings().Config.Pgha.Credentials },
		API:      kubernetes,
		Endpoint: func() Endpoint { return endpointOf(v.opts.Config(), v.opts.Dynamic()) },
	}
	r := &Rotator{
		Vault: v, Secrets: secrets, Member: host.Member, Log: host.Log.Named("passwords"), Changed: changed,
		Connect: withRetry(host.Postgres.Connect), Busy: semaphore.NewWeighted(1),
		HasSecondSite: func() bool {
			s := host.Settings()
			return s.Dynamic.HasSiteSlot(s.Config.Scope)
		},
	}
	host.AddService(v.Service())
	host.AddService(r.Service())
	host.REST.Mount(api.Route{Path: SharePath, Get: api.Member, Change: api.Member, Handler: v})
	r.route().Mount(host)
	feature.Route[RotateRequest, feature.NoBody]{
		Method: http.MethodPost, Path: endSessionsPath, Access: api.Member, Serve: r.serveEndSessions,
	}.Mount(host)
	return r
}

type connectFunc = func(ctx context.Context, database string) (*pgx.Conn, error)

// withRetry repeats a connection attempt, whose timeout is too short for a busy primary.
func withRetry(connect connectFunc) connectFunc {
	const attempts = 5
	return func(ctx context.Context, database string) (conn *pgx.Conn, err error) {
		for range attempts {
			conn, err = connect(ctx, database)
			if !errors.Is(err, postgres.ErrNotRunning) || ctx.Err() != nil {
				break
			}
		}
		return conn, err
	}
}

// PasswordNotApplied is the code of the problem that only this package reports.
const PasswordNotApplied problem.Code = "password_not_applied"

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: PasswordNotApplied, Severity: problem.Warning, Title: "could not save or use a password",
		Explanation: "The agent could not write the credential files or the Kubernetes Secret, or could not reload its " +
			"configuration with a rotated password. It retries.",
		Action: "Fix the cause that the problem names, such as a full disk or an invalid configuration file.",
	}}
}
