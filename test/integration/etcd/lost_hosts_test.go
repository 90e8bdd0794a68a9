//go:build integration

package etcd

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
	"github.com/pgha/pgha/test/integration/harness"
)

// TestLostHosts_ReturnAfterRecovery follows docs/how-to/etcd.md for a lost quorum, and then starts the lost hosts.
func TestLostHosts_ReturnAfterRecovery(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{Network: cluster.Namespaces})
	a := s.WaitStable()
	b, c := s.Others(a)[0], s.Others(a)[1]
	s.ExecOn(a, "CREATE TABLE written_by(name text)")
	waitWrittenBy(s, c, "none")
	s.Must(a.Crash(s.Ctx))
	s.Must(b.Crash(s.Ctx))

	recoverOn(s, c)
	s.ExecOn(c, "INSERT INTO written_by VALUES ('survivor')")
	survivor := c.PostmasterPID()

	// The pair cannot reach the survivor, and elects a leader.
	s.Must(c.Partition(s.Ctx, cluster.FromEveryone))
	s.Must(a.PowerOn(s.Ctx))
	s.Must(b.PowerOn(s.Ctx))
	stale, err := s.WaitPrimary(s.Ctx, harness.RecoveryTimeout, c)
	s.Must(err)
	witness := s.Others(c, stale)[0]

	// Only the standby of the pair can reach the survivor.
	s.Must(stale.CutFrom(s.Ctx, c.API()))
	s.MarkLogs()
	s.Must(c.Heal(s.Ctx))
	for _, m := range []*cluster.Member{witness, stale} {
		s.Must(s.WaitEvent(s.Ctx, m, harness.RecoveryTimeout, cluster.Rule("store.superseded")))
	}
	noPrimary := func(ctx context.Context) (bool, string) {
		for _, m := range []*cluster.Member{a, b} {
			if recovering, _ := m.SQLOnce(ctx, "SELECT pg_is_in_recovery()::text"); recovering == "false" {
				return false, m.Name + " is a primary"
			}
		}
		return true, ""
	}
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the pair to step down", noPrimary))
	s.Must(stale.Heal(s.Ctx))

	// The record survives a reboot, without the survivor.
	s.Must(c.Partition(s.Ctx, cluster.FromEveryone))
	s.Must(a.Crash(s.Ctx))
	s.Must(b.Crash(s.Ctx))
	s.MarkLogs()
	s.Must(a.PowerOn(s.Ctx))
	s.Must(b.PowerOn(s.Ctx))
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the problem on both hosts", func(ctx context.Context) (bool, string) {
		out, stderr, _ := a.Pghactl(ctx, "list", "-o", "json")
		return strings.Count(out, `"store_superseded"`) >= 2, out + stderr
	}))
	list, _, _ := a.Pghactl(s.Ctx, "list")
	t.Log("\n" + list)
	s.Must(s.Holds(s.Ctx, s.Options.TTL, "the pair elects no leader", noPrimary))
	s.Must(c.Heal(s.Ctx))

	// The survivor's file lists the old etcd members again, as it does after pgha-agent recover.
	s.Must(c.WriteConfig())
	checkListsOwnStore(s, c)

	// The documented remedy.
	emptyEtcd(s, a)
	emptyEtcd(s, b)
	s.Must(a.PowerOnEtcd())
	s.Must(b.PowerOnEtcd())
	primary, err := s.WaitHealthy(s.Ctx, 2, 4*harness.RecoveryTimeout)
	s.Must(err)
	if primary != c || c.PostmasterPID() != survivor {
		t.Errorf("the survivor was replaced or restarted\n%s", s.Dump(s.Ctx))
	}
	s.WaitStable()
	for _, m := range s.Members {
		waitWrittenBy(s, m, "survivor")
	}
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the problem to end", func(context.Context) (bool, string) {
		out, err := s.Pghactl("list", "-o", "json")
		return err == nil && !strings.Contains(out, "store_superseded"), fmt.Sprint(out, err)
	}))
}

// The only running member of the new cluster is unknown to the lost hosts, has another secret, and has no store.
func TestLostHosts_ReturnAfterSurvivorAndSecretWereReplaced(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	// The fourth member replaces the survivor.
	s := harness.New(t, cluster.Options{Network: cluster.Namespaces, Names: []string{"a", "b", "c", "d"}, Idle: true})
	d := s.Member("d")
	s.Retire(d)
	s.Must(s.StartAll())
	a := s.WaitStable()
	b, c := s.Others(a)[0], s.Others(a)[1]
	s.Must(a.Crash(s.Ctx))
	s.Must(b.Crash(s.Ctx))
	recoverOn(s, c)
	s.Must(s.Enlist().Start())
	waitSaved(s, d, `"notices":`)
	s.Must(s.WaitRole(s.Ctx, d, "replica", harness.RecoveryTimeout))
	s.Must(c.Crash(s.Ctx))
	s.Must(d.Crash(s.Ctx))
	s.Must(d.WriteSecrets(pki.NewSecret()))
	s.MarkLogs()
	s.Must(d.PowerOn(s.Ctx))

	s.Must(a.CutFrom(s.Ctx, d.API())) // the former primary depends on its standby for the notice
	s.Must(a.PowerOn(s.Ctx))
	s.Must(b.PowerOn(s.Ctx))
	for _, m := range []*cluster.Member{a, b} {
		s.Must(s.WaitEvent(s.Ctx, m, harness.RecoveryTimeout, cluster.Rule("store.superseded")))
	}
	waitSaved(s, a, `"notices":`)
	// The old leader key expires meanwhile.
	s.Must(s.Holds(s.Ctx, s.Options.TTL, "no promotion", func(context.Context) (bool, string) {
		promotion := cluster.JobStarted("promote")
		return !a.Reported(promotion) && !b.Reported(promotion), "a lost host was promoted"
	}))
}

