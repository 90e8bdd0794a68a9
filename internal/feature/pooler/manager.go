package pooler

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
)

const (
	// installInterval is how soon the lookup function appears in a new database.
	installInterval = 5 * time.Second
	// installDelay keeps the installation away from the clients that have waited for a promotion.
	installDelay = time.Second
	// checkInterval is how often the leader reports the problems of the poolers.
	checkInterval = 10 * time.Second
	// abandonedTimeout bounds one attempt to end a pause that has lost its resumer.
	abandonedTimeout = 30 * time.Second
	// recordTimeout is how long a new leader waits for the record of its role change.
	recordTimeout = 5 * time.Second
)

// Options holds the dependencies of a Manager.
type Options struct {
	// Settings returns the current pgha.poolers section.
	Settings func() config.Poolers
	// Discover, if set, returns the host:port of each pooler, in place of the lookup of the configured addresses. An
	// address that refuses connections is then skipped.
	Discover func(context.Context) ([]string, error)
	// MemberHosts, if set, returns the names of the registered members by host, for config.Poolers.OnMembers.
	MemberHosts func() map[string]string
	// KnownHosts, if set, returns addresses (host:port) on further hosts of the cluster, whose agents may be stopped.
	KnownHosts func() []string
	// Connect opens a superuser's session on the local server. An empty name selects the default database.
	Connect func(ctx context.Context, database string) (*pgx.Conn, error)
	// RoleChange returns the leader epoch of the role change that has just made this member the leader, or zero.
	RoleChange func() (epoch uint64, planned bool)
	// Indispensable, if set, reports whether no commit is possible while this member is stopped.
	Indispensable func() bool
	// MemberCAFile, if set, verifies the servers that the routes lead to.
	MemberCAFile string
	Log          *zap.Logger
}

// Manager controls the poolers of a cluster from one agent. Without configured poolers it does nothing.
type Manager struct {
	opts         Options
	startResumer func(resumerJob) error
	pause        atomic.Pointer[Pause] // the pause that this agent holds
	forStop      atomic.Pointer[Pause] // the same, if the stop hook has made it
	epoch        uint64                // of the last role change that was handled
	changed      sync.Map              // the passwords that were passed to RefreshLogin, by role
	blockers     sync.Map              // of the last pause, by the pooler's address
	installing   sync.Mutex            // concurrent changes of one role or function would fail
	everywhere   atomic.Bool           // a pooler has looked up passwords outside authDatabase
}

// NewManager returns a Manager that is not registered with an agent.
func NewManager(o Options) *Manager { return &Manager{opts: o, startResumer: startResumer} }

// StopHook pauses the poolers while a primary hands over or restarts.
func (m *Manager) StopHook() feature.StopHook {
	// Both stages end with the limit of the pause, which is a setting.
	const timeout = 2 * config.MaxPoolerPause
	return feature.StopHook{Name: "pooler pause", Hold: m.hold, HoldTimeout: timeout, End: m.end, EndTimeout: timeout}
}

// needsPause reports whether clients should wait during a stop, which is useful only if a primary follows it.
func needsPause(stop feature.PlannedStop) bool {
	return stop.Primary && !stop.WithoutPoolers && !stop.Final
}

func (m *Manager) hold(ctx context.Context, _ feature.Env, stop feature.PlannedStop) error {
	if !m.opts.Settings().Enabled() || !needsPause(stop) || m.pause.Load() != nil {
		return nil
	}
	pause, err := m.Pause(ctx, PauseOptions{BestEffort: stop.Required})
	if err != nil {
		return fmt.Errorf("%w; --without-poolers skips the pause", err)
	}
	m.forStop.Store(pause)
	if ctx.Err() != nil { // the member no longer waits for this call, so end may already have run
		m.end(context.WithoutCancel(ctx), feature.Env{}, stop, ctx.Err())
	}
	return nil
}

func (m *Manager) end(ctx context.Context, _ feature.Env, stop feature.PlannedStop, failure error) {
	pause := m.forStop.Swap(nil)
	if pause == nil {
		return
	}
	// A restart ends when the server accepts sessions again, and RECONNECT would then close the new ones.
	if failure == nil && stop.Kind != feature.StopRestart {
		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() { pause.reconnect(ctx) })
	}
	// After a shutdown, there may be no writable server until this host is back.
	pause.detached = stop.Kind == feature.StopShutdown
	pause.noPrimary = pause.detached && m.opts.Indispensable != nil && m.opts.Indispensable()
	if err := pause.Resume(ctx); err != nil {
		m.opts.Log.Warn("could not confirm the end of the poolers' pause; it expires at pause_timeout", zap.Error(err))
	} else if len(pause.paused) > 0 && !pause.detached {
		m.opts.Log.Info("resumed the poolers", zap.Duration("paused", time.Since(pause.start)))
	}
}

