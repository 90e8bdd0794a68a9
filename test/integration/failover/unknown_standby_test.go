//go:build integration

package failover

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// startReceiver starts pg_receivewal with the given application_name and waits until it has confirmed WAL.
func startReceiver(s *harness.Scenario, from *cluster.Member, name string) {
	s.Helper()
	cmd := exec.CommandContext(s.Ctx, filepath.Join(harness.PostgresBin, "pg_receivewal"), "--synchronous", "-D", s.TempDir(),
		"-d", from.ReplicationDSN(name))
	s.Must(cmd.Start())
	s.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() }) // the only expected error is the kill itself
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the unknown standby to confirm WAL", func(ctx context.Context) (bool, string) {
		n, err := from.SQL(ctx, "SELECT count(*) FROM pg_stat_replication WHERE application_name = '"+name+"' AND flush_lsn IS NOT NULL AND pid NOT IN (SELECT active_pid FROM pg_replication_slots WHERE active)")
		return err == nil && n != "0", fmt.Sprint(n, err)
	}))
}

// PostgreSQL accepts confirmations from any WAL receiver that uses the name of a synchronous standby. They must not
// count as confirmations from that member.
func TestSync_UnknownStandbyWithMemberName(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	// With a single synchronous standby, no other member confirms the commits.
	s := harness.New(t, cluster.Options{HAProxy: true, Mode: cluster.Synchronous})
	s.Step("a commit confirmed only by the unknown standby is not acknowledged", func(s *harness.Scenario) {
		s.WaitForVoters(1)
		primary, voter := s.WaitStable(), syncStandby(s)
		startReceiver(s, primary, voter.Name)
		s.WaitProblem(primary, "which is the name of a member")
		s.WaitProblem(primary, "its confirmations are ignored")
		s.WaitForVoters(1) // the member remains a voter, under a unique application_name
		if now := syncStandby(s); now != voter {
			s.Errorf("the unknown standby caused %s to be replaced by %s as synchronous standby", voter.Name, now.Name)
		}
		w := s.NewWriter(cluster.WriterOptions{})
		fault := cluster.Mono()
		s.KillAllButEtcd(voter)
		s.Must(w.WaitAcks(s.Ctx, 25, harness.ShortTimeout))
		s.Must(primary.Crash(s.Ctx))
		s.Must(voter.PowerOn(s.Ctx))
		_, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, primary)
		s.Must(err)
		s.Must(primary.PowerOn(s.Ctx))
		s.CheckLedger(harness.NoLoss, fault, w, nil)
	})
}
