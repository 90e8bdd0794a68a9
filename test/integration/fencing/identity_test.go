//go:build integration

package fencing

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestIdentity_RenameMoveAndEtcdRestore renames members, changes a port and restores etcd from an old backup. After a
// restart of the agent only, there must be one leader and no key under the old name.
func TestIdentity_RenameMoveAndEtcdRestore(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	s.Step("a renamed leader keeps its role", func(s *harness.Scenario) { rename(s, s.WaitStable(), "primus") })
	s.Step("a standby is renamed", func(s *harness.Scenario) { rename(s, s.Others(s.WaitStable())[0], "secunda") })
	s.Step("the leader is renamed while paused", renameLeaderWhilePaused)
	s.Step("standbys keep streaming after the leader's port setting changes", changeLeaderPort)
	s.Step("the old leader rejoins after a switchover while paused", switchoverWhilePaused)
	s.Step("the primary keeps its role after etcd is restored from a backup", restoreEtcd)
}

// rename renames a member and checks that the primary is unchanged and that the old member key disappears within a TTL.
func rename(s *harness.Scenario, m *cluster.Member, name string) {
	s.Helper()
	primary, server, old := s.WaitStable(), s.WaitStable().PostmasterPID(), m.Name
	m.Name = name
	s.Must(m.WriteConfig())
	s.RestartAgent(m)
	s.Must(s.WaitFor(s.Ctx, s.Options.TTL+harness.ShortTimeout, "an unchanged leader and no member key for "+old,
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
	s.WaitStable()
}

func renameLeaderWhilePaused(s *harness.Scenario) {
	primary := s.WaitStable()
	s.Patch(map[string]any{"pause": true})
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "all members to be paused", s.Paused(true)))
	rename(s, primary, "tertia")
	s.ResumeWithSamePrimary(primary, primary.PostmasterPID())
}

func changeLeaderPort(s *harness.Scenario) {
	primary := s.WaitStable()
	url, err := s.Get(s.Ctx, "members/"+primary.Name)
	s.Must(err)
	s.Must(primary.Reconfigure(func(c map[string]any) {
		pg, _ := c["postgresql"].(map[string]any)
		other := fmt.Sprintf("%s:%d", primary.Address, primary.PGPort+1)
		pg["listen"], pg["connect_address"] = other, other
	}))
	s.RestartAgent(primary)
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "a pending restart", func(ctx context.Context) (bool, string) {
		now, err := s.Get(ctx, "members/"+primary.Name)
		return strings.Contains(now, "pending_restart") && strings.Contains(now, primary.PG()), fmt.Sprint(now, err)
	}))
	s.WaitStable()
	s.Logf("before: %s", url)
	s.Must(primary.WriteConfig())
	s.RestartAgent(primary)
}

func switchoverWhilePaused(s *harness.Scenario) {
	old := s.WaitStable()
	next := s.Others(old)[0]
	s.Patch(map[string]any{"pause": true})
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "all members to be paused", s.Paused(true)))
	resp, err := old.HTTP(s.Ctx, "POST", "/switchover", map[string]any{"leader": old.Name, "candidate": next.Name})
	if err != nil || resp.Code != 200 {
		s.Fatalf("switchover: %v, %v", resp, err)
	}
	if now := s.WaitStable(); now != next { // both standbys are streaming, including the old leader
		s.Errorf("leader is %s, want %s", now.Name, next.Name)
	}
	s.Patch(map[string]any{"pause": nil})
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "all members to be resumed", s.Paused(false)))
}

