//go:build integration

package integration

import (
	"context"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

func TestRouting_ReadsAvoidOutdatedStandby(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{HAProxy: true})
	primary := s.waitStable()
	m, other, port := s.Others(primary)[0], s.Others(primary)[1], s.Proxy.ReplicaAddress()
	avoided := func(s *scenario, status string) {
		s.must(s.WaitFor(s.ctx, recoveryTimeout, "the status "+status, func(context.Context) (bool, string) {
			got := s.Proxy.Stat("replicas", m.Name, "status")
			return got == status, got
		}))
		s.waitProxy("replicas", other, "status", "UP")
		for range 6 { // they stay open, so the avoided standby has the fewest connections
			if _, server := s.connectOnce(port); server != other.PG() {
				s.Errorf("a connection reached %s", server)
			}
		}
		if code := m.Code(s.ctx, "/replica"); code != http.StatusOK {
			s.Errorf("Patroni's check returned %d", code)
		}
	}
	s.step("far behind", func(s *scenario) {
		s.sql(primary, "CREATE TABLE report ()")
		s.waitQuery(m, "SELECT count(*) FROM report", "0")
		report := s.proxySession(port, m)
		s.pooledExec(report, "BEGIN; SELECT FROM report")
		s.execOn(primary, "ALTER TABLE report ADD n int") // replay waits for the report's lock
		avoided(s, "NOLB")
		s.pooledExec(report, "COMMIT")
		s.waitProxy("replicas", m, "status", "UP")
	})
	s.step("paused", func(s *scenario) {
		reader := s.proxySession(port, m)
		s.execOn(m, "SELECT pg_wal_replay_pause()")
		avoided(s, "DOWN")
		s.must(s.WaitFor(s.ctx, shortTimeout, "the session to end", func(context.Context) (bool, string) {
			err := reader.Ping(s.ctx)
			return err != nil, fmt.Sprint(err)
		}))
		s.execOn(m, "SELECT pg_wal_replay_resume()")
		s.waitProxy("replicas", m, "status", "UP")
	})
	s.step("delayed", func(s *scenario) {
		s.must(m.Reconfigure(func(config map[string]any) {
			cluster.Section(config, "postgresql", "recovery_conf")["recovery_min_apply_delay"] = "1h"
			cluster.Section(config, "tags")["nofailover"] = true
		}))
		s.ctlSucceeds("reload", "--force")
		avoided(s, "DOWN")
	})
}

func TestRouting_ReadsAvoidIsolatedStandby(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{HAProxy: true, Network: cluster.Namespaces, TTL: 10 * time.Second})
	primary := s.waitStable()
	m, other := s.Others(primary)[0], s.Others(primary)[1]
	s.waitProxy("replicas", m, "status", "UP")
	s.must(m.CutFrom(s.ctx, primary.API(), other.API()))
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "the proxy to avoid "+m.Name, func(context.Context) (bool, string) {
		got := s.Proxy.Stat("replicas", m.Name, "status")
		return got == "NOLB" || got == "DOWN", got
	}))
	s.execOn(m, "SELECT 1") // its server still runs
	for range 6 {
		if _, server := s.connectOnce(s.Proxy.ReplicaAddress()); server != other.PG() {
			t.Errorf("a connection reached %s", server)
		}
	}
	s.must(m.Heal(s.ctx))
	s.waitStable()
	s.waitProxy("replicas", m, "status", "UP")
}
