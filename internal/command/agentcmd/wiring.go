package agentcmd

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
	"golang.org/x/sync/singleflight"

	"github.com/pgha/pgha/internal/agent"
	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/agent/standin"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/api/memberkey"
	"github.com/pgha/pgha/internal/base/buildinfo"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/command/consensus"
	"github.com/pgha/pgha/internal/command/logging"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup/restore"
	"github.com/pgha/pgha/internal/feature/majorupgrade"
	"github.com/pgha/pgha/internal/feature/passwords"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/restapi"
)

// parts holds the components of an agent process.
type parts struct {
	identity *pki.Identity // nil without pgha.tls
	restorer *restore.Local
	upgrader *majorupgrade.Local
	store    dcs.Store
	etcd     *etcd.Store // the same as store, or nil with another kind of store
	vault    *passwords.Vault
	pg       *postgres.Server
	peers    *client.Client
	agent    *agent.Agent
	rest     *restapi.Server
	log      logging.Logger
	// memberStore is store for the agent and its features. It cannot change etcd's members.
	memberStore dcs.Store
	// registry holds the metrics that the REST API serves.
	registry *prometheus.Registry
	// predecessor is the previous agent's stand-in, or nil.
	predecessor *standin.Predecessor

	memberKeys memberKeys
	stops      *feature.Stops
	// leave returns when the member may begin to shut down.
	leave func(context.Context)

	started *config.Config                // the configuration at startup
	newest  atomic.Pointer[config.Config] // the most recently loaded configuration
	renew   sync.Mutex
}

func (p *parts) avoidStore(clusterID uint64) {
	if p.etcd != nil {
		p.etcd.Avoid(clusterID)
	}
}

func (p *parts) close() {
	if p.predecessor != nil {
		p.predecessor.Close()
	}
	if p.pg != nil {
		p.pg.Close()
	}
	if p.peers != nil {
		p.peers.Close()
	}
	if p.store != nil {
		_ = p.store.Close()
	}
}

// wire builds all components without starting them. On an error it closes those that it has built.
func wire(
	c *config.Config, path string, f flags, fence fencer.Options, scriptEnv []string, log *zap.Logger,
) (_ *parts, err error) {
	wanted := c
	c = withEffectiveName(c)
	p := &parts{started: c}
	defer func() {
		if err != nil {
			p.close()
		}
	}()
	if err := requirePrograms(c); err != nil {
		return nil, err
	}
	if p.identity, err = loadIdentity(c); err != nil {
		return nil, err
	}
	login := etcdLogin(func() (*config.Config, error) { return config.Load(path, os.Environ()) })
	if p.store, err = openStore(c, p.identity, log, login); err != nil {
		return nil, err
	}
	p.etcd, _ = p.store.(*etcd.Store)
	p.memberStore = dcs.RefuseOtherFormats(p.store, c.Name)
	if p.vault, err = passwords.Open(c, passwords.Options{}); err != nil {
		log.Warn("using the configured passwords until the rotated ones have been fetched", zap.Error(err))
	}
	p.vault.Override(c)
	options := postgresOptions(c, scriptEnv)
	options.ClusterHBA, options.ExternalCA = p.clusterHBA, p.externalCA
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("could not find %s: %w", postgres.ModuleName, err)
	}
	options.ModulePaths = postgres.ModulePaths(self)
	if p.pg, err = postgres.New(options, log.Named("postgres")); err != nil {
		return nil, err
	}
	if err := p.pg.Data.CheckInspectable(); err != nil {
		return nil, err
	}
	keys := p.memberKeys.open(c, log)
	if p.peers, err = client.New(peerOptions(c, p.identity, keys)); err != nil {
		return nil, fmt.Errorf("ctl: %w", err)
	}
	reg := prometheus.NewRegistry()
	p.registry = reg
	p.restorer = restore.NewLocal(p.pg, log.Named("restore"))
	p.upgrader = majorupgrade.NewLocal(p.pg, log.Named("upgrade"))
	p.agent, err = agent.New(agent.Options{
		Config: c, Store: newTimedStore(p.memberStore, reg), Postgres: p.pg, Fencer: fence, Peers: p.peers,
		Registry: reg, Log: log, Version: buildinfo.Version(), Incarnation: incarnation(),
		Reload:   func() (*config.Config, error) { return p.reload(path, log) },
		MoveEtcd: etcdMover(c, p.etcd, log), AvoidStore: p.avoidStore,
		Restorer: p.restorer, Upgrader: p.upgrader,
	})
	if err != nil {
		return nil, err
	}
	p.agent.ReportRestartRequired(config.WaitForRestart(c, wanted))
	rest := restOptions(c, p.identity, keys)
	rest.Listeners = p.openListeners(c, f, log)
	if f.underInit || p.predecessor != nil {
		rest.StartupWait = time.Second
	}
	if p.rest, err = restapi.New(rest, p.agent, reg, log.Named("restapi")); err != nil {
		closeListeners(rest.Listeners)
		return nil, fmt.Errorf("restapi: %w", err)
	}
	return p, nil
}

