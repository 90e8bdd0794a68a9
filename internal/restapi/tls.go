package restapi

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/base/admission"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/pki/keyfile"
	"github.com/pgha/pgha/internal/base/textfile"
)

// tlsSource provides the TLS configuration for new connections. It reloads the certificate files when they change, so
// rotation needs no signal or restart.
type tlsSource struct {
	opts   Options
	config atomic.Pointer[tls.Config]
	// notify is called after every attempt to load changed files.
	notify func(error)

	mu      sync.Mutex // held by the handshake that is checking the files
	seen    fileMarks
	checked time.Time
}

// fileMarks detects changed files without reading them.
type fileMarks [3]struct {
	modified, changed time.Time // chown updates only the latter
	size              int64
}

// tlsCheckInterval is the minimum time between checks of the certificate files.
const tlsCheckInterval = time.Second

func newTLSSource(o Options, notify func(error)) (*tlsSource, error) {
	s := &tlsSource{opts: o, notify: notify}
	s.seen = s.marks()
	c, err := loadTLS(o)
	if err != nil {
		return nil, err
	}
	s.config.Store(c)
	s.checked = time.Now()
	return s, nil
}

// current returns the configuration for a new connection. If the changed files are invalid (partly written, or a key
// that does not match), the old certificate stays in use until they change again.
func (s *tlsSource) current() *tls.Config {
	// Do not wait if another handshake is already checking.
	if s.mu.TryLock() {
		defer s.mu.Unlock()
		if time.Since(s.checked) >= tlsCheckInterval {
			s.checked = time.Now()
			s.refresh()
		}
	}
	return s.config.Load()
}

func (s *tlsSource) refresh() {
	marks := s.marks()
	if marks == s.seen {
		return
	}
	s.seen = marks
	c, err := loadTLS(s.opts)
	if err == nil {
		s.config.Store(c)
	}
	s.notify(err)
}

func (s *tlsSource) marks() fileMarks {
	var m fileMarks
	for i, name := range []string{s.opts.CertFile, s.opts.KeyFile, s.opts.CAFile} {
		if name == "" {
			continue
		}
		if fi, err := os.Stat(name); err == nil {
			m[i].modified, m[i].size = fi.ModTime(), fi.Size()
			if sys, ok := fi.Sys().(*syscall.Stat_t); ok {
				m[i].changed = time.Unix(sys.Ctim.Unix())
			}
		}
	}
	return m
}

// CheckTLS returns the error with which New would fail on the certificate files of o.
func CheckTLS(o Options) error {
	if !o.tls() {
		return nil
	}
	_, err := loadTLS(o)
	return err
}

func loadTLS(o Options) (*tls.Config, error) {
	cert, err := keyfile.LoadKeyPair(o.CertFile, o.KeyFile, o.KeyFilePassword)
	if err != nil {
		return nil, fmt.Errorf("could not load restapi.certfile and restapi.keyfile: %w", err)
	}
	c := &tls.Config{
		Certificates: []tls.Certificate{cert},
		MinVersion:   tls.VersionTLS12,
		NextProtos:   []string{"http/1.1"},
		ClientCAs:    x509.NewCertPool(), // without a CA, no client certificate is valid
	}
	if o.CAFile != "" {
		pem, err := textfile.ReadFile(o.CAFile)
		if err != nil {
			return nil, fmt.Errorf("could not read restapi.cafile: %w", err)
		}
		if !c.ClientCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("restapi.cafile %s contains no certificate", o.CAFile)
		}
	}
	switch o.VerifyClient {
	case VerifyRequired:
		c.ClientAuth = tls.RequireAndVerifyClientCert
	case VerifyOptional:
		c.ClientAuth = tls.VerifyClientCertIfGiven
	case VerifyNone:
	}
	return c, nil
}

// acceptClusterTLS lets the client of c choose between the cluster's TLS and plain HTTP, which keeps the health checks
// of load balancers cheap. If restapi.certfile is set, the port has only TLS, and serverTLS selects the certificate.
func (s *settings) acceptClusterTLS(c net.Conn) net.Conn {
	if s.Identity == nil || s.tls != nil {
		return c
	}
	return &dualConn{Conn: c, identity: s.Identity}
}

// serverTLS returns the configuration for a port with restapi.certfile. Members request the cluster's certificate by
// its name.
func (s *settings) serverTLS(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	if s.Identity == nil || hello.ServerName != s.Identity.MemberName() {
		return s.tls.current(), nil
	}
	config := s.Identity.ServerConfig()
	if s.VerifyClient == VerifyRequired {
		config.ClientAuth = tls.RequireAndVerifyClientCert
	}
	// Any verified certificate satisfies verify_client, but the cluster's CA may also issue certificates to others.
	config.VerifyConnection = func(state tls.ConnectionState) error {
		if len(state.PeerCertificates) > 0 && !s.Identity.IsMember(&state) {
			return errNotMember
		}
		return nil
	}
	return config, nil
}

// dualConn starts TLS if the first byte requests it. It decides in Read and not in Accept, so that an idle client
// delays no other and is subject to the HTTP server's timeouts.
type dualConn struct {
	net.Conn
	identity *pki.Identity
	stream   net.Conn // nil until the first byte has arrived; used only by Read
	secure   atomic.Pointer[tls.Conn]
}

func (c *dualConn) Read(p []byte) (int, error) {
	if c.stream != nil {
		return c.stream.Read(p)
	}
	n, err := c.Conn.Read(p)
	switch {
	case n == 0:
		return 0, err
	case p[0] != admission.HandshakeRecord:
		c.stream = c.Conn
		return n, err
	}
	conn := tls.Server(&replayConn{Conn: c.Conn, first: append([]byte(nil), p[:n]...)}, c.identity.ServerConfig())
	c.stream = conn
	c.secure.Store(conn)
	return conn.Read(p)
}

func (c *dualConn) Write(p []byte) (int, error) {
	if conn := c.secure.Load(); conn != nil {
		return conn.Write(p)
	}
	return c.Conn.Write(p)
}

// LocalAddr lets withClusterTLS find the connection of a request, through any wrappers around it.
func (c *dualConn) LocalAddr() net.Addr { return dualAddr{c.Conn.LocalAddr(), c} }

type dualAddr struct {
	net.Addr
	conn *dualConn
}

// replayConn returns first before it reads from the connection.
type replayConn struct {
	net.Conn
	first []byte
}

func (c *replayConn) Read(p []byte) (int, error) {
	if len(c.first) == 0 {
		return c.Conn.Read(p)
	}
	n := copy(p, c.first)
	c.first = c.first[n:]
	return n, nil
}

// withClusterTLS sets Request.TLS for a dualConn, which net/http does not recognize as a TLS connection.
func withClusterTLS(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if address, ok := r.Context().Value(http.LocalAddrContextKey).(dualAddr); ok {
			if conn := address.conn.secure.Load(); conn != nil {
				r = r.WithContext(r.Context())
				r.TLS = new(conn.ConnectionState())
			}
		}
		next.ServeHTTP(w, r)
	})
}
