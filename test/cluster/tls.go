package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"github.com/pgha/pgha/internal/base/pki"
)

// SecretFile returns the path of the member's cluster secret.
func (m *Member) SecretFile() string { return filepath.Join(m.dir, "cluster.secret") }

// WriteSecrets replaces the member's secret file.
func (m *Member) WriteSecrets(secrets ...string) error {
	return m.WritePrivate(m.SecretFile(), []byte(strings.Join(secrets, "\n")+"\n"))
}

// WritePrivate atomically replaces a file that only the PostgreSQL user may read.
func (m *Member) WritePrivate(path string, data []byte) error {
	if err := os.WriteFile(path+".new", data, 0o600); err != nil {
		return fmt.Errorf("could not write a file of %s: %w", m.Name, err)
	}
	if err := m.c.chown(path + ".new"); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

// UseIdentity sets the certificate of this process's later connections to the agents, the embedded etcd and PostgreSQL.
func (c *Cluster) UseIdentity(o pki.Options) error {
	identity, err := pki.Load(o)
	if err != nil {
		return err
	}
	c.identity.Store(identity)
	dir := filepath.Dir(c.ClientCertificate())
	return errors.Join(identity.WriteFiles(dir), c.chown(dir), c.chown(c.ClientCertificate()))
}

// ClientCertificate returns the path of the certificate and key that the superuser and the replication role need over
// the network. The PostgreSQL user can read it too.
func (c *Cluster) ClientCertificate() string {
	return filepath.Join(c.Dir, "client", pki.MemberFileName)
}

// SSLParameters returns the TLS settings for those roles, as the query of a connection URI.
func (c *Cluster) SSLParameters() string {
	if c.Options.NoTLS {
		return "sslmode=disable"
	}
	return "sslmode=require&sslcert=" + c.ClientCertificate() + "&sslkey=" + c.ClientCertificate()
}

// makeSecret creates the cluster secret unless Options.NoTLS is set.
func (c *Cluster) makeSecret() error {
	if c.Options.NoTLS {
		return nil
	}
	c.Secret = cmp.Or(c.Options.Secret, pki.NewSecret())
	return c.UseIdentity(pki.Options{Secret: c.Secret})
}

// etcdCertificate returns the paths of the CA, and of the certificate and key that an external etcd and its clients share.
func (c *Cluster) etcdCertificate() (ca, cert string) {
	return filepath.Join(c.Dir, "tls", pki.CAFileName), filepath.Join(c.Dir, "tls", pki.MemberFileName)
}

// makeEtcdCertificate writes those files if Options.ExternalEtcdTLS is set.
func (c *Cluster) makeEtcdCertificate() (err error) {
	if !c.Options.ExternalEtcdTLS {
		return nil
	}
	o := pki.Options{Secret: pki.NewSecret(), Name: "etcd"}
	for _, e := range c.Etcd.Members {
		o.Hosts = append(o.Hosts, e.Address)
	}
	if c.Etcd.identity, err = pki.Load(o); err != nil {
		return err
	}
	ca, cert := c.etcdCertificate()
	dir := filepath.Dir(ca)
	return errors.Join(c.Etcd.identity.WriteFiles(dir), c.chown(dir), c.chown(ca), c.chown(cert))
}

// dialMember is like Dial, with TLS if this process has an identity.
func (c *Cluster) dialMember(ctx context.Context, address, protocol string) (net.Conn, error) {
	return c.dialAs(ctx, c.identity.Load(), address, protocol)
}

// dialAs is like Dial, with TLS unless identity is nil.
func (c *Cluster) dialAs(ctx context.Context, identity *pki.Identity, address, protocol string) (net.Conn, error) {
	tcp := func(ctx context.Context, address string) (net.Conn, error) { return c.Dial(ctx, "tcp", address) }
	if identity != nil {
		return identity.Dial(ctx, address, protocol, tcp, tcp)
	}
	return tcp(ctx, address)
}

func (c *Cluster) dialEtcd(ctx context.Context, address string) (net.Conn, error) {
	if c.Options.Etcd == EtcdExternal {
		return c.dialAs(ctx, c.Etcd.identity, address, "h2")
	}
	return c.dialMember(ctx, address, "h2")
}

// restDialer returns the dialer for a REST request. Reads use plain HTTP, as a load balancer does.
func (c *Cluster) restDialer(method string) func(ctx context.Context, network, address string) (net.Conn, error) {
	if method == http.MethodGet {
		return c.Dial
	}
	return func(ctx context.Context, _, address string) (net.Conn, error) {
		return c.dialMember(ctx, address, "http/1.1")
	}
}
