//go:build integration

package lifecycle

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestShutdown_EtcdAndDNSUnavailable checks that stopping a member takes little longer than stopping PostgreSQL when
// etcd and DNS are already down, as can happen when all machines shut down together.
func TestShutdown_EtcdAndDNSUnavailable(t *testing.T) {
	t.Parallel()
	names := newNameService(t)
	s := harness.New(t, cluster.Options{Agent: names.agent, Config: func(name string, config map[string]any) {
		pg, _ := config["postgresql"].(map[string]any)
		addr, port, err := net.SplitHostPort(fmt.Sprint(pg["connect_address"]))
		if err != nil {
			t.Fatal(err)
		}
		names.add(addr, name+".test")
		pg["connect_address"] = name + ".test:" + port
	}})
	leader := s.WaitStable()
	_, err := s.Etcd.FreezeMajority(s.Ctx)
	s.Must(err)
	names.removeAll()
	for _, m := range append([]*cluster.Member{leader}, s.Others(leader)...) {
		started := time.Now()
		s.Must(m.Stop(s.Ctx))
		took := time.Since(started)
		if took > s.Options.TTL/2 {
			s.Errorf("stopping %s took %s\n%s", m.Name, took, s.Dump(s.Ctx))
		}
		s.Logf("stopping %s took %s", m.Name, took)
		if left, err := m.Processes(cluster.Server); err != nil || len(left) > 0 {
			s.Errorf("PostgreSQL on %s is still running: %v, %v", m.Name, left, err)
		}
	}
}

// nameService provides name resolution for the agents and their child processes: a private hosts file and a DNS server
// that never responds.
type nameService struct {
	t            *testing.T
	agent, hosts string
}

func newNameService(t *testing.T) nameService {
	t.Helper()
	dir := t.TempDir()
	dns, err := net.ListenPacket("udp", "127.87.53.1:53")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = dns.Close() })
	bin, err := cluster.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	n := nameService{t, filepath.Join(dir, "pgha-agent"), filepath.Join(dir, "hosts")}
	resolver := filepath.Join(dir, "resolv.conf")
	for path, text := range map[string]string{
		n.hosts: "127.0.0.1 localhost\n", resolver: "nameserver 127.87.53.1\noptions timeout:30 attempts:1\n",
		n.agent: fmt.Sprintf("#!/bin/sh\nexec unshare --mount sh -c 'mount --bind %s /etc/hosts && mount --bind %s /etc/resolv.conf && exec %s \"$@\"' agent \"$@\"\n",
			n.hosts, resolver, filepath.Join(bin, "pgha-agent")),
	} {
		if err := pgtest.WriteProgram(path, []byte(text)); err != nil {
			t.Fatal(err)
		}
	}
	return n
}

func (n nameService) add(addr, name string) {
	known, err := os.ReadFile(n.hosts)
	if err == nil {
		err = os.WriteFile(n.hosts, append(known, addr+" "+name+"\n"...), 0o644)
	}
	if err != nil {
		n.t.Fatal(err)
	}
}

// removeAll removes the members' names from the hosts file, so that lookups go to the unresponsive DNS server.
func (n nameService) removeAll() {
	known, err := os.ReadFile(n.hosts)
	if err == nil {
		err = os.WriteFile(n.hosts, []byte(strings.ReplaceAll(string(known), ".test", ".gone")), 0o644)
	}
	if err != nil {
		n.t.Fatal(err)
	}
}
