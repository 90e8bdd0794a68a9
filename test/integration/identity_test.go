//go:build integration

package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// TestIdentity_RenameMoveAndEtcdRestore renames members, changes a port and restores etcd from an old backup. After a
// restart of the agent only, there must be one leader and no key under the old name.
func TestIdentity_RenameMoveAndEtcdRestore(t *testing.T) {
	t.Parallel()
	s := begin(t, cluster.Options{TTL: 5 * time.Second})
	s.chapter("a renamed leader keeps its role", func(s *story) { s.renamed(s.settle(), "primus") })
	s.chapter("a standby is renamed", func(s *story) { s.renamed(s.Others(s.settle())[0], "secunda") })
	s.chapter("the leader is renamed while paused", theLeaderIsRenamedInAPause)
	s.chapter("standbys keep streaming after the leader's port setting changes", theLeadersPortIsChanged)
	s.chapter("the old leader rejoins after a switchover while paused", aSwitchoverInAPause)
	s.chapter("the primary keeps its role after etcd is restored from a backup", etcdIsRestored)
}

// restartAgent restarts the agent without PostgreSQL, as a service manager does.
func (s *story) renew(m *cluster.Member) {
	s.Helper()
	s.ok(syscall.Kill(m.AgentPID(), syscall.SIGUSR1))
	select {
	case <-m.Exited():
	case <-time.After(noticeTime):
		s.Fatalf("the agent of %s did not exit", m.Name)
	}
	s.ok(m.Start())
}

// rename renames a member and checks that the primary is unchanged and that the old member key disappears within a TTL.
func (s *story) renamed(m *cluster.Member, name string) {
	s.Helper()
	primary, server, old := s.settle(), s.settle().PostmasterPID(), m.Name
	m.Name = name
	s.ok(m.WriteConfig())
	s.renew(m)
	s.ok(s.WaitFor(s.ctx, s.Options.TTL+noticeTime, "an unchanged leader and no member key for "+old, func(ctx context.Context) (bool, string) {
		leader, err := s.Get(ctx, "leader")
		ghost, gerr := s.Get(ctx, "members/"+old)
		code := primary.Code(ctx, "/primary")
		return err == nil && gerr == nil && leader == primary.Name && ghost == "" && code == 200, fmt.Sprintf("leader %s, /primary %d, old key %q", leader, code, ghost)
	}))
	if primary.PostmasterPID() != server {
		s.Error("PostgreSQL on the leader was restarted")
	}
	s.settle()
}

func theLeaderIsRenamedInAPause(s *story) {
	primary := s.settle()
	s.patch(map[string]any{"pause": true})
	s.ok(s.WaitFor(s.ctx, noticeTime, "all members to be paused", s.paused(true)))
	s.renamed(primary, "tertia")
	s.leadsOn(primary, primary.PostmasterPID())
}

func theLeadersPortIsChanged(s *story) {
	primary := s.settle()
	url, err := s.Get(s.ctx, "members/"+primary.Name)
	s.ok(err)
	s.ok(primary.Reconfigure(func(c map[string]any) {
		pg, _ := c["postgresql"].(map[string]any)
		other := fmt.Sprintf("%s:%d", primary.Address, primary.PGPort+1)
		pg["listen"], pg["connect_address"] = other, other
	}))
	s.renew(primary)
	s.ok(s.WaitFor(s.ctx, noticeTime, "a pending restart", func(ctx context.Context) (bool, string) {
		now, err := s.Get(ctx, "members/"+primary.Name)
		return strings.Contains(now, "pending_restart") && strings.Contains(now, primary.PG()), fmt.Sprint(now, err)
	}))
	s.settle()
	s.Logf("before: %s", url)
	s.ok(primary.WriteConfig())
	s.renew(primary)
}

func aSwitchoverInAPause(s *story) {
	old := s.settle()
	next := s.Others(old)[0]
	s.patch(map[string]any{"pause": true})
	s.ok(s.WaitFor(s.ctx, noticeTime, "all members to be paused", s.paused(true)))
	answer, err := old.HTTP(s.ctx, "POST", "/switchover", map[string]any{"leader": old.Name, "candidate": next.Name})
	if err != nil || answer.Code != 200 {
		s.Fatalf("switchover: %v, %v", answer, err)
	}
	if now := s.settle(); now != next { // both standbys are streaming, including the old leader
		s.Errorf("leader is %s, want %s", now.Name, next.Name)
	}
	s.patch(map[string]any{"pause": nil})
	s.ok(s.WaitFor(s.ctx, noticeTime, "all members to be resumed", s.paused(false)))
}

