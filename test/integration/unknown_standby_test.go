//go:build integration

package integration

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
)

// startReceiver starts pg_receivewal with the given application_name and waits until it has confirmed WAL.
func (s *scenario) startReceiver(from *cluster.Member, name string) {
	s.Helper()
	cmd := exec.CommandContext(s.ctx, filepath.Join(postgresBin, "pg_receivewal"), "--synchronous", "-D", s.TempDir(),
		"-d", from.ReplicationDSN(name))
	s.must(cmd.Start())
	s.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() }) // the only expected error is the kill itself
	s.must(s.WaitFor(s.ctx, shortTimeout, "the unknown standby to confirm WAL", func(ctx context.Context) (bool, string) {
		n, err := from.SQL(ctx, "SELECT count(*) FROM pg_stat_replication WHERE application_name = '"+name+"' AND flush_lsn IS NOT NULL AND pid NOT IN (SELECT active_pid FROM pg_replication_slots WHERE active)")
		return err == nil && n != "0", fmt.Sprint(n, err)
	}))
}

// waitProblem waits until the member's explanation of its state contains want.
func (s *scenario) waitProblem(m *cluster.Member, want string) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, shortTimeout, m.Name+" to report: "+want, func(ctx context.Context) (bool, string) {
		why := m.Why(ctx)
		return strings.Contains(why, want), why
	}))
}

// PostgreSQL accepts confirmations from any WAL receiver that uses the name of a synchronous standby. They must not
// count as confirmations from that member.
func TestSync_UnknownStandbyWithMemberName(t *testing.T) {
	t.Parallel()
	// With a single synchronous standby, no other member confirms the commits.
	s := newScenario(t, cluster.Options{HAProxy: true, Mode: cluster.Synchronous})
	s.step("a commit confirmed only by the unknown standby is not acknowledged", func(s *scenario) {
		s.waitVoters(1)
		primary, voter := s.waitStable(), s.syncStandby()
		s.startReceiver(primary, voter.Name)
		s.waitProblem(primary, "which is the name of a member")
		s.waitProblem(primary, "its confirmations are ignored")
		s.waitVoters(1) // the member remains a voter, under a unique application_name
		if now := s.syncStandby(); now != voter {
			s.Errorf("the unknown standby caused %s to be replaced by %s as synchronous standby", voter.Name, now.Name)
		}
		w := s.startWriter(cluster.WriterOptions{})
		fault := cluster.Mono()
		s.killAllButEtcd(voter)
		s.must(w.WaitAcks(s.ctx, 25, shortTimeout))
		s.must(primary.Crash(s.ctx))
		s.must(voter.PowerOn(s.ctx))
		_, err := s.WaitPrimary(s.ctx, promoteTimeout, primary)
		s.must(err)
		s.must(primary.PowerOn(s.ctx))
		s.verify(noLoss, fault, w, nil)
	})
}
