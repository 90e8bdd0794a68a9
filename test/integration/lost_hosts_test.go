//go:build integration

package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/dcs/storehistory"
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

	s.recoverOn(c)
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

	// The survivor's file lists the old etcd members again, as it does after pgha-agent recover.
	s.must(c.WriteConfig())
	s.checkListsOwnStore(c)

	// The documented remedy.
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

// The only running member of the new cluster is unknown to the lost hosts, has another secret, and has no store.
func TestLostHosts_ReturnAfterSurvivorAndSecretWereReplaced(t *testing.T) {
	t.Parallel()
	// The fourth member replaces the survivor.
	s := newScenario(t, cluster.Options{Network: cluster.Namespaces, Names: []string{"a", "b", "c", "d"}, Idle: true})
	d := s.Member("d")
	s.Retire(d)
	s.must(s.StartAll())
	a := s.waitStable()
	b, c := s.Others(a)[0], s.Others(a)[1]
	s.must(a.Crash(s.ctx))
	s.must(b.Crash(s.ctx))
	s.recoverOn(c)
	s.must(s.Enlist().Start())
	s.waitSaved(d, `"notices":`)
	s.must(s.WaitRole(s.ctx, d, "replica", recoveryTimeout))
	s.must(c.Crash(s.ctx))
	s.must(d.Crash(s.ctx))
	s.must(d.WriteSecrets(pki.NewSecret()))
	s.MarkLogs()
	s.must(d.PowerOn(s.ctx))

	s.must(a.CutFrom(s.ctx, d.API())) // the former primary depends on its standby for the notice
	s.must(a.PowerOn(s.ctx))
	s.must(b.PowerOn(s.ctx))
	for _, m := range []*cluster.Member{a, b} {
		s.must(s.WaitEvent(s.ctx, m, recoveryTimeout, cluster.Rule("store.superseded")))
	}
	s.waitSaved(a, `"notices":`)
	// The old leader key expires meanwhile.
	s.must(s.Holds(s.ctx, s.Options.TTL, "no promotion", func(context.Context) (bool, string) {
		promotion := cluster.JobStarted("promote")
		return !a.Reported(promotion) && !b.Reported(promotion), "a lost host was promoted"
	}))
}

// The former primary has commits that the survivor lacks. It finds the new store, because the old one has no quorum.
func TestLostHosts_FormerPrimaryReturnsAlone(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Network: cluster.Namespaces})
	a := s.waitStable()
	b, c := s.Others(a)[0], s.Others(a)[1]
	s.execOn(a, "CREATE TABLE written_by(name text)")
	s.waitWrittenBy(c, "none")
	s.must(c.Crash(s.ctx))
	s.execOn(a, "INSERT INTO written_by VALUES ('former')")
	s.must(a.Crash(s.ctx))
	s.must(b.Crash(s.ctx))
	s.must(c.PowerOn(s.ctx))
	s.recoverOn(c)
	s.execOn(c, "INSERT INTO written_by VALUES ('survivor')")

	s.must(a.PowerOn(s.ctx))
	s.must(s.WaitFor(s.ctx, 2*recoveryTimeout, "the former primary to rejoin", func(ctx context.Context) (bool, string) {
		got, err := a.SQLOnce(ctx, "SELECT string_agg(name, ',') FROM written_by")
		return got == "survivor", fmt.Sprint(got, err)
	}))
	if got := s.queryPreserved(a, "SELECT name FROM written_by"); got != "former" {
		t.Errorf("the preserved data directory has the rows %q, want the former primary's", got)
	}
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
	for _, m := range s.Members {
		s.waitSaved(m, `"from"`)
	}
	s.waitStable()
	for _, m := range s.Members {
		if m.Reported(cluster.Rule("store.superseded").With("WARNING")) {
			t.Errorf("%s took the new store for a superseded one\n%s", m.Name, s.Dump(s.ctx))
		}
	}
}

// recoverOn follows "Recover without init" in docs/how-to/etcd.md on the survivor c.
func (s *scenario) recoverOn(c *cluster.Member) {
	s.Helper()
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
}

// checkListsOwnStore checks that pghactl on the survivor does not use the old store.
func (s *scenario) checkListsOwnStore(c *cluster.Member) {
	s.Helper()
	for range 10 {
		if out, stderr, _ := c.Pghactl(s.ctx, "store", "get", "leader"); strings.TrimSpace(out) != c.Name {
			s.Fatalf("pghactl on the survivor shows the leader %q: %s", out, stderr)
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

// waitSaved waits until the history of stores that m has saved contains text.
func (s *scenario) waitSaved(m *cluster.Member, text string) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, 4*recoveryTimeout, m.Name+" to save "+text, func(context.Context) (bool, string) {
		saved, _ := os.ReadFile(filepath.Join(m.StateDir(), storehistory.File))
		return strings.Contains(string(saved), text), string(saved)
	}))
}
