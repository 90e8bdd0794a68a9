package etcd

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc/credentials"

	"github.com/pgha/pgha/internal/base/dns"
)

// clientTLS builds a configuration from the current content of the files.
func (t TLS) clientTLS() (*tls.Config, error) {
	cfg := &tls.Config{MinVersion: tls.VersionTLS12}
	if t.CAFile != "" {
		pem, err := os.ReadFile(t.CAFile)
		if err != nil {
			return nil, fmt.Errorf("could not read the certificate authority: %w", err)
		}
		cfg.RootCAs = x509.NewCertPool()
		if !cfg.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("certificate authority file %s contains no certificate", t.CAFile)
		}
	}
	if t.CertFile != "" {
		key := t.KeyFile
		if key == "" {
			key = t.CertFile
		}
		cert, err := tls.LoadX509KeyPair(t.CertFile, key)
		if err != nil {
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