// Service performs the leader's duties: it installs the role and the lookup function, reports problems, and cleans up
// after a failover.
func (m *Manager) Service() feature.Service {
	return feature.Service{Name: "poolers", LeaderOnly: true, Run: func(ctx context.Context, env feature.Env) error {
		leads := func() bool { return m.opts.Settings().Enabled() && env.Member.State().Writable }
		for env.Await(ctx, leads) {
			m.lead(ctx, env, leads)
		}
		return nil
	}}
}

// lead returns when leads no longer holds, or ctx ends.
func (m *Manager) lead(ctx context.Context, env feature.Env, leads func() bool) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { m.afterRoleChange(ctx) })
	wg.Go(func() {
		install := installer{connect: m.opts.Connect, accepted: m.passwordAccepted, log: env.Log}
		setUp := func() {
			position, everywhere := env.Status().Server.Location, m.everywhere.Load()
			if install.upToDate(m.opts.Settings(), everywhere, position) {
				return
			}
			problems := m.install(ctx, &install)
			install.record(everywhere, position, len(problems) == 0)
			if ctx.Err() == nil {
				env.Problems.Set("setup", problems...)
			}
		}
		var checked time.Time // when all poolers were last available
		var previous []Status
		for ok := wait.Sleep(ctx, installDelay); ok; ok = env.Tick(ctx, installInterval) {
			setUp()
			if time.Since(checked) >= checkInterval {
				list := m.Status(ctx)
				if ctx.Err() == nil {
					env.Problems.Set("poolers", publicProblems(list, previous)...)
				}
				previous = list
				if m.everywhere.Load() { // Status may have just found that out
					setUp()
				}
				m.repair(ctx, list)
				if !slices.ContainsFunc(list,
					func(s Status) bool { return s.State == StateUnavailable || len(s.stalledRoles) > 0 }) {
					checked = time.Now()
				}
			}
		}
	})
	env.Await(ctx, func() bool { return !leads() })
	cancel()
	wg.Wait()
	env.Problems.Clear("setup")
	env.Problems.Clear("poolers")
}

func (m *Manager) install(ctx context.Context, i *installer) []problem.Problem {
	m.installing.Lock()
	defer m.installing.Unlock()
	return i.run(ctx, m.opts.Settings(), m.everywhere.Load())
}

// InstallLookup installs the lookup function on the local primary now. pg_upgrade does not keep it, and the logins that
// a pause holds would fail without it. After a failure, the Service tries again and reports the problem.
func (m *Manager) InstallLookup(ctx context.Context) {
	if s := m.opts.Settings(); s.Enabled() && s.UsesAuthQuery() {
		m.install(ctx, &installer{
			connect:  m.opts.Connect,
			accepted: func(context.Context) bool { return false },
			log:      m.opts.Log,
		})
	}
}

// repair ends abandoned pauses, and the stalls that remain after RefreshLogin has failed.
func (m *Manager) repair(ctx context.Context, list []Status) {
	if slices.ContainsFunc(list, func(s Status) bool { return s.State == StatePausedByUs && !s.Supervised }) {
		m.finishAbandoned(ctx)
	}
	var roles []string
	for _, s := range list {
		roles = append(roles, s.stalledRoles...)
	}
	for _, role := range slices.Compact(slices.Sorted(slices.Values(roles))) {
		if password, ok := m.changed.Load(role); ok {
			m.RefreshLogin(ctx, role, fmt.Sprint(password))
		}
	}
}

// RefreshLogin logs in once to each pool of a role, and logs failures. PgBouncer connects to PostgreSQL with the SCRAM
// keys of the last client login, so after a change of the password it could open no connection for existing clients.
func (m *Manager) RefreshLogin(ctx context.Context, role, password string) {
	s := m.opts.Settings()
	if !s.Enabled() || !s.UsesAuthQuery() || !m.mayBePooled(ctx, role) {
		return
	}
	m.changed.Store(role, password)
	targets := m.open(ctx, s)
	defer closeAll(targets)
	each(targets, func(t *target) (err error) {
		login := t.endpoint
		login.User, login.Password = role, password
		for _, pool := range t.pools {
			if pool["user"] == role && pool.number("cl_active")+pool.number("cl_waiting") > 0 {
				err = cmp.Or(err, login.tryLogin(ctx, pool["database"]))
			}
		}
		return err
	})
	for _, t := range targets {
		if t.err != nil {
			m.opts.Log.Warn("could not log in to a pooler with a new password", zap.String("role", role),
				zap.Error(t.failure()))
		}
	}
}

