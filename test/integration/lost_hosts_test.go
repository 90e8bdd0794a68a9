//go:build integration

package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
)

// TestLostHosts_ReturnAfterRecovery follows docs/how-to/etcd.md for a lost quorum, and then starts the lost hosts.
func TestLostHosts_ReturnAfterRecovery(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Network: cluster.Namespaces})
	a := s.waitStable()
	b, c := s.Others(a)[0], s.Others(a)[1]
	s.execOn(a, "CREATE TABLE written_by(name text)")
	s.waitWrittenBy(c, "none")
	s.must(a.Crash(s.ctx))
	s.must(b.Crash(s.ctx))

	s.must(c.Reconfigure(func(config map[string]any) {
		etcd := cluster.Section(config, "pgha", "etcd")
		etcd["seeds"] = []any{etcd["advertise_client"]}
		etcd["remove_unlisted"] = true
	}))
	s.emptyEtcd(c)
	s.must(c.PowerOnEtcd())
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "a failover to the survivor", func(ctx context.Context) (bool, string) {
		out, stderr, _ := c.Pghactl(ctx, "failover", "--candidate", c.Name, "--force")
		recovering, _ := c.SQLOnce(ctx, "SELECT pg_is_in_recovery()::text")
		return recovering == "false", out + stderr
	}))
	s.must(s.WaitFor(s.ctx, shortTimeout, "commits without a standby", func(ctx context.Context) (bool, string) {
		out, stderr, _ := c.Pghactl(ctx, "allow-unprotected", "--force")
		return strings.Contains(out, "commits without a standby"), out + stderr
	}))
	s.execOn(c, "INSERT INTO written_by VALUES ('survivor')")
	survivor := c.PostmasterPID()

	// The pair cannot reach the survivor, and elects a leader.
	s.must(c.Partition(s.ctx, cluster.FromEveryone))
	s.must(a.PowerOn(s.ctx))
	s.must(b.PowerOn(s.ctx))
	stale, err := s.WaitPrimary(s.ctx, recoveryTimeout, c)
	s.must(err)
	witness := s.Others(c, stale)[0]

	// Only the standby of the pair can reach the survivor.
	s.must(stale.CutFrom(s.ctx, c.API()))
	s.MarkLogs()
	s.must(c.Heal(s.ctx))
	for _, m := range []*cluster.Member{witness, stale} {
		s.must(s.WaitEvent(s.ctx, m, recoveryTimeout, cluster.Rule("store.superseded")))
	}
	noPrimary := func(ctx context.Context) (bool, string) {
		for _, m := range []*cluster.Member{a, b} {
			if recovering, _ := m.SQLOnce(ctx, "SELECT pg_is_in_recovery()::text"); recovering == "false" {
				return false, m.Name + " is a primary"
			}
		}
		return true, ""
	}
	s.must(s.WaitFor(s.ctx, shortTimeout, "the pair to step down", noPrimary))
	s.must(stale.Heal(s.ctx))

	// The record survives a reboot, without the survivor.
	s.must(c.Partition(s.ctx, cluster.FromEveryone))
	s.must(a.Crash(s.ctx))
	s.must(b.Crash(s.ctx))
	s.MarkLogs()
	s.must(a.PowerOn(s.ctx))
	s.must(b.PowerOn(s.ctx))
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "the problem on both hosts", func(ctx context.Context) (bool, string) {
		out, stderr, _ := a.Pghactl(ctx, "list", "-o", "json")
		return strings.Count(out, `"store_superseded"`) >= 2, out + stderr
	}))
	list, _, _ := a.Pghactl(s.ctx, "list")
	t.Log("\n" + list)
	s.must(s.Holds(s.ctx, s.Options.TTL, "the pair elects no leader", noPrimary))
	s.must(c.Heal(s.ctx))

	// The documented remedy.
	s.must(c.WriteConfig())
	s.emptyEtcd(a)
	s.emptyEtcd(b)
	s.must(a.PowerOnEtcd())
	s.must(b.PowerOnEtcd())
	primary, err := s.WaitHealthy(s.ctx, 2, 4*recoveryTimeout)
	s.must(err)
	if primary != c || c.PostmasterPID() != survivor {
		t.Errorf("the survivor was replaced or restarted\n%s", s.Dump(s.ctx))
	}
	s.waitStable()
	for _, m := range s.Members {
		s.waitWrittenBy(m, "survivor")
	}
	s.must(s.WaitFor(s.ctx, shortTimeout, "the problem to end", func(context.Context) (bool, string) {
		out, err := s.Pghactl("list", "-o", "json")
		return err == nil && !strings.Contains(out, "store_superseded"), fmt.Sprint(out, err)
	}))
}

func TestLostHosts_NoneIfEtcdIsReplacedForAll(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	for _, m := range s.Members {
		s.emptyEtcd(m)
	}
	for _, m := range s.Members {
		s.must(m.PowerOnEtcd())
	}
	s.must(s.WaitFor(s.ctx, 4*recoveryTimeout, "all members to record the succession", func(context.Context) (bool, string) {
		for _, m := range s.Members {
			saved, _ := os.ReadFile(filepath.Join(m.StateDir(), "successions.json"))
			if !strings.Contains(string(saved), `"from"`) {
				return false, m.Name + ": " + string(saved)
			}
		}
		return true, ""
	}))
	s.waitStable()
	for _, m := range s.Members {
		if m.Reported(cluster.Rule("store.superseded").With("WARNING")) {
			t.Errorf("%s took the new store for a superseded one\n%s", m.Name, s.Dump(s.ctx))
		}
	}
}

// emptyEtcd kills the embedded etcd of m, and removes its data.
func (s *scenario) emptyEtcd(m *cluster.Member) {
	s.Helper()
	for _, e := range s.Etcd.Members {
		if e.Name == m.Name {
			s.must(e.Kill(s.ctx))
			s.must(e.Wipe())
		}
	}
}

// waitWrittenBy waits until the table written_by on m has the given names.
func (s *scenario) waitWrittenBy(m *cluster.Member, want string) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, shortTimeout, "the rows on "+m.Name, func(ctx context.Context) (bool, string) {
		got, err := m.SQLOnce(ctx, "SELECT coalesce(string_agg(name, ','), 'none') FROM written_by")
		return got == want, fmt.Sprint(got, err)
	}))
}
