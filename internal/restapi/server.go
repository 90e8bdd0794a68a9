package restapi

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/memberkey"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/admission"
	"github.com/pgha/pgha/internal/base/pki"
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
	usage      atomic.Pointer[api.Usage]

	browserTarget string // see RedirectBrowsers
	accounts      func() map[string]account.Account
	onChange      func(api.Change)
	featureTasks  func() []api.Task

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
		onChange:   func(api.Change) {},

		featureTasks: func() []api.Task { return nil },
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
	s.http.Handler = withClusterTLS(s.onlyOwnRequests(s.http.Handler))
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

// VerifyClient specifies whether client certificates are required (row R-008).
type VerifyClient string

// Values of VerifyClient. The empty value means VerifyNone.
const (
	VerifyNone     VerifyClient = "none"
	VerifyOptional VerifyClient = "optional" // required only for changes
	VerifyRequired VerifyClient = "required" // required in the handshake, also for reads
)

// Options are the validated settings of the restapi section (rows C-103 to C-118).
type Options struct {
	// Listen holds "host:port" addresses. An empty host or * means all addresses.
	Listen []string
	// Listeners are already bound and replace Listen, for ports that only root may bind. The server closes them when it
	// stops. A Reload with the same Listen keeps them.
	Listeners []net.Listener
	// StartupWait is how long after Start a health check waits for an agent that has not yet determined whether it is
	// the leader. With zero, the check fails immediately.
	StartupWait time.Duration

	// Username and Password protect all changes. If both are empty, no credentials are required.
	Username, Password string
	// RequireLogin has the effect of the cluster setting pgha.require_login.
	RequireLogin bool
	// MemberKeys verifies the proofs of members. If it is nil, the routes for members need none.
	MemberKeys *memberkey.Ring
	// Locked names a mistake in a setting that should protect changes. While it is set, changes are refused.
	Locked string

	// CertFile and KeyFile enable TLS. The files are reloaded when they change.
	CertFile, KeyFile string
	KeyFilePassword   string
	CAFile            string // verifies client certificates
	VerifyClient      VerifyClient
	// Identity is the certificate of pgha.tls, or nil (see acceptClusterTLS).
	Identity *pki.Identity `json:"-"`

	// Allowlist holds the hosts, addresses and networks that may make changes. Empty allows all. New and Reload resolve
	// the names.
	Allowlist               []string
	AllowlistIncludeMembers bool // also allow the members' API hosts

	ExtraHeaders    map[string]string // added to every response with a body
	ExtraTLSHeaders map[string]string // added if TLS is enabled
	ServerTokens    string            // original, productonly, minimal

	// MaxBody limits a request body, in bytes. The default is 1 MiB, which is below etcd's limit.
	MaxBody int64
	// MaxConnections limits the number of open connections. One address may have a quarter of them. The default is
	// 1000.
	MaxConnections int
}

// Limits of one request. A health check stays far below them.
const (
	readHeaderTimeout = 5 * time.Second
	readTimeout       = 15 * time.Second
	writeTimeout      = 15 * time.Second
	idleTimeout       = 60 * time.Second
	maxHeaderBytes    = 16 << 10
	// operationTimeout is the last resort for one change. Each has a limit of its own, which for a restart follows its
	// progress.
	operationTimeout = 24 * time.Hour
	// maxOperations limits concurrent changes. They wait for the agent, and a runaway script must not pile them up.
	maxOperations = 16
	// maxPolls limits concurrent long polls of /pgha/caught-up.
	maxPolls = 64
	// queryTimeout bounds read requests that call the agent.
	queryTimeout = 10 * time.Second
	// freshTimeout bounds the observation for GET /patroni. Patroni members wait two seconds for a peer.
	freshTimeout = time.Second
)

func (o Options) withDefaults() Options {
	if o.MaxBody <= 0 {
		o.MaxBody = 1 << 20
	}
	if o.MaxConnections <= 0 {
		o.MaxConnections = 1000
	}
	o.VerifyClient = cmp.Or(o.VerifyClient, VerifyNone)
	o.ServerTokens = strings.ToLower(o.ServerTokens)
	return o
}

func (o Options) tls() bool { return o.CertFile != "" }

