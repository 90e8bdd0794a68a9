package restapi

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/admission"
)

// Server serves the HTTP API of one agent.
type Server struct {
	node       Node
	heartbeats HeartbeatObserver // node, if it implements the interface
	log        *zap.Logger
	metrics    http.Handler
	routes     map[string]endpoint
	mounts     []mount
	http       *http.Server
	settings   atomic.Pointer[settings]
	usage      atomic.Pointer[Usage]

	browserTarget string // see RedirectBrowsers
	accounts      func() map[string]account.Account
	onChange      func(Change)

	// base is canceled when the server stops, which ends all waiting requests.
	base context.Context //nolint:containedctx // the server's lifetime, which bounds all requests
	end  context.CancelFunc

	operations      chan struct{} // semaphore for changes
	polls           chan struct{} // semaphore for long polls
	conns           connPool
	turns           admission.Limiter
	streams         *quota
	balancers       balancers
	logins          loginLimiter
	failsafeLogins  loginLimiter
	refusals        logLimiter
	denials         logLimiter // refusals because of a role
	hashes          hasher
	startupDeadline time.Time // health checks wait until then; see check

	mu        sync.Mutex // guards the fields below; never taken by a request
	opts      Options
	listeners map[string]net.Listener // by configured address
	started   bool
	stopped   bool
	serving   sync.WaitGroup
}

// New validates the options, loads the certificates and binds all addresses, so the caller can drop root afterward.
// Requests are served only after Start. The metrics of extra, which may be nil, are served with the server's. Stop must
// be called even if Start was not.
func New(o Options, node Node, extra prometheus.Gatherer, log *zap.Logger) (*Server, error) {
	o = o.withDefaults()
	s := &Server{
		node:       node,
		log:        log,
		operations: make(chan struct{}, maxOperations),
		polls:      make(chan struct{}, maxPolls),
		streams:    newQuota(maxStreams, maxStreamsPerSource),
		listeners:  map[string]net.Listener{},
		hashes:     hasher{turn: make(chan struct{}, 1)},
		accounts:   func() map[string]account.Account { return nil },
		onChange:   func(Change) {},
	}
	s.heartbeats, _ = node.(HeartbeatObserver)
	s.startupDeadline = time.Now().Add(o.StartupWait) // Start renews it
	s.base, s.end = context.WithCancel(context.Background())
	if err := s.apply(s.base, o); err != nil {
		s.end()
		return nil, err
	}
	s.metrics = metricsHandler(node, extra)
	s.routes = s.builtinRoutes()
	s.http = &http.Server{
		Handler:                      http.HandlerFunc(s.serve),
		DisableGeneralOptionsHandler: true, // OPTIONS is a health check here
		ReadHeaderTimeout:            readHeaderTimeout,
		ReadTimeout:                  readTimeout,
		WriteTimeout:                 writeTimeout,
		IdleTimeout:                  idleTimeout,
		MaxHeaderBytes:               maxHeaderBytes,
		// Client errors such as failed handshakes would flood the log.
		ErrorLog:    zap.NewStdLog(log.WithOptions(zap.IncreaseLevel(zap.ErrorLevel))),
		BaseContext: func(net.Listener) context.Context { return s.base },
		ConnContext: s.conns.attach,
	}
	return s, nil
}

// apply applies the options. It performs all steps that can fail before it switches.
func (s *Server) apply(ctx context.Context, o Options) error {
	set, unresolved, err := newSettings(ctx, o, s.certificateRead)
	if err != nil {
		return err
	}
	keep := s.listeners
	if len(o.Listeners) > 0 || !slices.Equal(o.Listen, s.opts.Listen) || len(keep) == 0 {
		if keep, err = s.bind(ctx, o); err != nil {
			return err
		}
	}
	for _, name := range unresolved {
		s.log.Warn("could not resolve a restapi.allowlist entry; change requests from that host will be rejected",
			zap.String("entry", name))
	}
	s.settings.Store(set)
	s.conns.setLimit(o.MaxConnections)
	o.Listeners = nil // the server owns them now
	s.opts = o
	s.replaceListeners(keep)
	return nil
}

