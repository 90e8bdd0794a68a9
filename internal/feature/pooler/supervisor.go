package pooler

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"go.uber.org/zap"
	"golang.org/x/net/netutil"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/monitor"
)

const (
	// finishTimeout is how long transactions may take after PgBouncer was told to stop.
	finishTimeout = 5 * time.Second
	// certificateInterval is how often the certificate files are compared with those that PgBouncer has loaded.
	certificateInterval = 2 * time.Second
	// healthInterval is how often a responding PgBouncer is checked for /health and /ready.
	healthInterval = 500 * time.Millisecond
	// maxHTTPConnections keeps file descriptors available for the resumer.
	maxHTTPConnections = 256
)

// Supervisor runs one PgBouncer, and is the resumer of its pauses.
type Supervisor struct {
	config   Config
	settings map[string]string
	log      *zap.Logger
	// local is the console on the Unix socket, where the owner of the process needs no password.
	local, route endpoint
	pauses       *prometheus.CounterVec
	// reached is set once the route has led to a writable server.
	reached, stopping atomic.Bool
	// responds is the result of the last health check.
	responds atomic.Bool
}

// NewSupervisor validates c. Its errors name the flags of `pgha-agent pooler`.
func NewSupervisor(c Config, log *zap.Logger) (*Supervisor, error) {
	settings, err := c.settings()
	if err != nil {
		return nil, err
	}
	return &Supervisor{
		config: c, settings: settings, log: log, pauses: newPauseCounter(),
		local: endpoint{Address: net.JoinHostPort(c.Dir, settings["listen_port"]), User: consoleDatabase},
		route: endpoint{
			Address: c.Server, User: config.DefaultPoolerUser, Password: c.Password,
			SSLMode: settings["server_tls_sslmode"], CAFile: c.CAFile, current: new(atomic.Pointer[string]),
		},
	}, nil
}

// Run runs PgBouncer until it exits, which is an error, or until ctx ends and the clients have had time to leave.
func (s *Supervisor) Run(ctx context.Context) error {
	// PgBouncer would run with those addresses that it can bind, such as only IPv6 or its Unix socket.
	if err := monitor.PortConflict(ctx, s.config.Listen); err != nil && s.settings["so_reuseport"] != "1" {
		return err
	}
	running, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	if err := s.config.writeFiles(s.settings); err != nil {
		return err
	}
	if err := s.serveHTTP(running, &wg); err != nil {
		return err
	}
	certificates := s.readCertificates()
	// Without its resumer, PgBouncer could stay paused forever. The kernel sends the signal when this thread ends.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	cmd := exec.Command(s.config.Program, filepath.Join(s.config.Dir, iniFile)) //nolint:noctx // it is stopped gracefully below
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	cmd.Env = []string{}
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	if err := cmd.Start(); err != nil {
		return errhint.With(fmt.Errorf("could not start PgBouncer: %w", err),
			"install the package pgbouncer, or set --pgbouncer")
	}
	exited := make(chan struct{})
	go func() {
		_ = cmd.Wait() // cmd.ProcessState has the result
		close(exited)
		cancel()
	}()
	s.log.Info("pooler started", zap.String("listen", s.config.Listen), zap.String("server", s.config.Server))
	wg.Go(func() { s.keep(running, certificates) })
	wg.Go(func() { s.awaitRoute(running) })
	wg.Go(func() { s.shareServers(running) })
	if s.config.Replicas && s.config.PoolMode != sessionMode { // RECONNECT would end idle sessions
		wg.Go(func() { s.leavePromoted(running) })
	}
	if s.config.PasswordFile != "" {
		wg.Go(func() { s.followPassword(running) })
	}
	select {
	case <-exited:
		return errhint.With(fmt.Errorf("PgBouncer has exited unexpectedly: %s", cmd.ProcessState),
			"its own messages above give the reason")
	case <-ctx.Done():
	}
	s.stopping.Store(true)
	s.awaitClients(running)
	_ = cmd.Process.Signal(syscall.SIGINT) // it waits for running transactions, unless it has already exited
	select {
	case <-exited:
	case <-time.After(finishTimeout):
		_ = cmd.Process.Kill()
		<-exited
	}
	return nil
}

