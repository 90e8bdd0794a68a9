package agentcmd

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/rolechange"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/drill"
	"github.com/pgha/pgha/internal/restapi"
)

// newFeatures registers all features (docs/development/features.md). It must be called before the agent runs and
// before the REST API is served.
func (p *parts) newFeatures(c *config.Config, path string, log *zap.Logger) *feature.Host {
	host := feature.NewHost(feature.Env{Member: memberView{p.agent}, Log: log, Problems: p.agent.Reporter()}, p.store)
	host.OnBusy = setMaxProcs
	host.Changed = p.agent.NextState
	p.stops = host.Stops()
	p.agent.SetStopHooks(stopHooks{p.stops})
	p.addPoolers(host, c, log) // first, because the poolers need their route until they are paused

	p.addUsage(host, c)
	p.addTLS(host, c)
	p.addExposure(host)
	p.addRouting(host)
	p.addUpgradeWatcher(host)
	p.addVersionCheck(host)
	p.addPrewarm(host)

	roleChanges := rolechange.NewRecorder(p.agent.RoleChanges(), p.agent, p.store)
	host.AddService(roleChanges.Service())
	p.registry.MustRegister(roleChanges.Collector())

	p.addKubernetes(host, c, path, p.addMaintenance(host, c), log)
	backups := p.addBackups(host, c, log)
	p.addRestores(host, backups)
	p.addMajorUpgrades(host, backups)
	p.addDoctor(backups, c)
	host.AddOperation(drill.CrashOperation(c.PostgreSQL.DataDir))
	p.addNotifications(host, c)
	p.addDumps(host, backups, c, log)
	p.addRepository(host, backups, c, log)
	p.addDeclaration(host, log)
	p.addUI(host, c, log)

	p.rest.MountParameterCheck(p.pg.CheckParameters)
	p.rest.Mount(restapi.Route{
		Path: feature.OperationsPath, Get: restapi.Public, Change: restapi.Admin, Handler: host.Handler(),
	})
	return host
}

// runFeatures starts host and returns a function that stops it.
func runFeatures(ctx context.Context, host *feature.Host) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		host.Run(ctx)
	}()
	return func() {
		cancel()
		<-done
	}
}

// memberView gives features the same view of the member as the health checks have.
type memberView struct{ agent restapi.Observer }

func (m memberView) LeaderFor() time.Duration { return m.agent.LeaderUntil() - m.agent.Now() }

func (m memberView) State() feature.State {
	s := m.agent.State()
	return feature.State{
		Name: s.Name, Scope: s.Scope, Joined: s.ViewUntil != 0, Leader: s.View.Leader, Paused: s.Pause,
		Running: s.Server.Responding, Writable: s.Server.Writable == election.Yes,
	}
}
