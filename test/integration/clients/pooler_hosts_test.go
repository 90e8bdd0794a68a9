//go:build integration

package clients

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
	"github.com/pgha/pgha/test/integration/harness"
)

// TestPooler_OnMembers runs the proxies and the poolers as init sets them up.
func TestPooler_OnMembers(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{Network: cluster.Namespaces, MemberPoolers: true})
	s.WaitStable()
	s.Must(errors.Join(s.Members[0].StartPooler(), s.Members[1].StartPooler(), s.Members[2].StartPooler(), s.CreateAppUser(s.Ctx)))
	s.Step("a pooler without its port exits", checkPoolerNeedsPort)
	s.Step("reads leave a promoted standby", checkReadsLeavePromoted)
	s.Step("a pooler without its proxy does not wait for clients", checkPoolerStopsWithoutProxy)
	s.Step("a pooler does not wait for clients while too few members run", checkPoolerStopsInOutage)
}

func checkPoolerNeedsPort(s *harness.Scenario) {
	m := s.Members[0]
	s.Must(m.Pooler.WaitReady(s.Ctx))
	for listen, want := range map[string]string{
		"*:6432":         "could not listen on *:6432: another program uses the port",
		"192.0.2.1:6433": "could not listen on 192.0.2.1:6433: this host does not have the address",
	} {
		p, err := m.StartReadPooler("--listen", listen)
		s.Must(err)
		err = s.WaitFor(s.Ctx, harness.RecoveryTimeout, want, func(context.Context) (bool, string) {
			log, _ := os.ReadFile(p.LogFile())
			return !p.Running() && strings.Contains(string(log), want), string(log)
		})
		s.Must(p.Kill(s.Ctx))
		s.Must(err)
	}
}

// checkReadsLeavePromoted uses one server connection that never expires.
func checkReadsLeavePromoted(s *harness.Scenario) {
	p, err := s.Members[0].StartReadPooler("--set", "default_pool_size=1", "--set", "server_lifetime=86400")
	s.Must(err)
	defer func() { s.Must(p.Kill(s.Ctx)) }()
	s.Must(p.WaitReady(s.Ctx))
	client := s.Pooled(p, "")
	for _, command := range []string{"switchover", "failover"} {
		address := s.PooledValue(client, "SELECT host(inet_server_addr())")
		for _, m := range s.Members {
			if m.Address == address {
				s.MustPghactl(command, "--force", "--candidate", m.Name)
			}
		}
		if primary := s.WaitStable(); primary.Address != address {
			s.Fatalf("the primary is %s, not the standby %s", primary.Address, address)
		}
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "a read on a standby", func(context.Context) (bool, string) {
			return s.PooledValue(client, "SELECT pg_is_in_recovery()::text") == "true", "it runs on the primary"
		}))
	}
}

func checkPoolerStopsWithoutProxy(s *harness.Scenario) {
	m := s.Members[1]
	checkPoolerDrainsUntil(s, m, func() { s.Must(m.StopProxy(s.Ctx)) })
}

func checkPoolerStopsInOutage(s *harness.Scenario) {
	s.Patch(map[string]any{"synchronous_mode": "quorum", "synchronous_mode_strict": true})
	s.WaitStable()
	var members []string
	for _, m := range s.Members {
		members = append(members, m.PG())
	}
	checkPoolerDrainsUntil(s, s.Members[2], func() {
		s.Must(errors.Join(s.Members[0].Stop(s.Ctx), s.Members[2].Stop(s.Ctx)))
	}, "--members", strings.Join(members, ","), "--scope", s.Options.Scope)
}

// checkPoolerDrainsUntil stops a pooler that has a client. It must serve the client until the event, and then exit.
func checkPoolerDrainsUntil(s *harness.Scenario, m *cluster.Member, event func(), args ...string) {
	p, err := m.StartReadPooler(append(args, "--shutdown-timeout", "24h")...)
	s.Must(err)
	s.Must(p.WaitReady(s.Ctx))
	client := s.Pooled(p, "")
	ctx, cancel := context.WithTimeout(s.Ctx, harness.RecoveryTimeout)
	defer cancel()
	stopped := make(chan error, 1)
	go func() { stopped <- p.Stop(ctx) }()
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the pooler to begin its stop", func(context.Context) (bool, string) {
		response, err := p.Get("/ready")
		s.Must(err)
		s.Must(response.Body.Close())
		return response.StatusCode != http.StatusOK, response.Status
	}))
	s.Must(s.Holds(s.Ctx, time.Second, "the pooler serves its client", func(ctx context.Context) (bool, string) {
		_, err := client.Exec(ctx, "SELECT 1")
		return err == nil, fmt.Sprint(err)
	}))
	event()
	s.Must(<-stopped)
}
