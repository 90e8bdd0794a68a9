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
	s := newScenario(t, cluster.Options{})
	s.step("a renamed leader keeps its role", func(s *scenario) { s.rename(s.waitStable(), "primus") })
	s.step("a standby is renamed", func(s *scenario) { s.rename(s.Others(s.waitStable())[0], "secunda") })
	s.step("the leader is renamed while paused", renameLeaderWhilePaused)
	s.step("standbys keep streaming after the leader's port setting changes", changeLeaderPort)
	s.step("the old leader rejoins after a switchover while paused", switchoverWhilePaused)
	s.step("the primary keeps its role after etcd is restored from a backup", restoreEtcd)
}

// restartAgent restarts the agent without PostgreSQL, as a service manager does.
func (s *scenario) restartAgent(m *cluster.Member) {
	s.Helper()
	s.must(syscall.Kill(m.AgentPID(), syscall.SIGUSR1))
	select {
	case <-m.Exited():
	case <-time.After(shortTimeout):
		s.Fatalf("the agent of %s did not exit", m.Name)
	}
	s.must(m.Start())
}

// rename renames a member and checks that the primary is unchanged and that the old member key disappears within a TTL.
func (s *scenario) rename(m *cluster.Member, name string) {
	s.Helper()
	primary, server, old := s.waitStable(), s.waitStable().PostmasterPID(), m.Name
	m.Name = name
	s.must(m.WriteConfig())
	s.restartAgent(m)
	s.must(s.WaitFor(s.ctx, s.Options.TTL+shortTimeout, "an unchanged leader and no member key for "+old,
		func(ctx context.Context) (bool, string) {
			leader, err := s.Get(ctx, "leader")
			staleKey, gerr := s.Get(ctx, "members/"+old)
			code := primary.Code(ctx, "/primary")
			return err == nil && gerr == nil && leader == primary.Name && staleKey == "" && code == 200,
				fmt.Sprintf("leader %s, /primary %d, old key %q", leader, code, staleKey)
		}))
	if primary.PostmasterPID() != server {
		s.Error("PostgreSQL on the leader was restarted")
	}
	s.waitStable()
}

func renameLeaderWhilePaused(s *scenario) {
	primary := s.waitStable()
	s.patch(map[string]any{"pause": true})
	s.must(s.WaitFor(s.ctx, shortTimeout, "all members to be paused", s.paused(true)))
	s.rename(primary, "tertia")
	s.resumeWithSamePrimary(primary, primary.PostmasterPID())
}

func changeLeaderPort(s *scenario) {
	primary := s.waitStable()
	url, err := s.Get(s.ctx, "members/"+primary.Name)
	s.must(err)
	s.must(primary.Reconfigure(func(c map[string]any) {
		pg, _ := c["postgresql"].(map[string]any)
		other := fmt.Sprintf("%s:%d", primary.Address, primary.PGPort+1)
		pg["listen"], pg["connect_address"] = other, other
	}))
	s.restartAgent(primary)
	s.must(s.WaitFor(s.ctx, shortTimeout, "a pending restart", func(ctx context.Context) (bool, string) {
		now, err := s.Get(ctx, "members/"+primary.Name)
		return strings.Contains(now, "pending_restart") && strings.Contains(now, primary.PG()), fmt.Sprint(now, err)
	}))
	s.waitStable()
	s.Logf("before: %s", url)
	s.must(primary.WriteConfig())
	s.restartAgent(primary)
}

func switchoverWhilePaused(s *scenario) {
	old := s.waitStable()
	next := s.Others(old)[0]
	s.patch(map[string]any{"pause": true})
	s.must(s.WaitFor(s.ctx, shortTimeout, "all members to be paused", s.paused(true)))
	resp, err := old.HTTP(s.ctx, "POST", "/switchover", map[string]any{"leader": old.Name, "candidate": next.Name})
	if err != nil || resp.Code != 200 {
		s.Fatalf("switchover: %v, %v", resp, err)
	}
	if now := s.waitStable(); now != next { // both standbys are streaming, including the old leader
		s.Errorf("leader is %s, want %s", now.Name, next.Name)
	}
	s.patch(map[string]any{"pause": nil})
	s.must(s.WaitFor(s.ctx, shortTimeout, "all members to be resumed", s.paused(false)))
}

