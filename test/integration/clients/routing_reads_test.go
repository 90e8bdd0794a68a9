//go:build integration

package clients

import (
	"context"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

func TestRouting_ReadsAvoidOutdatedStandby(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{HAProxy: true})
	primary := s.WaitStable()
	m, other, port := s.Others(primary)[0], s.Others(primary)[1], s.Proxy.ReplicaAddress()
	avoided := func(s *harness.Scenario, status string) {
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the status "+status, func(context.Context) (bool, string) {
			got := s.Proxy.Stat("replicas", m.Name, "status")
			return got == status, got
		}))
		waitProxy(s, "replicas", other, "status", "UP")
		for range 6 { // they stay open, so the avoided standby has the fewest connections
			if _, server := s.ConnectOnce(port); server != other.PG() {
				s.Errorf("a connection reached %s", server)
			}
		}
		if code := m.Code(s.Ctx, "/replica"); code != http.StatusOK {
			s.Errorf("Patroni's check returned %d", code)
		}
	}
	s.Step("far behind", func(s *harness.Scenario) {
		s.SQL(primary, "CREATE TABLE report ()")
		s.WaitQuery(m, "SELECT count(*) FROM report", "0")
		report := s.ProxySession(port, m)
		s.PooledExec(report, "BEGIN; SELECT FROM report")
		s.ExecOn(primary, "ALTER TABLE report ADD n int") // replay waits for the report's lock
		avoided(s, "NOLB")
		s.PooledExec(report, "COMMIT")
		waitProxy(s, "replicas", m, "status", "UP")
	})
	s.Step("paused", func(s *harness.Scenario) {
		reader := s.ProxySession(port, m)
		s.ExecOn(m, "SELECT pg_wal_replay_pause()")
		avoided(s, "DOWN")
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the session to end", func(context.Context) (bool, string) {
			err := reader.Ping(s.Ctx)
			return err != nil, fmt.Sprint(err)
		}))
		s.ExecOn(m, "SELECT pg_wal_replay_resume()")
		waitProxy(s, "replicas", m, "status", "UP")
	})
	s.Step("delayed", func(s *harness.Scenario) {
		s.Must(m.Reconfigure(func(config map[string]any) {
			cluster.Section(config, "postgresql", "recovery_conf")["recovery_min_apply_delay"] = "1h"
			cluster.Section(config, "tags")["nofailover"] = true
		}))
		s.CtlSucceeds("reload", "--force")
		avoided(s, "DOWN")
	})
}

func TestRouting_ReadsAvoidIsolatedStandby(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{HAProxy: true, Network: cluster.Namespaces, TTL: 10 * time.Second})
	primary := s.WaitStable()
	m, other := s.Others(primary)[0], s.Others(primary)[1]
	waitProxy(s, "replicas", m, "status", "UP")
	s.Must(m.CutFrom(s.Ctx, primary.API(), other.API()))
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the proxy to avoid "+m.Name, func(context.Context) (bool, string) {
		got := s.Proxy.Stat("replicas", m.Name, "status")
		return got == "NOLB" || got == "DOWN", got
	}))
	s.ExecOn(m, "SELECT 1") // its server still runs
	for range 6 {
		if _, server := s.ConnectOnce(s.Proxy.ReplicaAddress()); server != other.PG() {
			t.Errorf("a connection reached %s", server)
		}
	}
	s.Must(m.Heal(s.Ctx))
	s.WaitStable()
	waitProxy(s, "replicas", m, "status", "UP")
}