// The former primary has commits that the survivor lacks. It finds the new store, because the old one has no quorum.
func TestLostHosts_FormerPrimaryReturnsAlone(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{Network: cluster.Namespaces})
	a := s.WaitStable()
	b, c := s.Others(a)[0], s.Others(a)[1]
	s.ExecOn(a, "CREATE TABLE written_by(name text)")
	waitWrittenBy(s, c, "none")
	s.Must(c.Crash(s.Ctx))
	s.ExecOn(a, "INSERT INTO written_by VALUES ('former')")
	s.Must(a.Crash(s.Ctx))
	s.Must(b.Crash(s.Ctx))
	s.Must(c.PowerOn(s.Ctx))
	recoverOn(s, c)
	s.ExecOn(c, "INSERT INTO written_by VALUES ('survivor')")

	s.Must(a.PowerOn(s.Ctx))
	s.Must(s.WaitFor(s.Ctx, 2*harness.RecoveryTimeout, "the former primary to rejoin", func(ctx context.Context) (bool, string) {
		got, err := a.SQLOnce(ctx, "SELECT string_agg(name, ',') FROM written_by")
		return got == "survivor", fmt.Sprint(got, err)
	}))
	if got := s.QueryPreserved(a, "SELECT name FROM written_by"); got != "former" {
		t.Errorf("UNSAFE: the preserved data directory has the rows %q, want the former primary's", got)
	}
}

func TestLostHosts_NoneIfEtcdIsReplacedForAll(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	for _, m := range s.Members {
		emptyEtcd(s, m)
	}
	for _, m := range s.Members {
		s.Must(m.PowerOnEtcd())
	}
	for _, m := range s.Members {
		waitSaved(s, m, `"from"`)
	}
	s.WaitStable()
	for _, m := range s.Members {
		if m.Reported(cluster.Rule("store.superseded").With("WARNING")) {
			t.Errorf("%s took the new store for a superseded one\n%s", m.Name, s.Dump(s.Ctx))
		}
	}
}

// recoverOn follows "Recover without init" in docs/how-to/etcd.md on the survivor c.
func recoverOn(s *harness.Scenario, c *cluster.Member) {
	s.Helper()
	s.Must(c.Reconfigure(func(config map[string]any) {
		etcd := cluster.Section(config, "pgha", "etcd")
		etcd["seeds"] = []any{etcd["advertise_client"]}
		etcd["remove_unlisted"] = true
	}))
	emptyEtcd(s, c)
	s.Must(c.PowerOnEtcd())
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "a failover to the survivor", func(ctx context.Context) (bool, string) {
		out, stderr, _ := c.Pghactl(ctx, "failover", "--candidate", c.Name, "--force")
		recovering, _ := c.SQLOnce(ctx, "SELECT pg_is_in_recovery()::text")
		return recovering == "false", out + stderr
	}))
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "commits without a standby", func(ctx context.Context) (bool, string) {
		out, stderr, _ := c.Pghactl(ctx, "allow-unprotected", "--force")
		return strings.Contains(out, "commits without a standby"), out + stderr
	}))
}

// checkListsOwnStore checks that pghactl on the survivor does not use the old store.
func checkListsOwnStore(s *harness.Scenario, c *cluster.Member) {
	s.Helper()
	for range 10 {
		if out, stderr, _ := c.Pghactl(s.Ctx, "store", "get", "leader"); strings.TrimSpace(out) != c.Name {
			s.Fatalf("pghactl on the survivor shows the leader %q: %s", out, stderr)
		}
	}
}

// emptyEtcd kills the embedded etcd of m, and removes its data.
func emptyEtcd(s *harness.Scenario, m *cluster.Member) {
	s.Helper()
	for _, e := range s.Etcd.Members {
		if e.Name == m.Name {
			s.Must(e.Kill(s.Ctx))
			s.Must(e.Wipe())
		}
	}
}

// waitWrittenBy waits until the table written_by on m has the given names.
func waitWrittenBy(s *harness.Scenario, m *cluster.Member, want string) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the rows on "+m.Name, func(ctx context.Context) (bool, string) {
		got, err := m.SQLOnce(ctx, "SELECT coalesce(string_agg(name, ','), 'none') FROM written_by")
		return got == want, fmt.Sprint(got, err)
	}))
}

// WaitSaved waits until the history of stores that m has saved contains text.
func waitSaved(s *harness.Scenario, m *cluster.Member, text string) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, 4*harness.RecoveryTimeout, m.Name+" to save "+text, func(context.Context) (bool, string) {
		saved, _ := os.ReadFile(filepath.Join(m.StateDir(), storehistory.File))
		return strings.Contains(string(saved), text), string(saved)
	}))
}