// keep ends pauses, handles failovers and reloads changed certificates, until ctx ends.
func (s *Supervisor) keep(ctx context.Context, certificates []byte) {
	k := newResumer(&console{endpoint: s.local}, []endpoint{s.route}, s.log)
	defer k.console.close()
	compared := time.Now()
	for interval := idleInterval; wait.Sleep(ctx, interval); {
		result, err := k.step(ctx)
		if result != "" {
			s.pauses.WithLabelValues(string(result)).Inc()
		}
		interval = idleInterval
		switch {
		case err != nil:
			s.log.Debug("could not read the state of PgBouncer", zap.Error(err))
		case k.current.pausing():
			interval = busyInterval
		case k.current.State == failedOver:
			k.current.State = done
			if err := errors.Join(k.console.mark(ctx, k.current), s.dropStale(ctx, k.console, k.changed)); err != nil {
				s.log.Warn("could not close the connections to the previous primary", zap.Error(err))
			}
		case time.Since(compared) > certificateInterval:
			if now := s.readCertificates(); !bytes.Equal(now, certificates) {
				if _, err := k.console.query(ctx, "RELOAD"); err == nil {
					s.log.Info("reloaded PgBouncer: its certificates have changed")
					certificates = now
				}
			}
			compared = time.Now()
		}
	}
}

func (s *Supervisor) readCertificates() (all []byte) {
	for _, path := range []string{s.config.CertFile, s.config.KeyFile, s.config.CAFile} {
		data, _ := os.ReadFile(path) // PgBouncer reports a file that cannot be read
		all = append(all, data...)
	}
	return all
}

// awaitRoute makes the pooler ready as soon as it could serve a client.
func (s *Supervisor) awaitRoute(ctx context.Context) {
	for last := ""; ; {
		err := probeRoutes(ctx, []endpoint{s.route})
		if err == nil || s.config.Replicas && errors.Is(err, errStandby) {
			s.reached.Store(true)
			s.log.Info("pooler is ready")
			s.retryLookups(ctx)
			return
		}
		if !wait.Sleep(ctx, 5*idleInterval) {
			return
		}
		if err.Error() != last {
			s.log.Warn("pooler is not ready; check --server, pg_hba, and pgha.poolers on the agents", zap.Error(err))
			last = err.Error()
		}
	}
}

// retryLookups has PgBouncer connect the pools for password lookups that have no server. If a client came before the
// pooler's role existed, PgBouncer would otherwise reject the next one with the cached error, even a minute later.
func (s *Supervisor) retryLookups(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	c := &console{endpoint: s.local}
	defer c.close()
	login := endpoint{Address: s.local.Address, User: s.route.User, Password: s.route.password()}
	pools, _ := c.query(ctx, "SHOW POOLS") // a PgBouncer that is still starting has none
	for _, pool := range pools {
		if pool["user"] == login.User && pool["database"] != consoleDatabase && pool.servers() == 0 {
			_ = login.tryLogin(ctx, pool["database"]) // the rejected login starts the new connection
		}
	}
}

// awaitClients returns when no client is connected, when the route is closed, or after the shutdown timeout. systemd
// starts a stopped proxy only after the pooler has stopped.
func (s *Supervisor) awaitClients(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, s.config.ShutdownTimeout)
	defer cancel()
	c := &console{endpoint: s.local}
	defer c.close()
	for {
		clients, _ := c.query(ctx, "SHOW CLIENTS") // a PgBouncer that does not respond serves no clients
		if !slices.ContainsFunc(clients, func(r row) bool { return r["database"] != consoleDatabase }) ||
			!wait.Sleep(ctx, idleInterval) {
			return
		}
		conn, err := (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, "tcp", s.config.Server)
		if errors.Is(err, syscall.ECONNREFUSED) {
			return
		} else if err == nil {
			_ = conn.Close() // nothing was sent
		}
	}
}

// leavePromoted replaces the server connections after each change of the primary, because some may lead to the promoted
// standby. A standby that follows the new primary gets a new WAL receiver, whose process ID any role can read.
func (s *Supervisor) leavePromoted(ctx context.Context) {
	const receiver = "SELECT pid FROM pg_catalog.pg_stat_wal_receiver"
	c := &console{endpoint: s.local}
	defer c.close()
	inUse := func() bool { // an unused pooler keeps no session, for which a stopping standby would wait
		servers, _ := c.query(ctx, "SHOW SERVERS")
		return len(servers) > 0
	}
	for wait.Sleep(ctx, renewInterval) {
		if !inUse() {
			continue
		}
		conn, err := openRoute(ctx, s.route)
		if err != nil {
			continue
		}
		var first, now int
		if err = conn.QueryRow(ctx, receiver).Scan(&first); err == nil {
			_, err = c.query(ctx, "RECONNECT") // running transactions finish
		}
		for now = first; err == nil && now == first && wait.Sleep(ctx, renewInterval) && inUse(); {
			err = conn.QueryRow(ctx, receiver).Scan(&now)
		}
		_ = conn.Close(ctx) // the session has changed nothing
	}
}

