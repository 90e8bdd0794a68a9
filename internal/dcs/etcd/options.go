package etcd

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/url"
	"strings"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/credentials"

	"github.com/pgha/pgha/internal/base/dns"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/textfile"
)

// Options configures the connection to etcd. A zero duration selects the default.
type Options struct {
	// Endpoints are "host", "host:port", "[v6]:port", or URLs with http or https. The first ones
	// are preferred.
	Endpoints []string
	// Protocol is http or https, for endpoints without a scheme. Default http.
	Protocol string
	// DefaultPort is for endpoints without one. Default 2379.
	DefaultPort int
	// SRV is a domain whose SRV records name the endpoints. SRVSuffix is appended to the service name (rows C-054 and
	// C-055).
	SRV, SRVSuffix string
	// LookupSRV resolves SRV records. The default is the system resolver.
	LookupSRV func(ctx context.Context, service, proto, name string) ([]*net.SRV, error)
	// Discover periodically adds the client URLs of the etcd members to the endpoints (row D-15).
	Discover bool

	Username, Password string
	// Login, if set, is called whenever etcd rejects a request because of a missing or invalid token.
	Login Login
	TLS   TLS
	// Identity, if set, secures all connections. TLS and the schemes of the endpoints are then ignored.
	Identity *pki.Identity

	// BasePath is "/" + namespace + "/" + scope (row D-01).
	BasePath string
	// ClusterID is the ID of the etcd cluster that was last used, or zero. Endpoints of another cluster are accepted
	// only after that one has not responded for ten seconds.
	ClusterID uint64
	// Refused lists the IDs of etcd clusters whose endpoints are never accepted.
	Refused []uint64
	// RequestTimeout bounds every call, in addition to its context. Default 3 s.
	RequestTimeout time.Duration
	// HedgeDelay is how long an endpoint may take before another is tried too. Default 100 ms.
	HedgeDelay time.Duration
	// WatchProbe is how long a watch may be idle before its endpoint is probed, and WatchTimeout how long the response
	// may take. The defaults are 10 s and 1 s. The endpoint is also probed as soon as another request to it is slow,
	// such as a lease renewal.
	WatchProbe, WatchTimeout time.Duration
	// Dial opens connections. Default: TCP.
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// Logger may be nil.
	Logger *zap.Logger
}

// Login returns the currently configured credentials, or false if they are unknown. It must not block. If etcd rejects
// them, the previous ones are tried, because an operator who changes a password updates the configuration files first.
type Login func() (user, password string, ok bool)

// TLS configures secure connections. The files are read at each handshake, so renewed certificates need no restart.
type TLS struct {
	// CAFile verifies the servers. If it is empty, the system's CAs are used.
	CAFile string
	// CertFile and KeyFile identify this client.
	CertFile, KeyFile string
}

// Intervals between endpoint discoveries.
const (
	discoverInterval      = 100 * time.Second
	discoverRetryInterval = 10 * time.Second // after a failed lookup
)

func (o *Options) setDefaults() {
	o.Protocol, o.DefaultPort = cmp.Or(o.Protocol, "http"), cmp.Or(o.DefaultPort, 2379)
	o.RequestTimeout, o.HedgeDelay = cmp.Or(o.RequestTimeout, 3*time.Second), cmp.Or(o.HedgeDelay, 100*time.Millisecond)
	o.WatchProbe, o.WatchTimeout = cmp.Or(o.WatchProbe, 10*time.Second), cmp.Or(o.WatchTimeout, time.Second)
	o.Logger = cmp.Or(o.Logger, zap.NewNop())
	if o.LookupSRV == nil {
		o.LookupSRV = func(ctx context.Context, service, proto, name string) ([]*net.SRV, error) {
			_, records, err := net.DefaultResolver.LookupSRV(ctx, service, proto, name)
			return records, err
		}
	}
	if o.Dial == nil {
		o.Dial = dialTCP
	}
}

// target is one endpoint's address.
type target struct {
	address string // host:port
	secure  bool
}

func (t target) String() string {
	if t.secure {
		return "https://" + t.address
	}
	return "http://" + t.address
}

