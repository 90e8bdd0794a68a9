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
func (s *story) receive(from *cluster.Member, name string) {
	s.Helper()
	cmd := exec.CommandContext(s.ctx, filepath.Join(postgresBin, "pg_receivewal"), "--synchronous", "-D", s.TempDir(), "-d", from.ReplicationDSN(name))
	s.ok(cmd.Start())
	s.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() }) // the only expected error is the kill itself
	s.ok(s.WaitFor(s.ctx, noticeTime, "the unknown standby to confirm WAL", func(ctx context.Context) (bool, string) {
		n, err := from.SQL(ctx, "SELECT count(*) FROM pg_stat_replication WHERE application_name = '"+name+"' AND flush_lsn IS NOT NULL AND pid NOT IN (SELECT active_pid FROM pg_replication_slots WHERE active)")
		return err == nil && n != "0", fmt.Sprint(n, err)
	}))
}

// waitProblem waits until the member's explanation of its state contains text.
func (s *story) problem(m *cluster.Member, words string) {
	s.Helper()
	s.ok(s.WaitFor(s.ctx, noticeTime, m.Name+" to report: "+words, func(ctx context.Context) (bool, string) {
		why := m.Why(ctx)
		return strings.Contains(why, words), why
	}))
}

// PostgreSQL accepts confirmations from any WAL receiver that uses the name of a synchronous standby. They must not
// count as confirmations from that member.
func TestSync_UnknownStandbyWithMemberName(t *testing.T) {
	t.Parallel()
	s := begin(t, synchronous(t, cluster.Synchronous, 0))
	s.chapter("a commit confirmed only by the unknown standby is not acknowledged", func(s *story) {
		s.voters(1)
		primary, voter := s.settle(), s.chosen()
		s.receive(primary, voter.Name)
		s.problem(primary, "which is the name of a member")
		s.problem(primary, "its confirmations do not count")
		s.voters(1) // the member remains a voter, under a unique application_name
		if now := s.chosen(); now != voter {
			s.Errorf("the unknown standby caused %s to be replaced by %s as synchronous standby", voter.Name, now.Name)
		}
		w := s.load(cluster.WriterOptions{})
		fault := cluster.Mono()
		s.ok(voter.PowerOff(s.ctx))
		s.ok(w.WaitAcks(s.ctx, 25, noticeTime))
		s.ok(primary.PowerOff(s.ctx))
		s.ok(voter.PowerOn(s.ctx))
		_, err := s.WaitPrimary(s.ctx, promoteTime, primary)
		s.ok(err)
		s.ok(primary.PowerOn(s.ctx))
		s.judge(nothingLost, fault, w, nil)
	})
}