// loginConfigTimeout limits how long an etcd login waits for the configuration to be read. The disk may hang, and the
// lease must still be renewed.
const loginConfigTimeout = 100 * time.Millisecond

// etcdLogin returns a function that provides the etcd credentials from the current configuration file or, if that
// cannot be read in time, the previous credentials.
func etcdLogin(load func() (*config.Config, error)) etcd.Login {
	var reading singleflight.Group
	var last atomic.Pointer[config.Etcd3]
	return func() (user, password string, ok bool) {
		select {
		case <-time.After(loginConfigTimeout):
		case <-reading.DoChan("", func() (any, error) {
			c, err := load()
			if err == nil {
				last.Store(&c.Etcd3)
			}
			return nil, err
		}):
		}
		if e := last.Load(); e != nil {
			return e.Username, e.Password.Reveal(), true
		}
		return "", "", false
	}
}

// withEffectiveName keeps the old name of a member that was renamed while it may have an active vote, until the agent
// restarts. The vote can only be withdrawn under that name.
func withEffectiveName(c *config.Config) *config.Config {
	name := postgres.FrozenName(c.Pgha.StateDir)
	if name == "" || name == c.Name {
		return c
	}
	kept := *c
	kept.Name = name
	return &kept
}

// incarnation returns a random ID for this agent process.
func incarnation() string {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails on Linux
	return hex.EncodeToString(b[:])
}

// openStore opens the store for a long-running process. login may be nil.
func openStore(c *config.Config, identity *pki.Identity, log *zap.Logger, login etcd.Login) (dcs.Store, error) {
	if !c.StoreUsesTLS() {
		identity = nil
	}
	known, err := server.KnownStore(c.Pgha.StateDir)
	if err != nil {
		return nil, err
	}
	return consensus.Open(c.CurrentStore(), c.Namespace, c.Scope, consensus.Options{
		Member: true, ClusterID: known, Refused: consensus.LeftStores(c), Installation: c.Pgha.Installation,
		DataDir: c.PostgreSQL.DataDir, Login: login, Identity: identity, Log: log,
	})
}

func postgresOptions(c *config.Config, scriptEnv []string) postgres.Options {
	p := c.PostgreSQL
	addrs, port := p.ListenAddresses()
	return postgres.Options{
		Name: c.Name, Scope: c.Scope, DataDir: p.DataDir, ConfigDir: p.ConfigDir, StateDir: c.Pgha.StateDir,
		BinDir: p.BinDir, BinNames: binNames(p.BinName), ConfigBaseName: p.ConfigBaseName,
		ListenAddresses: strings.Join(addrs, ","), Port: port, Database: p.Database,
		Roles: roles(p.Authentication), PassFile: p.Pgpass, KrbSrvName: p.KrbSrvName,
		MemberCAFile: memberCAFile(c.Pgha.TLS), ScriptEnv: scriptEnv, ConfiguredHBA: c.HBALines(),
	}
}

// clusterHBA returns the pg_hba.conf lines that are in effect for a primary, including those from /config.
func (p *parts) clusterHBA() []string {
	if p.agent == nil {
		return nil
	}
	return p.agent.Settings().Effective.For(config.RolePrimary).PgHBA
}

// externalCA returns standby_cluster.external_ca.
func (p *parts) externalCA() bool {
	if p.agent == nil {
		return false
	}
	remote := p.agent.Settings().Dynamic.StandbyCluster
	return remote != nil && remote.ExternalCA
}

func binNames(b config.BinName) map[string]string {
	return map[string]string{
		"pg_ctl": b.PgCtl, "initdb": b.InitDB, "pg_controldata": b.PgControldata, "pg_basebackup": b.PgBasebackup,
		"postgres": b.Postgres, "pg_isready": b.PgIsReady, "pg_rewind": b.PgRewind,
	}
}