// parseEndpoint parses an endpoint in any of the accepted forms.
func parseEndpoint(s, protocol string, port int) (target, error) {
	s = strings.TrimSpace(s)
	secure := protocol == "https"
	if strings.Contains(s, "://") {
		u, err := url.Parse(s)
		if err != nil {
			return target{}, fmt.Errorf("endpoint: %w", err)
		}
		switch u.Scheme {
		case "http":
			secure = false
		case "https":
			secure = true
		default:
			return target{}, fmt.Errorf("endpoint %q: scheme must be http or https", s)
		}
		s = u.Host
	}
	host, p := s, fmt.Sprint(port)
	if h, explicit, err := net.SplitHostPort(s); err == nil {
		host, p = h, explicit
	}
	host = strings.Trim(host, "[]")
	if host == "" || strings.ContainsAny(host, "/ []") {
		return target{}, fmt.Errorf("endpoint %q: want host:port", s)
	}
	return target{address: net.JoinHostPort(host, p), secure: secure}, nil
}

// clientTLS builds a configuration from the current content of the files.
func (t TLS) clientTLS() (*tls.Config, error) {
	cfg := &tls.Config{MinVersion: tls.VersionTLS12}
	if t.CAFile != "" {
		pem, err := textfile.ReadFile(t.CAFile)
		if err != nil {
			return nil, fmt.Errorf("could not read the certificate authority: %w", err)
		}
		cfg.RootCAs = x509.NewCertPool()
		if !cfg.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("certificate authority file %s contains no certificate", t.CAFile)
		}
	}
	if t.CertFile != "" {
		certPEM, certErr := textfile.ReadFile(t.CertFile)
		keyPEM, keyErr := textfile.ReadFile(cmp.Or(t.KeyFile, t.CertFile))
		cert, err := tls.X509KeyPair(certPEM, keyPEM)
		if err := cmp.Or(certErr, keyErr, err); err != nil {
			return nil, fmt.Errorf("could not load the client certificate: %w", err)
		}
		cfg.Certificates = []tls.Certificate{cert}
	}
	return cfg, nil
}

// freshTLS reads the files at each handshake, so that a renewed certificate is used by the next
// connection.
type freshTLS struct {
	files TLS
	base  credentials.TransportCredentials
}

func newFreshTLS(files TLS) credentials.TransportCredentials {
	return &freshTLS{files: files, base: credentials.NewTLS(&tls.Config{MinVersion: tls.VersionTLS12})}
}

func (f *freshTLS) ClientHandshake(
	ctx context.Context, authority string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	cfg, err := f.files.clientTLS()
	if err != nil {
		return nil, nil, err
	}
	conn, info, err := credentials.NewTLS(cfg).ClientHandshake(ctx, authority, raw)
	if unknown := (x509.UnknownAuthorityError{}); errors.As(err, &unknown) && f.files.CAFile == "" {
		// Old Patroni versions did not verify the certificate, so migrated configurations may lack the setting.
		err = fmt.Errorf("%w: set etcd3.cacert to the CA certificate", err)
	}
	return conn, info, err
}

func (f *freshTLS) ServerHandshake(net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return nil, nil, fmt.Errorf("tls: client credentials cannot be used for a server handshake")
}

func (f *freshTLS) Info() credentials.ProtocolInfo { return f.base.Info() }

func (f *freshTLS) Clone() credentials.TransportCredentials {
	return &freshTLS{files: f.files, base: f.base.Clone()}
}

func (f *freshTLS) OverrideServerName(string) error { return nil }

// dialTCP opens a connection that the kernel closes when the peer's host stops responding, using keep-alives while it
// is idle and a user timeout while it has unacknowledged data.
func dialTCP(ctx context.Context, address string) (net.Conn, error) {
	d := net.Dialer{
		Timeout: 2 * time.Second, Resolver: dns.Resolver(),
		KeepAliveConfig: net.KeepAliveConfig{
			Enable: true, Idle: 10 * time.Second, Interval: 2 * time.Second, Count: 3,
		},
	}
	conn, err := d.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	if tcp, ok := conn.(*net.TCPConn); ok {
		setUserTimeout(tcp, 5*time.Second)
	}
	return conn, nil
}

// setUserTimeout sets TCP_USER_TIMEOUT. Errors are ignored, because the connection also works without it.
func setUserTimeout(conn *net.TCPConn, d time.Duration) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(d.Milliseconds()))
	})
}