// Listen opens a listener on an address in the format of Options.Listen.
func Listen(ctx context.Context, address string) (net.Listener, error) {
	var lc net.ListenConfig
	return lc.Listen(ctx, "tcp", listenAddress(address))
}

// listenAddress converts the formats of row C-103 for net.Listen.
func listenAddress(s string) string {
	host, port, err := net.SplitHostPort(s)
	if err != nil || host != "*" {
		return s
	}
	return net.JoinHostPort("", port)
}

// settings is the part of the options that requests read. It is immutable and replaced atomically, so a reload never
// blocks a request.
type settings struct {
	Options
	credentials  [sha256.Size]byte
	tls          *tlsSource     // nil for plain HTTP
	allow        []netip.Prefix // the Allowlist entries that could be resolved
	headers      http.Header
	serverHeader string // "%" stands for the version
}

// newSettings resolves names and loads certificates. It also returns the names that could not be resolved. They are not
// an error, because a DNS outage must not prevent an agent from starting.
func newSettings(ctx context.Context, o Options, notify func(error)) (*settings, []string, error) {
	s := &settings{Options: o, credentials: digest(o.Username, o.Password), headers: http.Header{}}
	for k, v := range o.ExtraHeaders {
		s.headers.Set(k, v)
	}
	if o.tls() {
		for k, v := range o.ExtraTLSHeaders {
			s.headers.Set(k, v)
		}
		src, err := newTLSSource(o, notify)
		if err != nil {
			return nil, nil, err
		}
		s.tls = src
	}
	switch o.ServerTokens {
	case "productonly":
		s.serverHeader = "Patroni"
	case "minimal":
		s.serverHeader = "Patroni/%"
	}
	var unresolved []string
	for _, entry := range o.Allowlist {
		prefixes, err := resolve(ctx, entry)
		if err != nil {
			unresolved = append(unresolved, entry)
		}
		s.allow = append(s.allow, prefixes...)
	}
	return s, unresolved, nil
}

// digest hashes credentials for comparison, so that timing reveals neither their content nor their length.
func digest(username, password string) [sha256.Size]byte {
	return sha256.Sum256([]byte(username + ":" + password))
}

// resolve converts an address, a network or a host name to prefixes.
func resolve(ctx context.Context, entry string) ([]netip.Prefix, error) {
	entry = strings.Trim(strings.TrimSpace(entry), "[]")
	if p, err := netip.ParsePrefix(entry); err == nil {
		return []netip.Prefix{p.Masked()}, nil
	}
	if a, err := netip.ParseAddr(entry); err == nil {
		return []netip.Prefix{single(a)}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", entry)
	if err != nil {
		return nil, err
	}
	prefixes := make([]netip.Prefix, 0, len(addrs))
	for _, a := range addrs {
		prefixes = append(prefixes, single(a))
	}
	return prefixes, nil
}

func single(a netip.Addr) netip.Prefix {
	a = a.Unmap().WithZone("")
	return netip.PrefixFrom(a, a.BitLen())
}

// addressAllowed checks the peer's address against the allowlist. memberURLs are the members' API addresses.
func (s *settings) addressAllowed(r *http.Request, memberURLs []string) bool {
	members := s.AllowlistIncludeMembers
	if len(s.Allowlist) == 0 && !members {
		return true
	}
	host, _, err := net.SplitHostPort(r.RemoteAddr)
	if err != nil {
		return false
	}
	peer, err := netip.ParseAddr(host)
	if err != nil {
		return false
	}
	peer = peer.Unmap().WithZone("")
	if contains(s.allow, peer) {
		return true
	}
	return members && memberAddress(r.Context(), memberURLs, peer)
}

func contains(prefixes []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return p.Contains(a) })
}

// memberAddress reports whether peer is a member's API host. It resolves the hosts for each request (row C-113),
// because members and their addresses change.
func memberAddress(ctx context.Context, urls []string, peer netip.Addr) bool {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	for _, raw := range urls {
		u, err := url.Parse(raw)
		if err != nil || u.Hostname() == "" {
			continue
		}
		prefixes, err := resolve(ctx, u.Hostname())
		if err == nil && contains(prefixes, peer) {
			return true
		}
	}
	return false
}
