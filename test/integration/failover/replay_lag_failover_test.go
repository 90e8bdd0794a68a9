//go:build integration

package failover

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/pgha/pgha/internal/feature/doctor"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestQuorumFailover_WaitsForReplay loses the primary while a query blocks replay on a voter. The other voter must keep
// its vote until that replay has finished, so that one round of votes suffices.
func TestQuorumFailover_WaitsForReplay(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{HAProxy: true})
	s.Patch(map[string]any{"postgresql": map[string]any{"parameters": map[string]any{"max_standby_streaming_delay": -1}}})
	s.WaitForVoters(2)
	old := s.WaitStable()
	current, lagging := s.Others(old)[0], s.Others(old)[1]
	blockVoterReplay(s, old, lagging)
	s.WaitReport("a forecast with the replay lag", func(r doctor.Report) bool {
		f := harness.FailureOf(r, old)
		return f.ReplayBytes > 16<<20 && strings.Contains(f.Reason, lagging.Name+" must first replay")
	})

	// Suspending the startup process makes the replay slow on any machine.
	startup, err := strconv.Atoi(s.SQL(lagging, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'"))
	s.Must(err)
	s.Must(syscall.Kill(startup, syscall.SIGSTOP))
	w := s.NewWriter(cluster.WriterOptions{})
	s.MarkLogs()
	fault := cluster.Mono()
	s.Must(old.Crash(s.Ctx))
	s.Must(s.WaitLog(s.Ctx, current, harness.PromoteTimeout, "voted for a quorum failover"))
	s.Must(s.Holds(s.Ctx, harness.LongTTL/10, "the failover waits for the lagging voter", func(context.Context) (bool, string) {
		return !lagging.Logged("voted for a quorum failover"), "it voted without replaying its WAL"
	}))
	s.Must(syscall.Kill(startup, syscall.SIGCONT))
	successor, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
	s.Must(err)
	s.WaitWritesOn(w, successor)
	for _, m := range s.Others(old) {
		if m.Reported(cluster.Rule("freeze.withdraw")) || m.Logged("failover did not take place") {
			s.Errorf("%s abandoned its freeze", m.Name)
		}
	}
	if !lagging.Logged("canceled sessions that blocked WAL replay") {
		s.Errorf("%s did not cancel the query", lagging.Name)
	}
	s.Must(old.PowerOn(s.Ctx))
	s.CheckLedger(harness.NoLoss, fault, w, nil)
}

// blockVoterReplay blocks a standby's replay with a lock, and writes about 20 MB of WAL behind it.
func blockVoterReplay(s *harness.Scenario, primary, standby *cluster.Member) {
	s.Helper()
	s.SQL(primary, "CREATE TABLE locked (i int)")
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the table and the setting", func(ctx context.Context) (bool, string) {
		delay, err := standby.SQL(ctx, "SELECT count(*) FROM locked; SHOW max_standby_streaming_delay")
		return delay == "-1", fmt.Sprint(delay, err)
	}))
	conn, err := s.Connect(s.Ctx, standby.DSN(), nil)
	s.Must(err)
	s.Cleanup(func() { _ = conn.Close(context.Background()) })
	_, err = conn.Exec(s.Ctx, "BEGIN; SELECT FROM locked")
	s.Must(err)
	s.SQL(primary, "TRUNCATE locked")
	s.SQL(primary, "SELECT pg_logical_emit_message(true, 'filler', repeat('x', 1000000)) FROM generate_series(1, 20)")
}
