package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/postgres/tuning"
	"github.com/pgha/pgha/internal/profile"
)

// layoutMemberPoolers implements Options.MemberPoolers.
func (c *Cluster) layoutMemberPoolers() error {
	if c.fabric == nil || c.Options.NoTLS {
		return errors.New("poolers on the members need network namespaces and TLS")
	}
	for _, m := range c.Members {
		m.Pooler = &Pooler{
			Address: m.Address, Port: 6432, MetricsPort: 9127, c: c, dir: filepath.Join(m.dir, "pooler"), member: m,
		}
		c.Poolers = append(c.Poolers, m.Pooler)
	}
	return nil
}

// knownPoolers returns the poolers that the member's configuration lists. With Options.MemberPoolers, the members after
// the third have joined later, so the others must discover them.
func (m *Member) knownPoolers() []*Pooler {
	return slices.DeleteFunc(slices.Clone(m.c.Poolers), func(p *Pooler) bool {
		return p.member != nil && p.member != m && slices.Index(m.c.Poolers, p) >= len(defaultNames())
	})
}

// StartPooler starts the proxy and the pooler of the member's host, if it has them and they are not running.
func (m *Member) StartPooler() error {
	p := m.Pooler
	if p == nil {
		return nil
	}
	const route = "127.0.0.1:6434"
	limit := fmt.Sprint("--max-server-connections=",
		cmp.Or(m.c.Options.PoolerConnections, tuning.PoolerConnections(profile.MaxConnections, len(defaultNames()))))
	dir := filepath.Join(p.dir, "proxy")
	ca := filepath.Join(filepath.Dir(m.c.ClientCertificate()), pki.CAFileName)
	err := errors.Join(os.MkdirAll(dir, 0o700), m.c.chown(p.dir), m.c.chown(dir), m.c.chown(ca))
	if err == nil && (p.proxy == nil || !p.proxy.proc.Alive()) {
		var servers []string
		for _, known := range m.knownPoolers() {
			servers = append(servers, known.member.PG())
		}
		p.proxy, err = start(spec{
			name: "proxy " + m.Name, path: m.c.Options.Agent, dir: dir, log: dir + ".log", ns: m.namespace(),
			args: []string{
				"proxy", "--members", strings.Join(servers, ","), "--scope", m.c.Options.Scope, "--ca-file", ca,
				"--primary", route, limit, "--dir", dir, "--user", m.c.Options.PostgresUser,
			},
		})
	}
	if err != nil || p.Running() {
		return err
	}
	return p.Start(route, limit)
}

// StartReadPooler starts a pooler for reads behind the proxy of the member's host. args can override its flags.
func (m *Member) StartReadPooler(args ...string) (*Pooler, error) {
	p := &Pooler{Address: m.Address, Port: 6433, MetricsPort: 9128, c: m.c, dir: filepath.Join(m.Pooler.dir, "read"), member: m}
	if err := errors.Join(os.MkdirAll(p.dir, 0o755), m.c.chown(p.dir)); err != nil {
		return nil, err
	}
	return p, p.Start("127.0.0.1:5004", append([]string{"--replicas"}, args...)...)
}

// StopProxy stops the proxy of the member's host.
func (m *Member) StopProxy(ctx context.Context) error { return m.Pooler.proxy.terminate(ctx) }