// mayBePooled reports whether the lookup function returns a role. A pooler could misuse the login of any other.
func (m *Manager) mayBePooled(ctx context.Context, role string) (pooled bool) {
	err := (&installer{connect: m.opts.Connect}).session(ctx, "", func(ctx context.Context, conn *pgx.Conn) error {
		return conn.QueryRow(ctx, "SELECT EXISTS ("+pooledRole+")", role).Scan(&pooled)
	})
	if err != nil {
		m.opts.Log.Warn("could not log in to a pooler with a new password", zap.String("role", role), zap.Error(err))
	}
	return pooled
}

func (m *Manager) passwordAccepted(ctx context.Context) bool {
	targets := m.find(ctx, m.opts.Settings())
	defer closeAll(targets)
	each(targets, func(t *target) error { return t.connect(ctx) })
	return slices.ContainsFunc(targets, func(t *target) bool { return t.err == nil })
}

// afterRoleChange has the poolers close their connections to the previous primary, if this member has become the leader
// through a failover. Otherwise they would wait for a host that never responds.
func (m *Manager) afterRoleChange(ctx context.Context) {
	epoch, planned := m.opts.RoleChange()
	for until := time.Now().Add(recordTimeout); epoch == 0 || epoch == m.epoch; epoch, planned = m.opts.RoleChange() {
		if time.Now().After(until) || !wait.Sleep(ctx, idleInterval/2) {
			return
		}
	}
	if planned {
		m.epoch = epoch
		return
	}
	s := m.opts.Settings()
	var wg sync.WaitGroup
	targets := m.find(ctx, s)
	for _, t := range targets { // a pooler on the lost host must not delay the others
		wg.Go(func() {
			defer t.close()
			if t.err == nil {
				t.err = t.dropConnections(ctx, s.Databases)
			}
			if t.err != nil && ctx.Err() == nil {
				m.opts.Log.Warn("could not close a pooler's connections to the previous primary",
					zap.Error(t.failure()))
			}
		})
	}
	wg.Wait()
	// ctx also ends when the confirmation of the leadership is late. The next call then repeats the work.
	if ctx.Err() == nil {
		m.epoch = epoch
	}
}

func (t *target) dropConnections(ctx context.Context, databases []string) (err error) {
	t.settings, err = t.console.settings(ctx)
	if err != nil || markerIn(t.settings).pausing() {
		return err // paused pools have no connections
	}
	if t.supervised() {
		return t.mark(ctx, marker{ID: rand.Text()[:idLength], State: failedOver})
	}
	return t.reconnect(ctx, databases)
}

// finishAbandoned ends the pauses of poolers without a Supervisor whose resumer was lost together with its host.
func (m *Manager) finishAbandoned(ctx context.Context) {
	s := m.opts.Settings()
	targets := m.open(ctx, s)
	defer closeAll(targets)
	each(targets, func(t *target) error {
		pause := markerIn(t.settings)
		if !pause.pausing() || t.supervised() {
			return nil
		}
		t.whole = len(pause.Databases) == 0
		t.pausable = pause.Databases
		t.routes = nil
		_ = t.findRoutes(s.Route) // without a route, the pools resume unchecked
		ctx, cancel := context.WithTimeout(ctx, abandonedTimeout)
		defer cancel()
		k := newResumer(&t.console, t.routes, m.opts.Log)
		k.backup = true
		return k.finishPause(ctx, pause)
	})
}

// UnusedSessions returns the process IDs of the server connections that the poolers keep for pools without clients.
// Ending them affects no client. A pooler that does not respond contributes none.
func (m *Manager) UnusedSessions(ctx context.Context) (pids []int) {
	targets := m.open(ctx, m.opts.Settings())
	defer closeAll(targets)
	for _, t := range targets {
		if t.err != nil {
			continue
		}
		unused := map[[2]string]bool{}
		for _, pool := range t.pools {
			unused[[2]string{pool["database"], pool["user"]}] = pool.number("cl_active")+pool.number("cl_waiting") == 0
		}
		servers, _ := t.query(ctx, "SHOW SERVERS")
		for _, server := range servers {
			if server["link"] == "" && unused[[2]string{server["database"], server["user"]}] {
				pids = append(pids, int(server.number("remote_pid")))
			}
		}
	}
	return pids
}