func restoreEtcd(s *harness.Scenario) {
	old := s.WaitStable()
	next := s.Others(old)[0]
	copied := filepath.Join(s.Dir, "copy")
	each := func(f func(*cluster.EtcdMember) error) {
		for _, e := range s.Etcd.Members {
			s.Must(e.Kill(s.Ctx))
		}
		for _, e := range s.Etcd.Members {
			s.Must(f(e))
		}
		for _, e := range s.Etcd.Members {
			s.Must(e.Start(s.Ctx))
		}
	}
	s.Must(os.MkdirAll(copied, 0o755))
	each(func(e *cluster.EtcdMember) error { return e.SaveTo(copied) })
	s.WaitStable()
	var resp cluster.Response
	var err error
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the leader to reconnect to etcd", func(context.Context) (bool, string) {
		resp, err = old.HTTP(s.Ctx, "POST", "/switchover", map[string]any{"leader": old.Name, "candidate": next.Name})
		return !strings.Contains(resp.Body, "consensus store unavailable"), resp.Body
	}))
	if err != nil || resp.Code != 200 {
		s.Fatalf("switchover: %v, %v", resp, err)
	}
	s.WaitStable()
	server := next.PostmasterPID()
	w := s.NewWriter(cluster.WriterOptions{})
	each(func(e *cluster.EtcdMember) error { return e.RestoreFrom(copied) })
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the leader key to be restored", func(ctx context.Context) (bool, string) {
		leader, err := s.Get(ctx, "leader")
		return leader == next.Name, fmt.Sprint(leader, err)
	}))
	if now := s.WaitStable(); now != next || now.PostmasterPID() != server {
		s.Errorf("leader is %s with postmaster %d, want %s with %d", now.Name, now.PostmasterPID(), next.Name, server)
	}
	w.Stop()
	lost, err := s.Verify(s.Ctx, next, w.Ledger)
	s.Must(err)
	if len(lost) > 0 {
		s.Errorf("UNSAFE: %d acknowledged rows were lost", len(lost))
	}
}

// TestIdentity_SingleMemberRenamedAndMoved restarts the only member of a cluster under a new name and address, while
// the failsafe list still contains the old ones.
func TestIdentity_SingleMemberRenamedAndMoved(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	// The lease must expire while the only host is off.
	s := harness.New(t, cluster.Options{Names: []string{"a"}, Etcd: cluster.EtcdExternal, TTL: 5 * time.Second})
	m := s.WaitStable()
	startAs := func(s *harness.Scenario, name string) {
		s.Helper()
		m.Name = name
		m.PGPort++
		m.RESTPort++
		s.Must(m.WriteConfig())
		s.Must(m.Start())
	}
	s.Step("after a clean shutdown", func(s *harness.Scenario) {
		s.Must(m.Stop(s.Ctx))
		startAs(s, "nova")
		s.WaitStable()
	})
	s.Step("after a crash and lease expiry", func(s *harness.Scenario) {
		s.Must(m.Crash(s.Ctx))
		s.Must(s.WaitFor(s.Ctx, s.Options.TTL+harness.ShortTimeout, "the leader key to disappear", func(ctx context.Context) (bool, string) {
			leader, err := s.Get(ctx, "leader")
			return err == nil && leader == "", fmt.Sprint(leader, err)
		}))
		startAs(s, "stella")
		s.WaitStable()
	})
	s.Step("a copied state directory is trusted only under the previous name", func(s *harness.Scenario) {
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the failsafe list to contain "+m.Name, func(ctx context.Context) (bool, string) {
			list, err := s.Get(ctx, "failsafe")
			return err == nil && strings.Contains(list, m.Name), fmt.Sprint(list, err)
		}))
		s.Must(m.Crash(s.Ctx))
		original := m.StateDir() + ".original"
		s.Must(os.Rename(m.StateDir(), original))
		if out, err := s.Cluster.Run("cp", "-a", original, m.StateDir()); err != nil {
			s.Fatalf("could not copy the state directory: %v\n%s", err, out)
		}
		startAs(s, "luna")
		s.WaitOutput("not in the failsafe list", "why", s.Options.Scope, m.Name)
		s.Must(s.Holds(s.Ctx, 2*s.Options.TTL, "the member does not become the leader", func(ctx context.Context) (bool, string) {
			leader, err := s.Get(ctx, "leader") // the lease of the previous name may not have expired yet
			return leader != m.Name, fmt.Sprint(leader, err)
		}))
		s.Must(m.Stop(s.Ctx))
		startAs(s, "stella")
		s.WaitStable()
	})
}
