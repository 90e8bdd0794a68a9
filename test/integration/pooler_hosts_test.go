//go:build integration

package integration

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// TestPooler_OnMembers runs the proxies and the poolers as init sets them up.
func TestPooler_OnMembers(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Network: cluster.Namespaces, MemberPoolers: true})
	s.waitStable()
	s.must(errors.Join(s.Members[0].StartPooler(), s.Members[1].StartPooler(), s.Members[2].StartPooler(), s.CreateAppUser(s.ctx)))
	s.step("a pooler without its port exits", (*scenario).checkPoolerNeedsPort)
	s.step("reads leave a promoted standby", (*scenario).checkReadsLeavePromoted)
	s.step("a pooler without its proxy does not wait for clients", (*scenario).checkPoolerStopsWithoutProxy)
}

func (s *scenario) checkPoolerNeedsPort() {
	m := s.Members[0]
	s.must(m.Pooler.WaitReady(s.ctx))
	for listen, want := range map[string]string{
		"*:6432":         "could not listen on *:6432: another program uses the port",
		"192.0.2.1:6433": "could not listen on 192.0.2.1:6433: this host does not have the address",
	} {
		p, err := m.StartReadPooler("--listen", listen)
		s.must(err)
		err = s.WaitFor(s.ctx, recoveryTimeout, want, func(context.Context) (bool, string) {
			log, _ := os.ReadFile(p.LogFile())
			return !p.Running() && strings.Contains(string(log), want), string(log)
		})
		s.must(p.Kill(s.ctx))
		s.must(err)
	}
}

// checkReadsLeavePromoted uses one server connection that never expires.
func (s *scenario) checkReadsLeavePromoted() {
	p, err := s.Members[0].StartReadPooler("--set", "default_pool_size=1", "--set", "server_lifetime=86400")
	s.must(err)
	defer func() { s.must(p.Kill(s.ctx)) }()
	s.must(p.WaitReady(s.ctx))
	client := s.pooled(p, "")
	for _, command := range []string{"switchover", "failover"} {
		address := s.pooledValue(client, "SELECT host(inet_server_addr())")
		for _, m := range s.Members {
			if m.Address == address {
				s.mustPghactl(command, "--force", "--candidate", m.Name)
			}
		}
		if primary := s.waitStable(); primary.Address != address {
			s.Fatalf("the primary is %s, not the standby %s", primary.Address, address)
		}
		s.must(s.WaitFor(s.ctx, recoveryTimeout, "a read on a standby", func(context.Context) (bool, string) {
			return s.pooledValue(client, "SELECT pg_is_in_recovery()::text") == "true", "it runs on the primary"
		}))
	}
}

func (s *scenario) checkPoolerStopsWithoutProxy() {
	m := s.Members[1]
	p, err := m.StartReadPooler("--shutdown-timeout", "24h")
	s.must(err)
	s.must(p.WaitReady(s.ctx))
	client := s.pooled(p, "")
	ctx, cancel := context.WithTimeout(s.ctx, recoveryTimeout)
	defer cancel()
	stopped := make(chan error, 1)
	go func() { stopped <- p.Stop(ctx) }()
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "the pooler to begin its stop", func(context.Context) (bool, string) {
		response, err := p.Get("/ready")
		s.must(err)
		s.must(response.Body.Close())
		return response.StatusCode != http.StatusOK, response.Status
	}))
	s.must(s.Holds(s.ctx, time.Second, "the pooler serves its client", func(ctx context.Context) (bool, string) {
		_, err := client.Exec(ctx, "SELECT 1")
		return err == nil, fmt.Sprint(err)
	}))
	s.must(m.StopProxy(s.ctx))
	s.must(<-stopped)
}