// watchHealth updates responds until ctx ends, so that requests neither wait for the console nor interrupt it.
func (s *Supervisor) watchHealth(ctx context.Context) {
	c := &console{endpoint: s.local}
	defer c.close()
	for interval := busyInterval; wait.Sleep(ctx, interval); {
		_, err := c.query(ctx, "SHOW VERSION")
		s.responds.Store(err == nil)
		interval = healthInterval
		if err != nil {
			interval = idleInterval
		}
	}
}

func (s *Supervisor) serveHTTP(ctx context.Context, wg *sync.WaitGroup) error {
	if s.config.MetricsListen == "" {
		return nil
	}
	listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", s.config.MetricsListen)
	if err != nil {
		return fmt.Errorf("could not listen on --metrics-listen: %w", err)
	}
	wg.Go(func() { s.watchHealth(ctx) })
	registry := prometheus.NewRegistry()
	registry.MustRegister(newCollector(s.local), s.pauses)
	check := func(ready bool) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			switch {
			case !s.responds.Load():
				http.Error(w, "PgBouncer does not respond", http.StatusServiceUnavailable)
			case ready && s.stopping.Load():
				http.Error(w, "the pooler is stopping", http.StatusServiceUnavailable)
			case ready && !s.reached.Load():
				http.Error(w, "the pooler has not reached the primary yet", http.StatusServiceUnavailable)
			}
		}
	}
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(registry, promhttp.HandlerOpts{MaxRequestsInFlight: 4}))
	mux.Handle("GET /health", check(false))
	mux.Handle("GET /ready", check(true))
	server := &http.Server{
		Handler: mux, ReadHeaderTimeout: commandTimeout, ReadTimeout: commandTimeout, IdleTimeout: commandTimeout,
		WriteTimeout: 5 * commandTimeout, // scrapes wait for each other
	}
	listener = netutil.LimitListener(listener, maxHTTPConnections)
	context.AfterFunc(ctx, func() { _ = server.Close() })
	wg.Go(func() { _ = server.Serve(listener) }) // it returns when the server is closed
	return nil
}

// eagerProbes is how long after a change of the password file the route is probed at every idleInterval.
const eagerProbes = 30 * time.Second

// ErrCannotEndClients means that a PgBouncer lacks the command KILL_CLIENT.
var ErrCannotEndClients = errors.New("PgBouncer before 1.24 cannot disconnect a client")

func passwordComment(file string) string { return fmt.Sprintf("; The password follows %q.\n", file) }

// IgnoresPasswordFile reports whether a pooler runs in dir that would not load a new password from file.
func IgnoresPasswordFile(dir, file string) bool {
	ini, err := fsutil.ReadSmall(filepath.Join(dir, iniFile), fsutil.SmallFileMax)
	return err == nil && !strings.Contains(string(ini), passwordComment(file))
}

// followPassword switches to a new password in the file as soon as PostgreSQL denies the current one. A role has only
// one password, so lookups would fail after an earlier switch.
func (s *Supervisor) followPassword(ctx context.Context) {
	file := config.Poolers{PasswordFile: s.config.PasswordFile}
	unchanged := time.Now()
	for interval := idleInterval; wait.Sleep(ctx, interval); {
		interval = idleInterval
		password, err := file.ReadPassword()
		if err != nil || password == s.route.password() {
			unchanged = time.Now()
			continue
		}
		if time.Since(unchanged) > eagerProbes {
			interval = certificateInterval
		}
		if !loginDenied(probeRoutes(ctx, []endpoint{s.route})) {
			continue
		}
		if err := s.usePassword(ctx, password); err != nil {
			s.log.Warn("could not switch to the new password", zap.Error(err))
			interval = certificateInterval
		}
	}
}

