//go:build integration

package integration

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/pgha/pgha/internal/feature/doctor"
	"github.com/pgha/pgha/test/cluster"
)

// TestQuorumFailover_WaitsForReplay loses the primary while a query blocks replay on a voter. The other voter must keep
// its vote until that replay has finished, so that one round of votes suffices.
func TestQuorumFailover_WaitsForReplay(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{HAProxy: true})
	s.patch(map[string]any{"postgresql": map[string]any{"parameters": map[string]any{"max_standby_streaming_delay": -1}}})
	s.waitVoters(2)
	old := s.waitStable()
	current, lagging := s.Others(old)[0], s.Others(old)[1]
	s.blockVoterReplay(old, lagging)
	s.waitReport("a forecast with the replay lag", func(r doctor.Report) bool {
		f := failureOf(r, old)
		return f.ReplayBytes > 16<<20 && strings.Contains(f.Reason, lagging.Name+" must first replay")
	})

	// Suspending the startup process makes the replay slow on any machine.
	startup, err := strconv.Atoi(s.sql(lagging, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'"))
	s.must(err)
	s.must(syscall.Kill(startup, syscall.SIGSTOP))
	w := s.startWriter(cluster.WriterOptions{})
	s.MarkLogs()
	fault := cluster.Mono()
	s.must(old.Crash(s.ctx))
	s.must(s.WaitLog(s.ctx, current, promoteTimeout, "voted for a quorum failover"))
	s.must(s.Holds(s.ctx, longTTL/10, "the failover waits for the lagging voter", func(context.Context) (bool, string) {
		return !lagging.Logged("voted for a quorum failover"), "it voted without replaying its WAL"
	}))
	s.must(syscall.Kill(startup, syscall.SIGCONT))
	successor, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
	s.must(err)
	s.waitWritesOn(w, successor)
	for _, m := range s.Others(old) {
		if m.Reported(cluster.Rule("freeze.withdraw")) || m.Logged("failover did not take place") {
			s.Errorf("%s abandoned its freeze", m.Name)
		}
	}
	if !lagging.Logged("canceled sessions that blocked WAL replay") {
		s.Errorf("%s did not cancel the query", lagging.Name)
	}
	s.must(old.PowerOn(s.ctx))
	s.verify(noLoss, fault, w, nil)
}

// blockVoterReplay blocks a standby's replay with a lock, and writes about 20 MB of WAL behind it.
func (s *scenario) blockVoterReplay(primary, standby *cluster.Member) {
	s.Helper()
	s.sql(primary, "CREATE TABLE locked (i int)")
	s.must(s.WaitFor(s.ctx, shortTimeout, "the table and the setting", func(ctx context.Context) (bool, string) {
		delay, err := standby.SQL(ctx, "SELECT count(*) FROM locked; SHOW max_standby_streaming_delay")
		return delay == "-1", fmt.Sprint(delay, err)
	}))
	conn, err := s.Connect(s.ctx, standby.DSN(), nil)
	s.must(err)
	s.Cleanup(func() { _ = conn.Close(context.Background()) })
	_, err = conn.Exec(s.ctx, "BEGIN; SELECT FROM locked")
	s.must(err)
	s.sql(primary, "TRUNCATE locked")
	s.sql(primary, "SELECT pg_logical_emit_message(true, 'filler', repeat('x', 1000000)) FROM generate_series(1, 20)")
}
