package agentcmd

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/agent"
	"github.com/pgha/pgha/internal/api"
	apiaccount "github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/accounts"
	"github.com/pgha/pgha/internal/feature/autorestart"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/backlog"
	"github.com/pgha/pgha/internal/feature/backup/dump/job"
	"github.com/pgha/pgha/internal/feature/backup/ownership"
	"github.com/pgha/pgha/internal/feature/backup/restore"
	"github.com/pgha/pgha/internal/feature/backup/source"
	"github.com/pgha/pgha/internal/feature/backup/standby"
	"github.com/pgha/pgha/internal/feature/backup/verify"
	"github.com/pgha/pgha/internal/feature/damage"
	"github.com/pgha/pgha/internal/feature/declaration"
	"github.com/pgha/pgha/internal/feature/doctor"
	"github.com/pgha/pgha/internal/feature/drill"
	"github.com/pgha/pgha/internal/feature/formats"
	"github.com/pgha/pgha/internal/feature/generated"
	"github.com/pgha/pgha/internal/feature/kube"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
	"github.com/pgha/pgha/internal/feature/kube/managed"
	"github.com/pgha/pgha/internal/feature/majorupgrade"
	"github.com/pgha/pgha/internal/feature/monitor"
	notifier "github.com/pgha/pgha/internal/feature/notify"
	"github.com/pgha/pgha/internal/feature/passwords"
	"github.com/pgha/pgha/internal/feature/plannedstop"
	"github.com/pgha/pgha/internal/feature/pooler"
	bugreport "github.com/pgha/pgha/internal/feature/report"
	"github.com/pgha/pgha/internal/feature/security"
	"github.com/pgha/pgha/internal/feature/tokenrotation"
	"github.com/pgha/pgha/internal/feature/ui"
	"github.com/pgha/pgha/internal/feature/versioncheck"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/migrate"
)

// registerFeatures adds each feature, and passes it what it needs from the others (docs/development/features.md). path
// is the configuration file. Stop hooks hold their clients in this order.
func (p *parts) registerFeatures(host *feature.Host, path string) {
	client := p.adminClient(p.started)
	// before plannedstop: they need their route until they are paused
	poolers := pooler.Register(host, kube.DiscoverPoolers(host))
	plannedstop.Register(host)
	security.Register(host, p.identity)
	monitor.Register(host, p.etcdDiscovery())
	versioncheck.Register(host)
	generated.Register(host)
	migrate.Register(host)
	formats.Register(host)
	p.agent.OnSnapshot = history.Register(host, p.agent.RoleChanges(), p.agent)
	p.agent.SetDamageReporter(damage.Register(host, client))
	kube.Register(host, p.agent, path, autorestart.Register(host, client))
	p.leave = func(ctx context.Context) { kube.Leave(ctx, host.Env, client) }
	backups := backup.Register(host, p.identity)
	restore.Register(host, backups, p.restorer, p.agent.ReportProgress)
	forUpgrade := majorupgrade.Features{Backups: backups, Poolers: poolers, BackupTool: versioncheck.BackupTool}
	majorupgrade.Register(host, forUpgrade, p.upgrader, p.agent.ReportProgress)
	doctor.Register(host, backups, p.agent, p.etcd)
	drill.Register(host)
	notifier.Register(host, client, doctor.CheckVolume)
	job.Register(host, backups)
	ownership.Register(host, backups, p.agent)
	backlog.Register(host, backups)
	verify.Register(host, backups, client)
	p.agent.SetBackupSource(source.New(host, backups))
	rotator := passwords.Register(host, p.vault, secretAPI(), p.agent.ReloadNow, poolers.RefreshLogin)
	tokenrotation.Register(host, p.identity, p.forTokenRotation(host.Env, rotator, poolers), p.agent.ReloadNow)
	declared := declaration.Register(host, declaration.Rotator{
		Connect: rotator.Connect, LoginStore: rotator.LoginStore, Changed: rotator.Changed, Busy: rotator.Busy,
	}, poolers)
	restores := restore.Client{
		Admin: client, Store: host.Store, Agents: host.Agents, Progress: func(string, int64, int64) {},
	}
	forOperator := managed.Features{BackupJobs: backups.Jobs, Restores: restores, RolesPending: declared.Pending}
	managed.Register(host, client, forOperator, path)
	accounts.Register(host)
	bugreport.Register(host, path, func() string { return strings.Join(p.log.Recent(), "") })
	ui.Register(host, p.rest, featureChecks(), p.etcd)
}

// secretAPI returns the client for Kubernetes Secrets, or nil outside a pod.
func secretAPI() passwords.SecretAPI {
	client, err := kubeclient.InCluster()
	if err != nil {
		return nil // the delivery to a Secret then fails if it is configured
	}
	return client
}

func (p *parts) forTokenRotation(
	env feature.Env, rotator *passwords.Rotator, poolers *pooler.Manager,
) tokenrotation.Features {
	return tokenrotation.Features{
		Connect:       rotator.Connect,
		DeclaredRoles: rotator.Vault.DeclaredRoles,
		Rotate: func(ctx context.Context, name, password string) error {
			_, err := rotator.Rotate(ctx, passwords.RotateRequest{Name: name, Password: password})
			return err
		},
		EndRevokedSessions: func(ctx context.Context) error { return security.EndRevokedSessions(ctx, env, p.identity) },
		EndPoolerClients:   poolers.EndClients,
	}
}