// usePassword also ends the remote sessions on the console. They could read the new password, or change settings again
// after the reload has reset them.
func (s *Supervisor) usePassword(ctx context.Context, password string) error {
	c := &console{endpoint: s.local}
	defer c.close()
	remote := func(r row) bool { return r["database"] == consoleDatabase && r["addr"] != "unix" }
	_ = c.endClients(ctx, remote) // repeated below
	if err := writeUsers(s.config.Dir, password); err != nil {
		return err
	}
	if _, err := c.query(ctx, "RELOAD"); err != nil {
		return err
	}
	s.route.current.Store(&password)
	s.log.Info("reloaded PgBouncer: its password has changed")
	if err := c.endClients(ctx, remote); err != nil {
		s.log.Warn("could not end the console sessions of the previous password; restart the pooler", zap.Error(err))
	}
	s.retryLookups(ctx)
	return nil
}

// endClients disconnects the clients whose row in SHOW CLIENTS matches.
func (c *console) endClients(ctx context.Context, match func(row) bool) error {
	clients, err := c.query(ctx, "SHOW CLIENTS")
	for _, client := range clients {
		if client["id"] == "" {
			return ErrCannotEndClients
		}
		if match(client) {
			_, failure := c.query(ctx, fmt.Sprintf("KILL_CLIENT %.0f", client.number("id")))
			err = cmp.Or(err, failure)
		}
	}
	return err
}

// EndClients logs in to all poolers and disconnects the clients of a role, which may be empty. It returns
// ErrCannotEndClients only if nothing else has failed.
func (m *Manager) EndClients(ctx context.Context, role string) (tooOld error) {
	targets := m.find(ctx, m.opts.Settings())
	defer closeAll(targets)
	each(targets, func(t *target) error {
		return t.endClients(ctx, func(r row) bool { return role != "" && r["user"] == role })
	})
	for _, t := range targets {
		if errors.Is(t.err, ErrCannotEndClients) {
			tooOld = t.err
		} else if t.err != nil && !t.optional {
			return t.failure()
		}
	}
	return tooOld
}

// PgBouncer limits the server connections of a pool, a database or a role, but not their total. The proxy enforces
// Config.MaxServers by letting further logins wait. shareServers keeps the pools below it, so that no pool waits for long.

// The settings that determine how many connections the pools hold.
const (
	poolSize    = "default_pool_size"
	idleTimeout = "server_idle_timeout"
	lifetime    = "server_lifetime"
)

const (
	// shareInterval is close to the interval at which PgBouncer applies its timeouts.
	shareInterval = 300 * time.Millisecond
	// turnSeconds is how long a connection may be idle, or may exist, while other pools need it.
	turnSeconds = "1"
)

// shareServers adapts the settings to the demand of the pools, until ctx ends.
func (s *Supervisor) shareServers(ctx context.Context) {
	c := &console{endpoint: s.local}
	defer c.close()
	unchanged := share(nil, s.settings, s.config.MaxServers)
	for limited := false; wait.Sleep(ctx, shareInterval); {
		pools, err := c.query(ctx, "SHOW POOLS")
		want := share(pools, s.settings, s.config.MaxServers)
		fits := maps.Equal(want, unchanged)
		if err != nil || fits && !limited {
			continue
		}
		limited = !fits
		for name, value := range want { // each time, because RELOAD resets them
			if err := c.set(ctx, name, value); err != nil {
				s.log.Debug("could not adapt the size of the pools", zap.Error(err))
				limited = true
			}
		}
	}
}

// share returns the settings with which the rows of SHOW POOLS fit maxServers. The largest pools shrink first. If the
// pools outnumber the connections, they take turns.
func share(pools []row, configured row, maxServers int) row {
	// Cancel requests, the Supervisor's probes and new pools need connections too.
	limit := maxServers - maxServers/32 - 1
	open := 0
	var demands []int
	for _, pool := range pools {
		servers := pool.servers() + int(pool.number("sv_login"))
		open += servers
		demands = append(demands, servers+int(pool.number("cl_waiting")))
	}
	exceeds := func(size int) bool {
		total := 0
		for _, demand := range demands {
			total += min(demand, size)
		}
		return total > limit
	}
	settings := row{
		poolSize: configured[poolSize], idleTimeout: configured[idleTimeout], lifetime: configured[lifetime],
	}
	size := int(configured.number(poolSize))
	if size < 1 || size > maxServers { // zero is unlimited
		size = maxServers
	}
	if !exceeds(size) {
		return settings
	}
	for size > 1 && exceeds(size) {
		size--
	}
	settings[poolSize], settings[idleTimeout] = strconv.Itoa(size), turnSeconds
	// A pool that has shrunk closes only idle connections, and those of a busy one are never idle.
	if open > limit {
		settings[lifetime] = turnSeconds
	}
	return settings
}

