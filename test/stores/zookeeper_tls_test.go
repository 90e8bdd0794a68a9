//go:build stores

package stores

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// TestZooKeeper_TLS runs pghactl with Patroni's settings against a server that requires a client certificate.
func TestZooKeeper_TLS(t *testing.T) {
	dir := t.TempDir()
	file := func(name string) string { return filepath.Join(dir, name) }
	for _, name := range []string{"server", "client", "other"} {
		out, err := exec.CommandContext(t.Context(), "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN="+name,
			"-addext", "subjectAltName=IP:127.0.0.1", "-keyout", file(name+".key"), "-out", file(name+".crt")).CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	key, err := os.ReadFile(file("server.key"))
	must(t, err)
	certificate, err := os.ReadFile(file("server.crt"))
	must(t, err)
	must(t, os.WriteFile(file("server.pem"), append(key, certificate...), 0o600))
	address := pgtest.FreeAddress(t)
	_, port, _ := strings.Cut(address, ":")

	c, err := cluster.Start(t.Context(), cluster.Options{
		Etcd: cluster.ZooKeeper, Idle: true, Names: []string{"a"}, ZooKeeperConfig: fmt.Sprintf(`secureClientPortAddress=127.0.0.1
secureClientPort=%s
serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory
ssl.keyStore.location=%s
ssl.trustStore.location=%s
ssl.trustStore.type=PEM
ssl.hostnameVerification=false
`, port, file("server.pem"), file("client.crt")),
	})
	must(t, err)
	t.Cleanup(func() { must(t, c.Close()) })
	must(t, c.Put(t.Context(), "config", `{"ttl": 4711}`))

	showConfig := func(ctx context.Context, ca, client string) (string, error) {
		must(t, os.WriteFile(file("pghactl.yml"), fmt.Appendf(nil, "zookeeper: {hosts: [%q], use_ssl: true, cacert: %q, cert: %q, key: %q}\n",
			address, file(ca+".crt"), file(client+".crt"), file(client+".key")), 0o600))
		ctx, cancel := context.WithTimeout(ctx, waitTimeout)
		defer cancel()
		out, err := exec.CommandContext(ctx, c.Options.Ctl, "-c", file("pghactl.yml"), "show-config", c.Options.Scope).CombinedOutput()
		return string(out), err
	}
	must(t, c.WaitFor(t.Context(), waitTimeout, "a connection with TLS", func(ctx context.Context) (bool, string) {
		out, err := showConfig(ctx, "server", "client")
		return err == nil && strings.Contains(out, "4711"), out
	}))
	if out, err := showConfig(t.Context(), "other", "client"); err == nil || !strings.Contains(out, "x509") {
		t.Errorf("with another CA: %v: %s", err, out)
	}
	if out, err := showConfig(t.Context(), "server", "other"); err == nil {
		t.Errorf("an unknown client certificate was accepted: %s", out)
	}
}
