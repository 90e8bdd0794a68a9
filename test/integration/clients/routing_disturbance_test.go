//go:build integration

package clients

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestRouting_DisturbanceLosesNoSession runs HAProxy, a pooler and the members with the shipped timeouts. It runs
// alone, because other clusters would lengthen the pause beyond what those tolerate.
func TestRouting_DisturbanceLosesNoSession(t *testing.T) {
	harness.Long(t)
	s := harness.New(t, cluster.Options{Network: cluster.Namespaces, HAProxy: true, Poolers: 1})
	s.Must(s.StartPoolers(s.Ctx))
	// For PgBouncer before 1.21, the leader must first install its lookup function in template1 and the other databases.
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "a login to another database", func(ctx context.Context) (bool, string) {
		conn, err := s.Poolers[0].Connect(ctx, s.Poolers[0].DSN()+" dbname=app")
		if err != nil {
			return false, err.Error()
		}
		return conn.Close(ctx) == nil, ""
	}))
	s.Step("the primary pauses", func(s *harness.Scenario) {
		checkSessionsSurvive(s, "pause", func(primary *cluster.Member) (time.Duration, error) {
			return primary.PauseFor(s.Ctx, 2*time.Second)
		})
	})
	s.Step("the whole network is cut", func(s *harness.Scenario) {
		checkSessionsSurvive(s, "cut", func(*cluster.Member) (time.Duration, error) {
			return s.CutFor(s.Ctx, 15*time.Second, s.Members...)
		})
	})
}

// checkSessionsSurvive holds a transaction open on each route during a disturbance. Meanwhile, another client logs in
// to a new database, for which the pooler has no server connection.
func checkSessionsSurvive(s *harness.Scenario, database string, disturb func(*cluster.Member) (time.Duration, error)) {
	primary, pooler := s.WaitStable(), s.Poolers[0]
	s.Must(s.WaitVoters(s.Ctx, 2, harness.RecoveryTimeout))
	s.SQL(primary, "CREATE DATABASE "+database)
	sessions := map[string]*pgx.Conn{
		"primary": s.ProxySession(s.Proxy.PrimaryAddress(), primary),
		"replica": s.ProxySession(s.Proxy.ReplicaAddress(), s.Others(primary)[0]),
		"pooler":  s.Pooled(pooler, ""),
	}
	for _, conn := range sessions {
		s.PooledExec(conn, "BEGIN")
	}
	s.PooledExec(sessions["pooler"], "CREATE TABLE "+database+" ()")

	ctx, cancel := context.WithTimeout(s.Ctx, 2*time.Minute)
	defer cancel()
	waited := make(chan error, 1)
	go func() { waited <- loginWhileDown(ctx, s, primary, database) }()
	lasted, err := disturb(primary)
	s.Must(err)
	s.Logf("the disturbance lasted %s", lasted)
	if err := <-waited; err != nil {
		s.Errorf("the waiting client failed: %v", err)
	}
	if s.WaitStable() != primary {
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
func loginWhileDown(ctx context.Context, s *harness.Scenario, primary *cluster.Member, database string) error {
	err := s.WaitFor(ctx, harness.ShortTimeout, "the primary to be down", func(context.Context) (bool, string) {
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