// staleTimeout bounds the cleanup after a failover, including the wait for the route.
const staleTimeout = 10 * time.Second

// dropStale closes the server connections that do not belong to the current primary. A proxy usually has closed them
// already, but with a virtual IP address or a Kubernetes Service they wait for the lost host for minutes.
//
// RECONNECT closes only idle connections, and KILL would disconnect idle clients as well. Busy connections are
// therefore ended by timeouts that only the queries from before the failover exceed.
//
// It returns as soon as a pause begins, which needs the resumer.
func (s *Supervisor) dropStale(ctx context.Context, c *console, failover time.Time) (err error) {
	restoreCtx := ctx
	ctx, cancel := context.WithTimeout(ctx, staleTimeout)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() {
		if s.awaitPause(ctx) {
			s.log.Info("stopped closing the connections to the previous primary: a pause has begun")
			cancel()
		}
	})
	for probeRoutes(ctx, []endpoint{s.route}) != nil {
		if !wait.Sleep(ctx, idleInterval/2) {
			return errors.New("the route does not lead to a writable server")
		}
	}
	// A login that is in progress has no process ID yet, so a connection counts only if it is found twice.
	stale, err := s.unknownToPrimary(ctx, c)
	if err != nil || len(stale) == 0 || !wait.Sleep(ctx, idleInterval) {
		return err
	}
	again, err := s.unknownToPrimary(ctx, c)
	stale = slices.DeleteFunc(stale, func(id string) bool { return !slices.Contains(again, id) })
	if len(stale) == 0 {
		return err
	}
	s.log.Info("closing the connections to the previous primary", zap.Int("connections", len(stale)))
	if _, err := c.query(ctx, "RECONNECT"); err != nil {
		return err
	}
	before, err := c.settings(ctx)
	if err != nil {
		return err
	}
	timeouts := []string{"query_timeout", "idle_transaction_timeout"}
	defer func() {
		for _, name := range timeouts {
			err = errors.Join(err, c.set(restoreCtx, name, before[name]))
		}
	}()
	for {
		servers, err := c.query(ctx, "SHOW SERVERS")
		left := slices.DeleteFunc(servers, func(r row) bool { return !slices.Contains(stale, connectionID(r)) })
		if err != nil || len(left) == 0 {
			return err
		}
		if slices.ContainsFunc(left, func(r row) bool { return r["link"] != "" }) {
			for _, name := range timeouts {
				if err := c.set(ctx, name, fmt.Sprintf("%.3f", time.Since(failover).Seconds())); err != nil {
					return err
				}
			}
		}
		wait.Sleep(ctx, idleInterval/4)
	}
}

// awaitPause returns true when the marker shows a pause, and false when ctx ends.
func (s *Supervisor) awaitPause(ctx context.Context) bool {
	c := &console{endpoint: s.local}
	defer c.close()
	for wait.Sleep(ctx, idleInterval/4) {
		if m, err := c.marker(ctx); err == nil && m.pausing() {
			return true
		}
	}
	return false
}

// unknownToPrimary returns the IDs of the server connections whose process does not exist on the current primary.
func (s *Supervisor) unknownToPrimary(ctx context.Context, c *console) (ids []string, err error) {
	servers, err := c.query(ctx, "SHOW SERVERS")
	if err != nil || len(servers) == 0 {
		return nil, err
	}
	conn, err := openRoute(ctx, s.route)
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close(ctx) }() // the session has changed nothing
	rows, _ := conn.Query(ctx, "SELECT pid || ' ' || usename FROM pg_stat_activity WHERE usename IS NOT NULL")
	sessions, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return nil, err
	}
	for _, server := range servers {
		if !slices.Contains(sessions, server["remote_pid"]+" "+server["user"]) {
			ids = append(ids, connectionID(server))
		}
	}
	return ids, nil
}

// connectionID identifies a row of SHOW SERVERS. PgBouncer reuses the pointer alone.
func connectionID(server row) string { return server["ptr"] + " " + server["local_port"] }
