package agentcmd

import (
	"context"
	"errors"
	"io/fs"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/declaration"
	"github.com/pgha/pgha/internal/feature/kube"
	"github.com/pgha/pgha/internal/feature/passwords"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/restapi"
)

func (p *parts) currentConfig() *config.Config { return p.agent.Settings().Config }

// openVault reads the rotated passwords and applies them to c. The other parts need not exist yet.
func (p *parts) openVault(c *config.Config, log *zap.Logger) {
	var err error
	p.vault, err = passwords.Open(c, passwords.Options{
		Config: p.currentConfig, Store: p.store,
		Reload:   func() error { return p.agent.ReloadNow() },
		Snapshot: func() dcs.Snapshot { return p.agent.StoreSnapshot() },
		Request: func(ctx context.Context, method, apiURL, path string, body any) ([]byte, error) {
			resp, err := p.peers.DoAuthorized(ctx, method, apiURL, path, body)
			if err != nil {
				return nil, err
			}
			if message, _ := restapi.ParseFailure(resp.Body); !resp.OK() && message != "" {
				return nil, errors.New(message)
			}
			return resp.Body, resp.Err()
		},
		WriteFile: func(path string, content []byte, mode fs.FileMode) (bool, error) {
			return p.pg.Data.WriteIfChanged(path, content, mode)
		},
	})
	if err != nil {
		log.Warn("using the configured passwords until the rotated ones have been fetched", zap.Error(err))
	}
	p.vault.Override(c)
}

// connectWithRetry repeats a connection attempt, whose timeout is too short for a busy primary.
func (p *parts) connectWithRetry(ctx context.Context, database string) (conn *pgx.Conn, err error) {
	const attempts = 5
	for range attempts {
		if conn, err = p.pg.Connect(ctx, database); !errors.Is(err, postgres.ErrNotRunning) || ctx.Err() != nil {
			break
		}
	}
	return conn, err
}

// addDeclaration registers declared roles and databases, and the rotation of passwords.
func (p *parts) addDeclaration(host *feature.Host, log *zap.Logger) {
	secrets := &passwords.Secrets{Settings: func() config.Delivery { return p.currentConfig().Pgha.Credentials }}
	if api, err := kube.InCluster(); err == nil { // otherwise Secrets fails if it is used
		secrets.API = api
	}
	busy, member := semaphore.NewWeighted(1), memberView{p.agent}
	rotator := &passwords.Rotator{
		Vault: p.vault, Secrets: secrets, Member: member, Log: log.Named("passwords"), Connect: p.connectWithRetry, Busy: busy,
		Changed: p.poolers.RefreshLogin,
	}
	applier := &declaration.Applier{
		Member: member, Log: log.Named("declaration"), Config: p.currentConfig, Snapshot: p.agent.StoreSnapshot,
		Keeper: rotator.Keeper, Connect: p.connectWithRetry, Busy: busy, Changed: p.poolers.RefreshLogin,
	}
	host.AddService(p.vault.Service())
	host.AddService(applier.Service())
	p.agent.AddTask(host.Isolate(rotator.Task()))
	p.rest.Mount(restapi.Route{Path: passwords.SharePath, Get: restapi.Member, Change: restapi.Member, Handler: p.vault})
	p.rest.Mount(restapi.Route{Path: passwords.RotatePath, Change: restapi.Admin, Handler: rotator})
	p.rest.Mount(restapi.Route{Path: declaration.Path, Change: restapi.Admin, Handler: applier})
}