func restoreEtcd(s *scenario) {
	old := s.waitStable()
	next := s.Others(old)[0]
	copied := filepath.Join(s.Dir, "copy")
	each := func(f func(*cluster.EtcdMember) error) {
		for _, e := range s.Etcd.Members {
			s.must(e.Kill(s.ctx))
		}
		for _, e := range s.Etcd.Members {
			s.must(f(e))
		}
		for _, e := range s.Etcd.Members {
			s.must(e.Start(s.ctx))
		}
	}
	s.must(os.MkdirAll(copied, 0o755))
	each(func(e *cluster.EtcdMember) error { return e.SaveTo(copied) })
	s.waitStable()
	var resp cluster.Response
	var err error
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "the leader to reconnect to etcd", func(context.Context) (bool, string) {
		resp, err = old.HTTP(s.ctx, "POST", "/switchover", map[string]any{"leader": old.Name, "candidate": next.Name})
		return !strings.Contains(resp.Body, "consensus store unavailable"), resp.Body
	}))
	if err != nil || resp.Code != 200 {
		s.Fatalf("switchover: %v, %v", resp, err)
	}
	s.waitStable()
	server := next.PostmasterPID()
	w := s.startWriter(cluster.WriterOptions{})
	each(func(e *cluster.EtcdMember) error { return e.RestoreFrom(copied) })
	s.must(s.WaitFor(s.ctx, shortTimeout, "the leader key to be restored", func(ctx context.Context) (bool, string) {
		leader, err := s.Get(ctx, "leader")
		return leader == next.Name, fmt.Sprint(leader, err)
	}))
	if now := s.waitStable(); now != next || now.PostmasterPID() != server {
		s.Errorf("leader is %s with postmaster %d, want %s with %d", now.Name, now.PostmasterPID(), next.Name, server)
	}
	w.Stop()
	lost, err := s.Verify(s.ctx, next, w.Ledger)
	s.must(err)
	if len(lost) > 0 {
		s.Errorf("%d acknowledged rows were lost", len(lost))
	}
}

// TestIdentity_SingleMemberRenamedAndMoved restarts the only member of a cluster under a new name and address, while
// the failsafe list still contains the old ones.
func TestIdentity_SingleMemberRenamedAndMoved(t *testing.T) {
	t.Parallel()
	// The lease must expire while the only host is off.
	s := newScenario(t, cluster.Options{Names: []string{"a"}, Etcd: cluster.EtcdExternal, TTL: 5 * time.Second})
	m := s.waitStable()
	startAs := func(s *scenario, name string) {
		s.Helper()
		m.Name = name
		m.PGPort++
		m.RESTPort++
		s.must(m.WriteConfig())
		s.must(m.Start())
	}
	s.step("after a clean shutdown", func(s *scenario) {
		s.must(m.Stop(s.ctx))
		startAs(s, "nova")
		s.waitStable()
	})
	s.step("after a crash and lease expiry", func(s *scenario) {
		s.must(m.Crash(s.ctx))
		s.must(s.WaitFor(s.ctx, s.Options.TTL+shortTimeout, "the leader key to disappear", func(ctx context.Context) (bool, string) {
			leader, err := s.Get(ctx, "leader")
			return err == nil && leader == "", fmt.Sprint(leader, err)
		}))
		startAs(s, "stella")
		s.waitStable()
	})
	s.step("a copied state directory is trusted only under the previous name", func(s *scenario) {
		s.must(s.WaitFor(s.ctx, shortTimeout, "the failsafe list to contain "+m.Name, func(ctx context.Context) (bool, string) {
			list, err := s.Get(ctx, "failsafe")
			return err == nil && strings.Contains(list, m.Name), fmt.Sprint(list, err)
		}))
		s.must(m.Crash(s.ctx))
		original := m.StateDir() + ".original"
		s.must(os.Rename(m.StateDir(), original))
		if out, err := s.Cluster.Run("cp", "-a", original, m.StateDir()); err != nil {
			s.Fatalf("could not copy the state directory: %v\n%s", err, out)
		}
		startAs(s, "luna")
		s.waitOutput("not in the failsafe list", "why", s.Options.Scope, m.Name)
		s.must(s.Holds(s.ctx, 2*s.Options.TTL, "the member does not become the leader", func(ctx context.Context) (bool, string) {
			leader, err := s.Get(ctx, "leader") // the lease of the previous name may not have expired yet
			return leader != m.Name, fmt.Sprint(leader, err)
		}))
		s.must(m.Stop(s.ctx))
		startAs(s, "stella")
		s.waitStable()
	})
}
