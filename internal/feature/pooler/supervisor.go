package pooler

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"go.uber.org/zap"
	"golang.org/x/net/netutil"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/ports"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
)

const (
	// finishTimeout is how long transactions may take after PgBouncer was told to stop.
	finishTimeout = 5 * time.Second
	// certificateInterval is how often the certificate files are compared with those that PgBouncer has loaded.
	certificateInterval = 2 * time.Second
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
	// responds and unused are the results of the last SHOW POOLS. unused means that there is no server connection, and
	// no client that waits for one.
	responds, unused atomic.Bool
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
	if err := ports.Conflict(ctx, s.config.Listen); err != nil && s.settings["so_reuseport"] != "1" {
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
	wg.Go(func() { s.watchPools(running) })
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
	wg.Go(func() {
		if s.awaitOutage(running) {
			s.log.Warn("stopping PgBouncer without waiting for its clients: the cluster cannot commit")
			_ = cmd.Process.Kill() // it may already have exited
		}
	})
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

// untilPoll returns the time until the next read of the marker or the password file. An unused pooler has no
// connections to a previous primary, and a pause lasts longer than poolsInterval, so it shares that wake-up.
func (s *Supervisor) untilPoll() time.Duration {
	if s.unused.Load() {
		return wait.UntilTick(poolsInterval)
	}
	return wait.UntilTick(idleInterval)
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
		interval = s.untilPoll()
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
		if s.unused.Load() {
			return false
		}
		servers, _ := c.query(ctx, "SHOW SERVERS")
		return len(servers) > 0
	}
	for wait.Sleep(ctx, wait.UntilTick(3*poolsInterval)) {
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

func (s *Supervisor) serveHTTP(ctx context.Context, wg *sync.WaitGroup) error {
	if s.config.MetricsListen == "" {
		return nil
	}
	listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", s.config.MetricsListen)
	if err != nil {
		return fmt.Errorf("could not listen on --metrics-listen: %w", err)
	}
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
