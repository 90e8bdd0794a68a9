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

// receive starts a receiver of the log under an application_name, as people run one for their archive, and waits until it confirms.
func (s *story) receive(from *cluster.Member, name string) {
	s.Helper()
	cmd := exec.CommandContext(s.ctx, filepath.Join(postgresBin, "pg_receivewal"), "--synchronous", "-D", s.TempDir(), "-d", from.ReplicationDSN(name))
	s.ok(cmd.Start())
	s.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() }) // an error is that of the kill
	s.ok(s.WaitFor(s.ctx, noticeTime, "the stranger to confirm log", func(ctx context.Context) (bool, string) {
		n, err := from.SQL(ctx, "SELECT count(*) FROM pg_stat_replication WHERE application_name = '"+name+"' AND flush_lsn IS NOT NULL AND pid NOT IN (SELECT active_pid FROM pg_replication_slots WHERE active)")
		return err == nil && n != "0", fmt.Sprint(n, err)
	}))
}

// problem waits until an agent says something of its surroundings.
func (s *story) problem(m *cluster.Member, words string) {
	s.Helper()
	s.ok(s.WaitFor(s.ctx, noticeTime, m.Name+" to say: "+words, func(ctx context.Context) (bool, string) {
		why := m.Why(ctx)
		return strings.Contains(why, words), why
	}))
}

// A receiver of the log has a member's name, and PostgreSQL lets it confirm commits for that one.
func TestLifeWithAStrangerOfAMembersName(t *testing.T) {
	t.Parallel()
	s := begin(t, synchronous(t, cluster.Synchronous, 0))
	s.chapter("what only the stranger has confirmed is not acknowledged", func(s *story) {
		s.voters(1)
		primary, voter := s.settle(), s.chosen()
		s.receive(primary, voter.Name)
		s.problem(primary, "which is the name of a member")
		s.problem(primary, "its confirmations are ignored")
		s.voters(1) // the member stays, under a name of its own
		if now := s.chosen(); now != voter {
			s.Errorf("%s left the set for a stranger's sake, %s is in it", voter.Name, now.Name)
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