// bind opens the listeners of o, reusing those that are already open.
func (s *Server) bind(ctx context.Context, o Options) (map[string]net.Listener, error) {
	next := map[string]net.Listener{}
	if len(o.Listeners) > 0 {
		for _, l := range o.Listeners {
			next[l.Addr().String()] = &countingListener{Listener: l, server: s}
		}
		return next, nil
	}
	for _, addr := range o.Listen {
		if l, ok := s.listeners[addr]; ok {
			next[addr] = l
			continue
		}
		l, err := Listen(ctx, addr)
		if err != nil {
			for name, opened := range next {
				if s.listeners[name] == nil {
					_ = opened.Close() // undo this call
				}
			}
			return nil, fmt.Errorf("could not listen on restapi.listen: %w", err)
		}
		next[addr] = &countingListener{Listener: l, server: s}
	}
	return next, nil
}

// replaceListeners starts serving the new listeners and closes the obsolete ones. Open connections are not affected.
func (s *Server) replaceListeners(next map[string]net.Listener) {
	old := s.listeners
	s.listeners = next
	if s.started {
		for name, l := range next {
			if old[name] != l {
				s.serveOn(l)
			}
		}
	}
	for name, l := range old {
		if next[name] != l {
			_ = l.Close()
		}
	}
}

func (s *Server) serveOn(l net.Listener) {
	s.serving.Go(func() {
		err := s.http.Serve(l)
		if err != nil && !errors.Is(err, http.ErrServerClosed) && !errors.Is(err, net.ErrClosed) {
			s.log.Error(
				"REST API listener failed; health checks on this address will fail until the agent is restarted",
				zap.Stringer("address", l.Addr()), zap.Error(err),
			)
		}
	})
}

// Start begins serving requests. It is idempotent.
func (s *Server) Start() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped {
		return errors.New("could not start the REST API: the server has been stopped")
	}
	if s.started {
		return nil
	}
	s.http.Handler = withClusterTLS(s.http.Handler)
	s.started, s.startupDeadline = true, time.Now().Add(s.opts.StartupWait)
	for _, l := range s.listeners {
		s.serveOn(l)
		s.log.Info("REST API is listening", zap.Stringer("address", l.Addr()),
			zap.Bool("tls", s.opts.tls() || s.opts.Identity != nil))
	}
	return nil
}

// Reload applies new options without interrupting requests. On error, the old options remain in effect.
func (s *Server) Reload(ctx context.Context, o Options) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped {
		return errors.New("could not reload the REST API: the server has been stopped")
	}
	return s.apply(ctx, o.withDefaults())
}

// stopGrace bounds Stop if its context has no earlier deadline.
const stopGrace = 5 * time.Second

// Stop cancels long polls and pending changes, waits for other responses until ctx ends (at most 5 s), and closes all
// connections. It is idempotent.
func (s *Server) Stop(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped {
		return nil
	}
	s.stopped = true
	s.end()
	ctx, cancel := context.WithTimeout(ctx, stopGrace)
	defer cancel()
	err := s.http.Shutdown(ctx)
	if err != nil {
		err = errors.Join(fmt.Errorf("could not shut down the REST API: %w", err), s.http.Close())
	}
	for _, l := range s.listeners {
		_ = l.Close() // already closed if it was being served
	}
	s.serving.Wait()
	return err
}

// Addrs returns the bound addresses, sorted.
func (s *Server) Addrs() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var addrs []string
	for _, l := range s.listeners {
		addrs = append(addrs, l.Addr().String())
	}
	slices.Sort(addrs)
	return addrs
}

func (s *Server) certificateRead(err error) {
	if err != nil {
		s.log.Warn("could not load the changed REST API certificate; still using the previous one", zap.Error(err))
		return
	}
	s.log.Info("reloaded the REST API certificate")
}
