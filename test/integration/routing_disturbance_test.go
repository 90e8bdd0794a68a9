//go:build integration

package integration

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/test/cluster"
)

// TestRouting_DisturbanceLosesNoSession runs HAProxy, a pooler and the members with the shipped timeouts. It runs
// alone, because other clusters would lengthen the pause beyond what those tolerate.
func TestRouting_DisturbanceLosesNoSession(t *testing.T) {
	s := newScenario(t, cluster.Options{Network: cluster.Namespaces, HAProxy: true, Poolers: 1})
	s.must(s.StartPoolers(s.ctx))
	// For PgBouncer before 1.21, the leader must first install its lookup function in template1 and the other databases.
	s.must(s.WaitFor(s.ctx, shortTimeout, "a login to another database", func(ctx context.Context) (bool, string) {
		conn, err := s.Poolers[0].Connect(ctx, s.Poolers[0].DSN()+" dbname=app")
		if err != nil {
			return false, err.Error()
		}
		return conn.Close(ctx) == nil, ""
	}))
	s.step("the primary pauses", func(s *scenario) {
		s.checkSessionsSurvive("pause", func(primary *cluster.Member) (time.Duration, error) {
			return primary.PauseFor(s.ctx, 2*time.Second)
		})
	})
	s.step("the whole network is cut", func(s *scenario) {
		s.checkSessionsSurvive("cut", func(*cluster.Member) (time.Duration, error) {
			return s.CutFor(s.ctx, 15*time.Second, s.Members...)
		})
	})
}

// checkSessionsSurvive holds a transaction open on each route during a disturbance. Meanwhile, another client logs in
// to a new database, for which the pooler has no server connection.
func (s *scenario) checkSessionsSurvive(database string, disturb func(*cluster.Member) (time.Duration, error)) {
	primary, pooler := s.waitStable(), s.Poolers[0]
	s.must(s.WaitVoters(s.ctx, 2, recoveryTimeout))
	s.sql(primary, "CREATE DATABASE "+database)
	sessions := map[string]*pgx.Conn{
		"primary": s.proxySession(s.Proxy.PrimaryAddress(), primary),
		"replica": s.proxySession(s.Proxy.ReplicaAddress(), s.Others(primary)[0]),
		"pooler":  s.pooled(pooler, ""),
	}
	for _, conn := range sessions {
		s.pooledExec(conn, "BEGIN")
	}
	s.pooledExec(sessions["pooler"], "CREATE TABLE "+database+" ()")

	ctx, cancel := context.WithTimeout(s.ctx, 2*time.Minute)
	defer cancel()
	waited := make(chan error, 1)
	go func() { waited <- s.loginWhileDown(ctx, primary, database) }()
	lasted, err := disturb(primary)
	s.must(err)
	s.Logf("the disturbance lasted %s", lasted)
	if err := <-waited; err != nil {
		s.Errorf("the waiting client failed: %v", err)
	}
	if s.waitStable() != primary {
		s.Fatal("the primary has changed")
	}
	for route, conn := range sessions {
		if _, err := conn.Exec(ctx, "COMMIT"); err != nil {
			s.Errorf("the session on the %s was lost: %v", route, err)
		}
		_ = conn.Close(ctx)
	}
}

// loginWhileDown logs in through the pooler as soon as HAProxy has marked the primary as down.
func (s *scenario) loginWhileDown(ctx context.Context, primary *cluster.Member, database string) error {
	err := s.WaitFor(ctx, shortTimeout, "the primary to be down", func(context.Context) (bool, string) {
		status := s.Proxy.Stat("primary", primary.Name, "status")
		return status == "DOWN", status
	})
	if err != nil {
		return err
	}
	conn, err := s.Poolers[0].Connect(ctx, s.Poolers[0].DSN()+" dbname="+database)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	return conn.Ping(ctx)
}
