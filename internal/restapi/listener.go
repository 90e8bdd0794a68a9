package restapi

import (
	"bytes"
	"crypto/tls"
	"net"
	"sync"
)

// countingListener limits the number of open connections and starts TLS if it is enabled. The TLS setting is read per
// connection, so a reload can switch it on an open port.
type countingListener struct {
	net.Listener
	server *Server

	closing sync.Once
}

// Close is idempotent, because both a reload and the HTTP server's shutdown close the listener.
func (l *countingListener) Close() error {
	var err error
	l.closing.Do(func() { err = l.Listener.Close() })
	return err
}

// Accept makes room for a connection over the limit by closing another; see connPool.
func (l *countingListener) Accept() (net.Conn, error) {
	for {
		raw, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		s := l.server
		c := s.turns.Wrap(raw)
		if excess := s.conns.add(c); excess != nil {
			_ = excess.Close() // its client sees a reset
			if excess == c {
				continue
			}
		}
		conn := &countedConn{Conn: c, release: func() { s.conns.remove(c) }}
		if set := s.settings.Load(); set.tls != nil {
			return tls.Server(conn, &tls.Config{MinVersion: tls.VersionTLS12, GetConfigForClient: set.serverTLS}), nil
		}
		conn.Conn = s.settings.Load().acceptClusterTLS(c)
		return conn, nil
	}
}

type countedConn struct {
	net.Conn
	release func()
	started bool
}

// Read repairs HAProxy checks that Patroni accepts but net/http rejects. A check arrives in a single read.
func (c *countedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if !c.started {
		repairCheck(p[:n])
	}
	c.started = c.started || n > 0
	return n, err
}

func repairCheck(request []byte) {
	// Many configurations have "option httpchk OPTIONS/master" or "GET/master", without the space. HAProxy sends that
	// as "OPTIONS GET/master", and Patroni finds the role in it.
	const method = "OPTIONS "
	at := len(method)
	hasMethod := len(request) > at && bytes.HasPrefix(request, []byte(method))
	if hasMethod && request[at] >= 'A' && request[at] <= 'Z' {
		request[at] = '/'
	}
	// Treat an HTTP/1.1 request without a Host header as HTTP/1.0.
	head, _, whole := bytes.Cut(request, []byte("\r\n\r\n"))
	if at := bytes.Index(head, []byte(" HTTP/1.1")); whole && at > 0 &&
		!bytes.Contains(bytes.ToLower(head), []byte("\r\nhost:")) {
		request[at+len(" HTTP/1.")] = '0'
	}
}

func (c *countedConn) Close() error {
	c.release()
	return c.Conn.Close()
}
