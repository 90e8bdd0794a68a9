//go:build integration

package integration

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// TestShutdown_WholeCluster stops all members, the leader last, and starts them again. Rows written after the standbys
// stopped exist only on the leader and must survive.
func TestShutdown_WholeCluster(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	s.step("all members start together", func(s *scenario) { s.restartWholeCluster(false) })
	s.step("the leader starts last", func(s *scenario) { s.restartWholeCluster(true) })
}

// In an asynchronous cluster, no sync key tells the standbys that they may lack rows.
func TestShutdown_WholeAsynchronousCluster(t *testing.T) {
	t.Parallel()
	// The last step waits for the lease to expire. The failsafe list would exclude a standby once its key has expired.
	s := newScenario(t, cluster.Options{Mode: cluster.Asynchronous, TTL: 15 * time.Second, NoFailsafe: true})
	s.step("the leader starts last", func(s *scenario) { s.restartWholeCluster(true) })
	s.step("the leader is killed", killLeaderDuringShutdown)
}

// writeWithoutStandbys stops the standbys, and then writes the rows that checkLateRows expects.
func (s *scenario) writeWithoutStandbys() (leader *cluster.Member, others []*cluster.Member) {
	s.Helper()
	leader = s.waitStable()
	others = s.Others(leader)
	s.sql(leader, "DROP TABLE IF EXISTS late; CREATE TABLE late (i int)")
	for _, m := range others {
		s.must(m.Stop(s.ctx))
	}
	if s.Options.Mode != cluster.Asynchronous {
		s.allowUnprotected(leader)
	}
	s.sql(leader, "INSERT INTO late SELECT generate_series(1, 1000)")
	return leader, others
}

func (s *scenario) checkLateRows() {
	s.Helper()
	if got := s.sql(s.waitStable(), "SELECT count(*) FROM late"); got != "1000" {
		s.Errorf("only %s of 1000 acknowledged rows survived", got)
	}
}

func (s *scenario) restartWholeCluster(leaderLast bool) {
	leader, others := s.writeWithoutStandbys()
	s.must(leader.Stop(s.ctx))
	for _, m := range others {
		s.must(m.Start())
	}
	if leaderLast {
		for _, m := range others { // the standbys are now able to become the leader
			s.must(s.WaitRole(s.ctx, m, "replica", recoveryTimeout))
		}
	}
	s.must(leader.Start())
	s.checkLateRows()
}

// A leader that is killed while the cluster shuts down leaves no record of where its WAL ends.
func killLeaderDuringShutdown(s *scenario) {
	leader, others := s.writeWithoutStandbys()
	s.must(leader.Crash(s.ctx))
	s.must(s.WaitFor(s.ctx, s.Options.TTL+shortTimeout, "the leader key to expire", func(ctx context.Context) (bool, string) {
		name, err := s.Get(ctx, "leader")
		return name == "" && err == nil, fmt.Sprint(name, err)
	}))
	s.must(others[0].Start())
	s.waitRule(others[0], "race.wait_better")
	s.must(leader.PowerOn(s.ctx))
	s.must(others[1].Start())
	s.checkLateRows()
}
