//go:build integration

package integration

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// TestShutdown_WholeCluster stops all members cleanly, the leader last, and starts them again. Rows written after the
// standbys stopped exist only on the leader and must survive.
func TestShutdown_WholeCluster(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{TTL: 8 * time.Second})
	s.sql(s.waitStable(), "CREATE TABLE late (i int)")
	for name, back := range map[string]func(leader *cluster.Member, others []*cluster.Member){
		"all members start together": func(leader *cluster.Member, others []*cluster.Member) {
			for _, m := range append(others, leader) {
				s.must(m.Start())
			}
		},
		"the leader starts last": func(leader *cluster.Member, others []*cluster.Member) {
			for _, m := range others {
				s.must(m.Start())
			}
			for _, m := range others { // the standbys are now able to become the leader
				s.must(s.WaitRole(s.ctx, m, "replica", recoveryTimeout))
			}
			s.must(leader.Start())
		},
	} {
		s.step(name, func(s *scenario) {
			leader := s.waitStable()
			others := s.Others(leader)
			for _, m := range others {
				s.must(m.Stop(s.ctx))
			}
			s.sql(leader, "TRUNCATE late")
			s.sql(leader, "INSERT INTO late SELECT generate_series(1, 1000)")
			s.must(leader.Stop(s.ctx))
			back(leader, others)
			if got := s.sql(s.waitStable(), "SELECT count(*) FROM late"); got != "1000" {
				s.Errorf("only %s of 1000 acknowledged rows survived a clean restart", got)
			}
		})
	}
}

// A leader that is killed while the cluster shuts down leaves no record of where its WAL ends.
func TestShutdown_WholeClusterWithKilledLeader(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{TTL: 15 * time.Second})
	leader := s.waitStable()
	others := s.Others(leader)
	s.sql(leader, "CREATE TABLE late (i int)")
	for _, m := range others {
		s.must(m.Stop(s.ctx))
	}
	s.sql(leader, "INSERT INTO late SELECT generate_series(1, 1000)")
	s.must(leader.PowerOff(s.ctx))
	s.must(s.WaitFor(s.ctx, s.Options.TTL+shortTimeout, "the leader key to expire", func(ctx context.Context) (bool, string) {
		name, err := s.Get(ctx, "leader")
		return name == "" && err == nil, fmt.Sprint(name, err)
	}))
	s.must(others[0].Start())
	s.waitRule(others[0], "race.wait_better")
	s.must(leader.PowerOn(s.ctx))
	s.must(others[1].Start())
	if got := s.sql(s.waitStable(), "SELECT count(*) FROM late"); got != "1000" {
		s.Errorf("only %s of 1000 acknowledged rows survived", got)
	}
}