func roles(a config.Authentication) postgres.Roles {
	return postgres.Roles{
		Superuser:   credentials(a.Superuser),
		Replication: credentials(a.Replication),
		Rewind:      credentials(a.Rewind),
	}
}

func credentials(u config.User) postgres.Credentials {
	extra := map[string]string{}
	for k, v := range map[string]string{
		"sslmode": u.SSLMode, "sslcert": u.SSLCert, "sslkey": u.SSLKey, "sslpassword": u.SSLPassword.Reveal(),
		"sslrootcert": u.SSLRootCert, "sslcrl": u.SSLCRL, "sslcrldir": u.SSLCRLDir, "gssencmode": u.GSSEncMode,
		"channel_binding": u.ChannelBinding, "sslnegotiation": u.SSLNegotiation, "require_auth": u.RequireAuth,
	} {
		if v != "" {
			extra[k] = v
		}
	}
	var replaced []string
	for _, password := range u.Replaced {
		replaced = append(replaced, password.Reveal())
	}
	return postgres.Credentials{Username: u.Username, Password: u.Password.Reveal(), Replaced: replaced, Extra: extra}
}

// peerOptions returns the client options for requests to other agents, which verify server certificates only with
// pgha.tls (row C-120).
func peerOptions(c *config.Config, identity *pki.Identity, keys *memberkey.Ring) client.Options {
	auth := c.Ctl.Authentication
	if !auth.IsSet() {
		auth = c.RestAPI.Authentication
	}
	certificate := c.Ctl.CertFile
	key := c.Ctl.KeyFile
	password := c.Ctl.KeyFilePassword
	if certificate == "" && c.RestAPI.VerifyClient != config.VerifyClientNone { // as Patroni did until 3.0
		certificate = c.RestAPI.CertFile
		key = c.RestAPI.KeyFile
		password = c.RestAPI.KeyFilePassword
	}
	return client.Options{
		Username: auth.Username, Password: auth.Password.Reveal(), CertFile: certificate, KeyFile: key,
		KeyFilePassword: password.Reveal(), Insecure: true, UserAgent: "pgha-agent", Identity: identity,
		Scope:            c.Scope,
		MemberKeys:       keys,
		ReuseConnections: true,
	}
}

func restOptions(c *config.Config, identity *pki.Identity, keys *memberkey.Ring) restapi.Options {
	r := c.RestAPI
	return restapi.Options{
		Listen: []string{r.Listen}, Username: r.Authentication.Username, Password: r.Authentication.Password.Reveal(),
		CertFile: r.CertFile, KeyFile: r.KeyFile, KeyFilePassword: r.KeyFilePassword.Reveal(), CAFile: r.CAFile,
		VerifyClient: verifyClient(r), Identity: identity, Allowlist: r.Allowlist,
		AllowlistIncludeMembers: r.AllowlistIncludeMembers, ExtraHeaders: r.HTTPExtraHeaders,
		ExtraTLSHeaders: r.HTTPSExtraHeaders, ServerTokens: r.ServerTokens,
		MemberKeys: keys, Locked: c.BrokenProtection(), RequireLogin: c.VerifyClientRequiresLogin(),
	}
}

// verifyClient ignores restapi.verify_client without TLS, because no client can present a certificate then.
func verifyClient(r config.RestAPI) restapi.VerifyClient {
	if !r.TLS() {
		return restapi.VerifyNone
	}
	return restapi.VerifyClient(r.VerifyClient)
}

// reload rereads the configuration, on a signal or a REST request, and applies the settings that can change without a
// restart. It does not wait for the components, because the REST server may be waiting for this very request.
func (p *parts) reload(path string, log *zap.Logger) (*config.Config, error) {
	_ = log.Sync() // recreates a log file that was rotated externally
	c, err := config.Load(path, os.Environ())
	if err != nil {
		return nil, err
	}
	p.vault.Override(c)
	missing := findPrograms(context.Background(), c)
	if missing != nil {
		log.Warn("could not find the PostgreSQL programs; check postgresql.bin_dir",
			zap.String("error", errhint.Text(missing)))
	}
	now, unusable := reloadedOptions(p.pg.Options(), postgresOptions(c, nil), missing)
	p.agent.ReportReload("postgresql.bin_name", unusable)
	p.pg.Reconfigure(now) // before the agent writes the server's files
	p.newest.Store(c)
	go func() {
		p.renew.Lock()
		defer p.renew.Unlock()
		p.takeOver(p.newest.Load())
	}()
	return p.withStartedTLS(c), nil
}

