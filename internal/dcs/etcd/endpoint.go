package etcd

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/stats"

	"github.com/pgha/pgha/internal/dcs"
)

// endpoint is one etcd server and its connection, which exists only while it is in use.
type endpoint struct {
	target     target
	discovered bool // found by discovery, not configured
	client     *clientv3.Client
	kv         pb.KVClient
	lease      pb.LeaseClient
	watch      pb.WatchClient
	cluster    pb.ClusterClient
	maint      pb.MaintenanceClient
	clusterID  *atomic.Uint64 // from the last response on the current connection, or zero
	// failedDial is nil unless the last connection has failed. gRPC keeps only the text of that error.
	failedDial *atomic.Pointer[failedDial]

	user       user // the last authenticated user, or else the first one
	before     user // the previous user, as long as it can authenticate
	auth       pb.AuthClient
	login      chan struct{} // semaphore that guards the token
	token      string
	authOff    bool // requests are sent without a token
	configured Login
	refused    error     // error of the last authentication, or nil
	refusedAt  time.Time // time of that error
}

type user struct{ name, password string }

// Buffers and windows are small, because an agent's values are a few hundred bytes and it should idle in a few
// megabytes.
const (
	bufferSize       = 4 << 10
	windowSize       = 64 << 10
	maxResponse      = 32 << 20
	connIdle         = 2 * time.Minute
	maxRedialBackoff = time.Second
	// loginPause is the backoff after a rejected login. etcd needs about 100 ms to check a password, so immediate
	// retries by all agents would overload it.
	loginPause = time.Second
)

func newEndpoint(t target, o *Options) (*endpoint, error) {
	creds := insecure.NewCredentials()
	if t.secure && o.Identity == nil { // the dialer of an identity adds TLS itself
		creds = newFreshTLS(o.TLS)
	}
	observer := observer{new(atomic.Uint64)}
	failed := new(atomic.Pointer[failedDial])
	client, err := clientv3.New(clientv3.Config{
		Endpoints: []string{t.address}, DialOptions: dialOptions(o, creds, observer, failed), Logger: zap.NewNop(),
		// Behind a load balancer, only a new connection gets away from a hung server.
		DialKeepAliveTime: 10 * time.Second, DialKeepAliveTimeout: 5 * time.Second,
		MaxUnaryRetries: 1, // the client's retries would hide a rejected token and resend writes
	})
	if err != nil {
		return nil, fmt.Errorf("endpoint %s: %w", t.address, err)
	}
	conn := client.ActiveConnection()
	login := make(chan struct{}, 1)
	login <- struct{}{}
	return &endpoint{
		login: login, target: t, client: client, user: user{o.Username, o.Password}, authOff: o.Username == "",
		configured: o.Login, clusterID: observer.clusterID, failedDial: failed,
		kv: pb.NewKVClient(conn), lease: pb.NewLeaseClient(conn), watch: pb.NewWatchClient(conn),
		cluster: pb.NewClusterClient(conn), maint: pb.NewMaintenanceClient(conn), auth: pb.NewAuthClient(conn),
	}, nil
}

// failedDial is the error of a connection. unreachable is set if it timed out or was refused.
type failedDial struct {
	err         error
	unreachable bool
}

func dialOptions(
	o *Options, creds credentials.TransportCredentials, handler stats.Handler, failed *atomic.Pointer[failedDial],
) []grpc.DialOption {
	dial := o.Dial
	if identity, tcp := o.Identity, o.Dial; identity != nil {
		dial = func(ctx context.Context, address string) (net.Conn, error) {
			return identity.Dial(ctx, address, "h2", tcp, tcp)
		}
	}
	return []grpc.DialOption{
		grpc.WithTransportCredentials(creds),
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			conn, err := dial(ctx, address)
			if err == nil {
				failed.Store(nil)
			} else {
				failed.Store(&failedDial{err, ctx.Err() != nil || errors.Is(err, syscall.ECONNREFUSED)})
			}
			return conn, err
		}),
		grpc.WithNoProxy(),
		grpc.WithReadBufferSize(bufferSize), grpc.WithWriteBufferSize(bufferSize),
		grpc.WithStaticStreamWindowSize(windowSize), grpc.WithStaticConnWindowSize(windowSize),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxResponse)),
		grpc.WithDisableRetry(), grpc.WithDisableServiceConfig(), grpc.WithDisableHealthCheck(),
		grpc.WithIdleTimeout(connIdle),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{
				BaseDelay:  50 * time.Millisecond,
				Multiplier: 1.6,
				Jitter:     0.2,
				MaxDelay:   maxRedialBackoff,
			},
			MinConnectTimeout: 2 * time.Second,
		}),
		grpc.WithStatsHandler(handler),
	}
}

// sentKey is the context key of the flag that records whether a request was sent.
type sentKey struct{}

// withSent returns a context and a flag that is set when the request's header is passed to the transport. Until then
// the server cannot have received the request.
func withSent(ctx context.Context) (context.Context, *atomic.Bool) {
	sent := new(atomic.Bool)
	return context.WithValue(ctx, sentKey{}, sent), sent
}