func etcdIsRestored(s *story) {
	old := s.settle()
	next := s.Others(old)[0]
	copied := filepath.Join(s.Dir, "copy")
	each := func(f func(*cluster.EtcdMember) error) {
		for _, e := range s.Etcd.Members {
			s.ok(e.Kill(s.ctx))
		}
		for _, e := range s.Etcd.Members {
			s.ok(f(e))
		}
		for _, e := range s.Etcd.Members {
			s.ok(e.Start(s.ctx))
		}
	}
	s.ok(os.MkdirAll(copied, 0o755))
	each(func(e *cluster.EtcdMember) error { return e.SaveTo(copied) })
	s.settle()
	answer, err := old.HTTP(s.ctx, "POST", "/switchover", map[string]any{"leader": old.Name, "candidate": next.Name})
	if err != nil || answer.Code != 200 {
		s.Fatalf("switchover: %v, %v", answer, err)
	}
	s.settle()
	server := next.PostmasterPID()
	w := s.load(cluster.WriterOptions{})
	each(func(e *cluster.EtcdMember) error { return e.RestoreFrom(copied) })
	s.ok(s.WaitFor(s.ctx, noticeTime, "the leader key to be restored", func(ctx context.Context) (bool, string) {
		leader, err := s.Get(ctx, "leader")
		return leader == next.Name, fmt.Sprint(leader, err)
	}))
	if now := s.settle(); now != next || now.PostmasterPID() != server {
		s.Errorf("leader is %s with postmaster %d, want %s with %d", now.Name, now.PostmasterPID(), next.Name, server)
	}
	w.Stop()
	lost, err := s.Verify(s.ctx, next, w.Ledger)
	s.ok(err)
	if len(lost) > 0 {
		s.Errorf("%d acknowledged rows were lost", len(lost))
	}
}

// TestIdentity_SingleMemberRenamedAndMoved restarts the only member of a cluster under a new name and address, while
// the failsafe list still contains the old ones.
func TestIdentity_SingleMemberRenamedAndMoved(t *testing.T) {
	t.Parallel()
	s := begin(t, cluster.Options{Names: []string{"a"}, TTL: 5 * time.Second})
	m := s.settle()
	comesBack := func(s *story, name string) {
		s.Helper()
		m.Name = name
		m.PGPort++
		m.RESTPort++
		s.ok(m.WriteConfig())
		s.ok(m.Start())
	}
	s.chapter("after a clean shutdown", func(s *story) {
		s.ok(m.Stop(s.ctx))
		comesBack(s, "nova")
		s.settle()
	})
	s.chapter("after a crash and lease expiry", func(s *story) {
		s.ok(m.PowerOff(s.ctx))
		s.ok(s.WaitFor(s.ctx, s.Options.TTL+noticeTime, "the leader key to disappear", func(ctx context.Context) (bool, string) {
			leader, err := s.Get(ctx, "leader")
			return err == nil && leader == "", fmt.Sprint(leader, err)
		}))
		comesBack(s, "stella")
		s.settle()
	})
	s.chapter("a copied state directory is trusted only under the previous name", func(s *story) {
		s.ok(s.WaitFor(s.ctx, noticeTime, "the failsafe list to contain "+m.Name, func(ctx context.Context) (bool, string) {
			list, err := s.Get(ctx, "failsafe")
			return err == nil && strings.Contains(list, m.Name), fmt.Sprint(list, err)
		}))
		s.ok(m.PowerOff(s.ctx))
		original := m.StateDir() + ".original"
		s.ok(os.Rename(m.StateDir(), original))
		if out, err := s.Cluster.Run("cp", "-a", original, m.StateDir()); err != nil {
			s.Fatalf("could not copy the state directory: %v\n%s", err, out)
		}
		comesBack(s, "luna")
		s.tells("not in the failsafe list", "why", s.Options.Scope, m.Name)
		s.ok(s.Holds(s.ctx, 2*s.Options.TTL, "the member does not become the leader", func(ctx context.Context) (bool, string) {
			leader, err := s.Get(ctx, "leader") // the lease of the previous name may not have expired yet
			return leader != m.Name, fmt.Sprint(leader, err)
		}))
		s.ok(m.Stop(s.ctx))
		comesBack(s, "stella")
		s.settle()
	})
}