// reloadedOptions keeps the current program names unless the new ones were found in the current bin_dir. The error
// gives the reason.
func reloadedOptions(old, now postgres.Options, missing error) (postgres.Options, error) {
	if missing == nil && now.BinDir != old.BinDir {
		missing = errors.New(
			"the new names refer to a different bin_dir, which takes effect when the agent is restarted",
		)
	}
	if missing == nil || maps.Equal(now.BinNames, old.BinNames) {
		return now, nil
	}
	now.BinNames = old.BinNames
	return now, missing
}

func (p *parts) takeOver(c *config.Config) {
	p.agent.ReportReload("log", p.log.Reload(c.Log))
	keys := p.memberKeys.reload(p.inEffect(c))
	p.agent.ReportReload("ctl", p.peers.Authenticate(peerOptions(c, p.identity, keys)))
	ctx, cancel := context.WithTimeout(context.Background(), restStopTimeout)
	defer cancel()
	p.agent.ReportRESTReload(c.RestAPI, p.rest.Reload(ctx, restOptions(c, p.identity, keys)))
	started := *p.started
	started.PostgreSQL.BinDir = p.pg.Options().BinDir // a major upgrade changes it
	p.agent.ReportRestartRequired(config.WaitForRestart(&started, c))
}

// watchEtcd periodically checks each etcd server. While a majority responds, a failed server would otherwise go
// unnoticed until the next failure.
func (p *parts) watchEtcd(ctx context.Context, log *zap.Logger) {
	warned := map[string]bool{}
	recheck := wait.Backoff{Min: etcdFirstRecheck, Max: etcdLastRecheck}
	for pause := etcdFirstCheck; p.etcd != nil && wait.Sleep(ctx, pause); {
		vctx, cancel := context.WithTimeout(ctx, 10*time.Second)
		c := p.agent.Settings().Config
		members := sync.OnceValue(func() []dcs.StoreMember { return p.etcd.Members(vctx) })
		servers := withoutFormerMembers(c, p.etcd.Admin().Status(vctx), members)
		problems := etcdProblems(servers)
		if len(problems) > 0 && c.Pgha.Etcd.Enabled && c.Pgha.Etcd.Name == c.Name {
			nameEtcdPeers(problems, members())
		}
		cancel()
		if ctx.Err() != nil {
			return
		}
		for _, v := range servers {
			if bad, why := etcd.KnownStaleLessor(v.Version); v.Err == nil && bad && !warned[v.Endpoint+why] {
				warned[v.Endpoint+why] = true
				log.Warn("this etcd version has a known lease bug that can allow two primaries; upgrade etcd",
					zap.String("endpoint", v.Endpoint), zap.String("fault", why))
			}
		}
		p.agent.SetProblems("etcd version", etcdVersionProblems(servers)...)
		p.agent.SetProblems("etcd", problems...)
		pause = recheck.Next()
		if len(problems) == 0 {
			pause = etcdCheckInterval
			recheck.Reset()
		}
	}
}

// etcdProblems returns the errors that etcd servers report, and the servers that are unreachable while others respond.
// If all are unreachable, the agent reports that itself.
func etcdProblems(servers []etcd.EndpointStatus) []problem.Problem {
	const remedy = "check that etcd server's log and its network"
	var unreachable, out []problem.Problem
	for _, v := range servers {
		if v.Err != nil {
			p := problem.New(problem.EtcdEndpointUnhealthy, "etcd at %s does not respond: %v", v.Endpoint, v.Err)
			unreachable = append(unreachable, p.About(problem.Etcd, v.Endpoint).WithRemedy(remedy))
		}
		for _, text := range v.Problems {
			p := problem.New(problem.EtcdEndpointUnhealthy, "etcd at %s reports: %s",
				v.Endpoint, strings.TrimSpace(text)).
				About(problem.Etcd, v.Endpoint).WithRemedy(remedy)
			if strings.Contains(text, "NOSPACE") {
				p = problem.New(problem.EtcdFull, "etcd is full and rejects writes, so no failover is possible").
					WithRemedy(`if this lasts longer than a minute, see "etcd is full" in ` +
						`/usr/share/doc/pgha/docs/how-to/troubleshooting.md`)
			}
			if !slices.ContainsFunc(out, p.Same) {
				out = append(out, p)
			}
		}
	}
	if len(unreachable) < len(servers) {
		out = append(out, unreachable...)
	}
	slices.SortFunc(out, func(a, b problem.Problem) int { return strings.Compare(a.Summary, b.Summary) })
	return out
}
