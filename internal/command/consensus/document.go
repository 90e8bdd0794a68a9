package consensus

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"maps"
	"os"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs/document"
	"github.com/pgha/pgha/internal/dcs/kubernetes"
	"github.com/pgha/pgha/internal/dcs/zookeeper"
	"github.com/pgha/pgha/internal/feature/kube"
	"github.com/pgha/pgha/internal/restapi"
)

func openKubernetes(k *config.KubernetesStore, scope string) (document.WatchTransport, error) {
	connection, err := kube.Connect(k.Context)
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
		pem, err := os.ReadFile(z.CACert)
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
		pair, err := restapi.LoadKeyPair(z.Cert, z.Key, z.KeyPassword.Reveal())
		if err != nil {
			return nil, fmt.Errorf("zookeeper.cert: %w", err)
		}
		return &pair, nil
	}
	_, err := c.GetClientCertificate(nil)
	return c, err
}