// problemCodes describes all problems, for the log, the web UI, notifications and the reference page.
func problemCodes() problem.Catalog {
	return slices.Concat(
		problem.Builtin(),
		backup.Codes(), security.Codes(),
		doctor.Codes(), kube.Codes(), majorupgrade.Codes(),
		versioncheck.Codes(), notifier.Codes(), ownership.Codes(), passwords.Codes(), pooler.Codes(),
		autorestart.Codes(), standby.Codes(), damage.Codes(), monitor.Codes(),
		tokenrotation.Codes(), generated.Codes(),
	)
}

// newFeatures returns the host with all features. It must be called before the agent runs and before the REST API is
// served.
func (p *parts) newFeatures(path string, log *zap.Logger) *feature.Host {
	host := feature.NewHost(feature.Env{
		Member: memberView{p.agent}, Log: log, Problems: p.agent.Reporter(), Store: p.memberStore,
		Settings: func() *feature.Settings { return (*feature.Settings)(p.agent.Settings()) },
		Snapshot: p.agent.StoreSnapshot, Status: p.agent.State, Changed: p.agent.NextState, Now: p.agent.Now,
		Postgres: p.pg, Connect: p.connectExactly, Agents: p.peers, Postponed: p.agent.RoutineIn,
	})
	host.REST = p.rest
	p.rest.SetFeatureTasks(host.Tasks)
	host.Metrics = p.registry
	host.OnBusy = setMaxProcs
	host.Codes = problemCodes()
	p.agent.Codes, p.stops = host.Codes, host.Stops()
	p.agent.SetStopHooks(stopHooks{p.stops})
	p.registerFeatures(host, path)
	feature.Route[api.ParameterCheck, api.ParameterCheck]{
		Method: http.MethodPost, Path: api.CheckParametersPath, Access: api.Admin,
		Timeout: api.ParameterCheckTimeout, Serve: p.checkParameters,
	}.Mount(host)
	p.rest.Mount(api.Route{
		Path: feature.OperationsPath, Get: api.Public, Change: api.Admin, Handler: host.Handler(),
		Role:   apiaccount.Operator, // the handler checks the kind
		Action: "start or cancel an operation",
	})
	return host
}

// etcdDiscovery returns the function that lists the addresses of etcd's members, or nil for another consensus store.
func (p *parts) etcdDiscovery() func(context.Context) ([]string, error) {
	if p.etcd == nil {
		return nil
	}
	return p.etcd.DiscoverMembers
}

// checkParameters evaluates proposed parameters and a proposed dynamic configuration on this member.
func (p *parts) checkParameters(r *http.Request, req api.ParameterCheck) (api.ParameterCheck, error) {
	rejected, err := p.pg.Config.CheckParameters(r.Context(), req.Parameters)
	result := api.ParameterCheck{Rejected: rejected}
	if err == nil && len(req.Config) > 0 {
		result.Lockouts = p.agent.Lockouts(req.Config)
		result.Hidden = p.agent.Hidden(req.Config)
	}
	if err == nil && req.CheckRules {
		var unchecked error // another member may be able to check them
		result.RejectedRules, unchecked = p.agent.RejectedRules(r.Context(), req.Config)
		result.CheckRules = unchecked == nil
	}
	return result, err
}

// adminClient returns the client with which features administer this member's cluster.
func (p *parts) adminClient(c *config.Config) *admin.Client {
	return admin.New(admin.Options{
		Scope: c.Scope, Namespace: c.Namespace, Store: p.store, Agents: p.peers, Checks: featureChecks(),
	})
}

// featureChecks returns the checks that features add to switchovers and to changes of the settings.
func featureChecks() admin.Checks {
	return admin.Checks{Move: pooler.CheckMove, Config: backup.CheckTool, ConfigWarnings: backup.ExpiryWarnings}
}

// connectExactly opens a superuser session. It fails where Server.Connect would replace a named database with another.
func (p *parts) connectExactly(ctx context.Context, database string) (*pgx.Conn, error) {
	conn, err := p.pg.Connect(ctx, database)
	if err == nil && database != "" && conn.Config().Database != database {
		_ = conn.Close(ctx) // it was not used
		return nil, fmt.Errorf("database %q no longer accepts connections", database)
	}
	return conn, err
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

// memberView implements feature.Member.
type memberView struct{ agent *agent.Agent }

func (m memberView) LeaderFor() time.Duration { return m.agent.LeaseUntil() - m.agent.Now() }

func (m memberView) State() feature.State {
	s := m.agent.State()
	return feature.State{
		Name: s.Name, Scope: s.Scope, Joined: s.ViewUntil != 0, Leader: s.View.Leader, Paused: s.Pause,
		Running: s.Server.Responding, Writable: s.Server.Writable == pgstate.Yes,
		FailoversRepeated: slices.ContainsFunc(s.Loop.Problems, func(p problem.Problem) bool {
			return p.Code == problem.FailoversRepeated
		}),
	}
}

// stopHooks passes the member's planned stops to the features.
type stopHooks struct{ stops *feature.Stops }

func (h stopHooks) Prepare(ctx context.Context, stop member.PlannedStop) error {
	return h.stops.Prepare(ctx, plannedStop(stop))
}

func (h stopHooks) Hold(ctx context.Context, stop member.PlannedStop) error {
	return h.stops.Hold(ctx, plannedStop(stop))
}

func (h stopHooks) End(stop member.PlannedStop, err error) { h.stops.End(plannedStop(stop), err) }

func plannedStop(s member.PlannedStop) feature.PlannedStop {
	kinds := map[election.JobKind]feature.StopKind{
		election.JobHandOver: feature.StopSwitchover, election.JobStop: feature.StopShutdown,
		election.JobRestart: feature.StopRestart,
	}
	return feature.PlannedStop{
		Kind: kinds[s.Job], Primary: s.Primary, Successor: s.Successor, Final: s.Final, Required: s.Required,
		WithoutPoolers: s.WithoutPoolers,
	}
}