// unsent returns a context for a request that precedes a write, and so must not set its flag.
func unsent(ctx context.Context) context.Context { return context.WithValue(ctx, sentKey{}, nil) }

// observer sets the flag of withSent, and keeps the cluster ID of an endpoint.
type observer struct{ clusterID *atomic.Uint64 }

func (observer) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context   { return ctx }
func (observer) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }

// HandleConn forgets the cluster ID, because the next connection may reach another server.
func (o observer) HandleConn(context.Context, stats.ConnStats) { o.clusterID.Store(0) }

func (o observer) HandleRPC(ctx context.Context, s stats.RPCStats) {
	switch s := s.(type) {
	case *stats.OutHeader:
		markSent(ctx)
	case *stats.InPayload:
		if resp, ok := s.Payload.(interface{ GetHeader() *pb.ResponseHeader }); ok {
			o.clusterID.Store(resp.GetHeader().GetClusterId())
		}
	}
}

func markSent(ctx context.Context) {
	if sent, ok := ctx.Value(sentKey{}).(*atomic.Bool); ok {
		sent.Store(true)
	}
}

// do sends one request, with a token if authentication is configured. If the token is rejected, it retries once with a
// new one. A request whose token was rejected was not applied.
func do[T any](ctx context.Context, e *endpoint, call func(context.Context, *endpoint) (T, error)) (T, error) {
	// Without this, a server that has lost its leader would hold the request instead of failing it.
	ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader)
	with := func(token string) (T, error) {
		if token == "" {
			return call(ctx, e)
		}
		return call(metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, token), e)
	}
	var zero T
	for attempt := 0; ; attempt++ {
		token, err := e.currentToken(ctx)
		if err != nil {
			return zero, err
		}
		v, err := with(token)
		if err == nil || !tokenRejected(err) {
			return v, err
		}
		if attempt > 0 {
			if token, ok := e.loginAsPrevious(ctx, token); ok { // a new user may not have been granted its role yet
				return with(token)
			}
			return v, err
		}
		e.dropToken(ctx, token)
	}
}

// loginAsPrevious logs in as the previous user, if that is still possible.
func (e *endpoint) loginAsPrevious(ctx context.Context, refused string) (token string, ok bool) {
	select {
	case <-e.login:
	case <-ctx.Done():
		return "", false
	}
	defer func() { e.login <- struct{}{} }()
	if e.token != refused && e.token != "" {
		return e.token, true // a concurrent request has replaced the token
	}
	if e.before.name == "" {
		return "", false
	}
	err := e.logIn(ctx, e.before)
	if err == nil || errors.Is(err, dcs.ErrAuth) {
		e.before = user{} // the next login tries the new user first again
	}
	return e.token, err == nil
}

// currentToken logs in if there is no token yet.
func (e *endpoint) currentToken(ctx context.Context) (string, error) {
	select {
	case <-e.login:
	case <-ctx.Done():
		return "", ctx.Err()
	}
	defer func() { e.login <- struct{}{} }()
	if e.token != "" || e.authOff {
		return e.token, nil
	}
	if e.refused != nil && time.Since(e.refusedAt) < loginPause {
		return "", e.refused
	}
	last, now := e.user, e.user
	if e.configured != nil {
		if name, password, ok := e.configured(); ok && name != "" {
			now = user{name, password}
		}
	}
	err := e.logIn(ctx, now)
	if errors.Is(err, dcs.ErrAuth) && now != last && last.name != "" {
		if before := e.logIn(ctx, last); !errors.Is(before, dcs.ErrAuth) {
			err = before
		}
	}
	e.refused = nil
	if errors.Is(err, dcs.ErrAuth) {
		e.refused, e.refusedAt = err, time.Now()
	}
	if e.user.name != last.name {
		e.before = last
	}
	return e.token, err
}

// logIn obtains a token or detects that none is needed. A rejection is an ErrAuth.
func (e *endpoint) logIn(ctx context.Context, u user) error {
	if u.name == "" {
		e.authOff = true
		return nil
	}
	resp, err := e.auth.Authenticate(unsent(ctx), &pb.AuthenticateRequest{
		Name:     u.name,
		Password: u.password,
	})
	if authOff(err) {
		e.authOff = true
		return nil
	}
	if err != nil {
		v, translated := classify(err)
		if v == verdictFinal {
			translated = asAuth(translated)
		}
		return fmt.Errorf("could not log in to etcd as %q: %w", u.name, translated)
	}
	e.user, e.token = u, resp.Token
	return nil
}

// asAuth wraps a definite rejection of a login in ErrAuth, regardless of its text.
func asAuth(err error) error {
	return fmt.Errorf("%w: %w", dcs.ErrAuth, err)
}

// dropToken discards a rejected token, unless a concurrent call has already replaced it.
func (e *endpoint) dropToken(ctx context.Context, token string) {
	select {
	case <-e.login:
	case <-ctx.Done():
		return
	}
	defer func() { e.login <- struct{}{} }()
	if e.token == token {
		e.token, e.authOff = "", false
	}
}
