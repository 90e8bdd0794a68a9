package restapi

import (
	"crypto/tls"
	"net"
	"net/http"
	"sync/atomic"

	"github.com/pgha/pgha/internal/base/admission"
	"github.com/pgha/pgha/internal/base/pki"
)

// CAPath serves the CA certificates of pgha.tls, for PostgreSQL's clients.
const CAPath = "/pgha/ca.crt"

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

// CAHandler serves the CA certificates of identity.
func CAHandler(identity *pki.Identity) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/x-pem-file")
		_, _ = w.Write(identity.BundlePEM()) // the client has gone
	})
}
