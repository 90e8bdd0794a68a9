package cluster

import (
	"context"
	"encoding/csv"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"text/template"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/deploy/haproxy"
)

// Proxy is the cluster's HAProxy.
type Proxy struct {
	Address                  string
	PrimaryPort, ReplicaPort int
	proc                     *child
	config, log              string
}

// ProxyChecks selects the proxy's configuration. A value other than ShippedChecks holds the check settings of a plain
// configuration as Patroni's users have it, which polls and closes the sessions of a server that is down.
type ProxyChecks string

const (
	// ShippedChecks runs the files in deploy/haproxy, with only the addresses replaced.
	ShippedChecks ProxyChecks = ""
	// PatroniChecks has the timings that are usual with Patroni.
	PatroniChecks ProxyChecks = "timeout check 5s\n    default-server inter 3s fall 3 rise 2"
	// FastChecks polls ten times per second.
	FastChecks ProxyChecks = "timeout check 300ms\n    default-server inter 100ms fastinter 50ms downinter 100ms rise 1 fall 2"
)

const pollingConfig = `global
    maxconn 2000
    stats socket {{.Dir}}/haproxy.sock mode 600 level admin

defaults
    mode tcp
    retries 1
    option redispatch
    timeout connect 1s
    timeout client 24h
    timeout server 24h
    {{.Options.ProxyChecks}} on-marked-down shutdown-sessions

listen primary
    bind {{.Proxy.PrimaryAddress}}
    option httpchk OPTIONS /primary
    http-check expect status 200
{{- range .Members}}
    server {{.Name}} {{.PG}} check port {{.RESTPort}}
{{- end}}

listen replicas
    bind {{.Proxy.ReplicaAddress}}
    balance leastconn
    option httpchk OPTIONS /replica
    http-check expect status 200
{{- range .Members}}
    server {{.Name}} {{.PG}} check port {{.RESTPort}}
{{- end}}
`

func (c *Cluster) writeProxyConfig() error {
	if c.Options.ProxyChecks == ShippedChecks {
		setup := haproxy.Setup{Primary: c.Proxy.PrimaryAddress(), Replicas: c.Proxy.ReplicaAddress()}
		for _, m := range c.Members {
			setup.Servers = append(setup.Servers, haproxy.Server{Name: m.Name, Address: m.PG(), AgentPort: m.RESTPort})
		}
		_, err := haproxy.Write(c.Dir, setup)
		return err
	}
	var text strings.Builder
	if err := template.Must(template.New("haproxy").Parse(pollingConfig)).Execute(&text, c); err != nil {
		return err
	}
	return os.WriteFile(c.Proxy.config, []byte(text.String()), 0o644)
}

func (c *Cluster) startProxy(ctx context.Context) error {
	p := &Proxy{Address: "127.0.0.1", config: filepath.Join(c.Dir, "haproxy.cfg"), log: filepath.Join(c.Dir, "haproxy.log")}
	setString(&c.Options.ProxyAddress, p.Address)
	p.Address = c.Options.ProxyAddress
	if c.client != nil {
		p.Address, p.PrimaryPort, p.ReplicaPort = c.client.address, 5000, 5001
	} else {
		var err error
		if p.PrimaryPort, err = c.ports.pick(p.Address, c.Options.ProxyPrimaryPort); err != nil {
			return err
		}
		if p.ReplicaPort, err = c.ports.pick(p.Address, c.Options.ProxyReplicaPort); err != nil {
			return err
		}
	}
	c.Proxy = p
	err := c.writeProxyConfig()
	if err != nil {
		return fmt.Errorf("proxy configuration: %w", err)
	}
	s := spec{name: "haproxy", path: c.Options.Proxy, args: []string{"-db", "-f", p.config}, dir: c.Dir, log: p.log}
	if c.client != nil {
		s.ns = c.client.ns
	}
	if p.proc, err = start(s); err != nil {
		return err
	}
	return p.waitReady(ctx, c)
}

func (p *Proxy) waitReady(ctx context.Context, c *Cluster) error {
	state, ok := poll(ctx, 10*time.Second, func(ctx context.Context) (bool, string) {
		conn, err := c.Dial(ctx, "tcp", p.PrimaryAddress())
		if err != nil {
			return false, err.Error()
		}
		return true, "listening" + closeNote(conn.Close())
	})
	if !ok {
		return fmt.Errorf("proxy is not ready: %s\n%s", state, tail(p.log, 15))
	}
	return nil
}

// PrimaryAddress returns the address for writes.
func (p *Proxy) PrimaryAddress() string { return fmt.Sprintf("%s:%d", p.Address, p.PrimaryPort) }

// ReplicaAddress returns the address for reads.
func (p *Proxy) ReplicaAddress() string { return fmt.Sprintf("%s:%d", p.Address, p.ReplicaPort) }

// Suspend stops the proxy, and with it all health checks, until resume is called.
func (p *Proxy) Suspend() (resume func() error, err error) {
	if err := p.proc.proc.Signal(unix.SIGSTOP); err != nil {
		return nil, fmt.Errorf("stop the proxy: %w", err)
	}
	return func() error { return p.proc.proc.Signal(unix.SIGCONT) }, nil
}

// Stat returns a column of "show stat", such as status or weight, for a server of the backend primary or replicas. If
// there is none, it returns a description of the error.
func (p *Proxy) Stat(backend, server, column string) string {
	conn, err := net.Dial("unix", filepath.Join(filepath.Dir(p.config), "haproxy.sock"))
	if err != nil {
		return err.Error()
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(10 * time.Second))
	if _, err := io.WriteString(conn, "show stat\n"); err != nil {
		return err.Error()
	}
	rows, err := csv.NewReader(conn).ReadAll()
	for _, row := range rows {
		if i := slices.Index(rows[0], column); i >= 0 && row[0] == backend && row[1] == server {
			return row[i]
		}
	}
	return fmt.Sprintf("no %s of %s/%s: %v", column, backend, server, err)
}
