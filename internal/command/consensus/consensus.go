// Package consensus opens the consensus store that a configuration specifies.
package consensus

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/pki/keyfile"
	"github.com/pgha/pgha/internal/base/textfile"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/document"
	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/internal/dcs/kubernetes"
	"github.com/pgha/pgha/internal/dcs/storehistory"
	"github.com/pgha/pgha/internal/dcs/zookeeper"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
)

// Options holds the settings that do not come from the configuration file. The zero value suits a short-lived program.
type Options struct {
	// Member is set by agents. They discover etcd members that the configuration does not list (row D-15), and in the
	// other stores they end expired leases.
	Member bool
	// DataDir is the member's data directory, or "".
	DataDir string
	// ClusterID is the ID of the store that was last used, or zero if it is unknown.
	ClusterID uint64
	// Refused is the result of LeftStores.
	Refused []uint64
	// Installation is the setting pgha.installation.
	Installation string
	// Login may be nil.
	Login etcd.Login
	// Identity secures the connections to the embedded etcd. It is nil unless config.Config.StoreUsesTLS.
	Identity *pki.Identity
	Log      *zap.Logger
}

func (o Options) origin() document.Origin {
	if o.ClusterID != 0 {
		return document.UsedBefore
	}
	if _, err := os.Stat(filepath.Join(o.DataDir, "PG_VERSION")); err == nil && o.DataDir != "" {
		return document.Adopted
	}
	return document.NoData
}

// LeftStores returns the IDs of the embedded etcd clusters that the member of c has left in a recovery. Their hosts may
// return, and c may still list them. It returns none for an external etcd, to which a cluster can be moved back.
func LeftStores(c *config.Config) []uint64 {
	if !c.FollowsEtcdMembers() || c.Pgha.StateDir == "" {
		return nil
	}
	return storehistory.Read(c.Pgha.StateDir, c.Scope).Left()
}

// Open returns a client for the keys of one cluster. namespace has no trailing slash. The client connects on first use.
// An error begins with the name of the section that is invalid.
func Open(s config.Store, namespace, scope string, o Options) (_ dcs.Store, err error) {
	base := strings.TrimSuffix(namespace+"/"+scope, "/")
	var transport document.WatchTransport
	switch {
	case s.Kubernetes != nil:
		transport, err = openKubernetes(s.Kubernetes, scope)
	case s.ZooKeeper != nil:
		transport, err = openZooKeeper(s.ZooKeeper, base)
	default:
		store, err := openEtcd(s.Etcd3, base, o)
		if err != nil {
			return nil, fmt.Errorf("etcd3: %w", err)
		}
		return store, nil
	}
	if err != nil {
		return nil, err
	}
	return document.Open(document.Options{
		Transport: transport, Member: o.Member, Origin: o.origin(), Installation: o.Installation,
		MinTTL: config.DocumentStoreMinTTL, Log: o.Log,
	}), nil
}

func openEtcd(e config.Etcd3, base string, o Options) (*etcd.Store, error) {
	return etcd.New(etcd.Options{
		Endpoints: e.Endpoints(), Protocol: e.Protocol, DefaultPort: e.Port, SRV: e.SRV, SRVSuffix: e.SRVSuffix,
		Discover: o.Member && !e.UseProxies && e.Proxy == "", Username: e.Username, Password: e.Password.Reveal(),
		Login: o.Login, Identity: o.Identity,
		TLS:      etcd.TLS{CAFile: e.CACert, CertFile: e.Cert, KeyFile: e.Key},
		BasePath: base, Logger: o.Log, ClusterID: o.ClusterID, Refused: o.Refused,
	})
}

func openKubernetes(k *config.KubernetesStore, scope string) (document.WatchTransport, error) {
	connection, err := kubeclient.Connect(k.Context)
	if err != nil {
		return nil, fmt.Errorf("kubernetes: %w", err)
	}
	labels := map[string]string{cmp.Or(k.ScopeLabel, "cluster-name"): scope}
	maps.Copy(labels, k.Labels)
	return kubernetes.New(kubernetes.Options{
		Server: connection.Server, HTTP: connection.HTTP, Namespace: cmp.Or(k.Namespace, connection.Namespace),
		Name:   scope,
		Labels: labels, PatroniUsesEndpoints: k.UseEndpoints,
	}), nil
}

func openZooKeeper(z *config.ZooKeeper, base string) (_ document.WatchTransport, err error) {
	o := zookeeper.Options{Servers: z.Hosts, ACL: map[string][]string{}}
	for principal := range z.SetACLs {
		o.ACL[principal] = z.Permissions(principal)
	}
	if z.AuthData.Digest.IsSet() {
		o.Auth = map[string]string{"digest": z.AuthData.Digest.Reveal()}
	}
	if z.UseSSL {
		if o.TLS, err = zooKeeperTLS(z); err != nil {
			return nil, err
		}
	}
	transport, err := zookeeper.New(o, base)
	if err != nil {
		return nil, fmt.Errorf("zookeeper: %w", err)
	}
	return transport, nil
}

func zooKeeperTLS(z *config.ZooKeeper) (*tls.Config, error) {
	c := &tls.Config{MinVersion: tls.VersionTLS12, InsecureSkipVerify: z.Verify != nil && !*z.Verify} //nolint:gosec // on request
	if z.CACert != "" {
		pem, err := textfile.ReadFile(z.CACert)
		if err != nil {
			return nil, fmt.Errorf("zookeeper.cacert: %w", err)
		}
		c.RootCAs = x509.NewCertPool()
		if !c.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("zookeeper.cacert: %s contains no PEM certificate", z.CACert)
		}
	}
	if z.Cert == "" {
		return c, nil
	}
	// The files are read for each connection, so that a renewed certificate needs no restart.
	c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		pair, err := keyfile.LoadKeyPair(z.Cert, z.Key, z.KeyPassword.Reveal())
		if err != nil {
			return nil, fmt.Errorf("zookeeper.cert: %w", err)
		}
		return &pair, nil
	}
	_, err := c.GetClientCertificate(nil)
	return c, err
}
