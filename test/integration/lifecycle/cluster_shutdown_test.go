//go:build integration

package lifecycle

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestShutdown_WholeCluster stops all members, the leader last, and starts them again. Rows written after the standbys
// stopped exist only on the leader and must survive.
func TestShutdown_WholeCluster(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	s.Step("all members start together", func(s *harness.Scenario) { restartWholeCluster(s, false) })
	s.Step("the leader starts last", func(s *harness.Scenario) { restartWholeCluster(s, true) })
}

// In an asynchronous cluster, no sync key tells the standbys that they may lack rows.
func TestShutdown_WholeAsynchronousCluster(t *testing.T) {
	t.Parallel()
	// The last step waits for the lease to expire. The failsafe list would exclude a standby once its key has expired.
	s := harness.New(t, cluster.Options{Mode: cluster.Asynchronous, TTL: 15 * time.Second, NoFailsafe: true})
	s.Step("the leader starts last", func(s *harness.Scenario) { restartWholeCluster(s, true) })
	s.Step("the leader is killed", killLeaderDuringShutdown)
}

// writeWithoutStandbys stops the standbys, and then writes the rows that checkLateRows expects.
func writeWithoutStandbys(s *harness.Scenario) (leader *cluster.Member, others []*cluster.Member) {
	s.Helper()
	leader = s.WaitStable()
	others = s.Others(leader)
	s.SQL(leader, "DROP TABLE IF EXISTS late; CREATE TABLE late (i int)")
	for _, m := range others {
		s.Must(m.Stop(s.Ctx))
	}
	if s.Options.Mode != cluster.Asynchronous {
		s.AllowUnprotected(leader)
	}
	s.SQL(leader, "INSERT INTO late SELECT generate_series(1, 1000)")
	return leader, others
}

func checkLateRows(s *harness.Scenario) {
	s.Helper()
	if got := s.SQL(s.WaitStable(), "SELECT count(*) FROM late"); got != "1000" {
		s.Errorf("UNSAFE: only %s of 1000 acknowledged rows survived", got)
	}
}

func restartWholeCluster(s *harness.Scenario, leaderLast bool) {
	leader, others := writeWithoutStandbys(s)
	s.Must(leader.Stop(s.Ctx))
	for _, m := range others {
		s.Must(m.Start())
	}
	if leaderLast {
		for _, m := range others { // the standbys are now able to become the leader
			s.Must(s.WaitRole(s.Ctx, m, "replica", harness.RecoveryTimeout))
		}
	}
	s.Must(leader.Start())
	checkLateRows(s)
}

// A leader that is killed while the cluster shuts down leaves no record of where its WAL ends.
func killLeaderDuringShutdown(s *harness.Scenario) {
	leader, others := writeWithoutStandbys(s)
	s.Must(leader.Crash(s.Ctx))
	s.Must(s.WaitFor(s.Ctx, s.Options.TTL+harness.ShortTimeout, "the leader key to expire", func(ctx context.Context) (bool, string) {
		name, err := s.Get(ctx, "leader")
		return name == "" && err == nil, fmt.Sprint(name, err)
	}))
	s.Must(others[0].Start())
	s.WaitRule(others[0], "race.wait_better")
	s.Must(leader.PowerOn(s.Ctx))
	s.Must(others[1].Start())
	checkLateRows(s)
}
