//go:build integration

package integration

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// TestStandbyCluster_AdoptsExistingData checks that a data directory from a former member of the remote cluster is
// adopted without a clone, provided that it has not diverged (row H-185).
func TestStandbyCluster_AdoptsExistingData(t *testing.T) {
	t.Parallel()
	far := newScenario(t, cluster.Options{Scope: "far", Names: []string{"d", "f"}})
	old := far.waitStable()
	far.sql(old, "CREATE TABLE copied AS SELECT 1 AS n")
	far.must(old.Stop(t.Context()))
	primary, err := far.WaitPrimary(t.Context(), bootTimeout)
	far.must(err)
	far.sql(primary, "INSERT INTO copied VALUES (2)")

	remote := map[string]any{"host": primary.Address, "port": primary.PGPort}
	near := far.newStandbyCluster(cluster.Options{Scope: "near", Names: []string{"a", "b"}}, remote)
	a, b := near.Members[0], near.Members[1]
	version := copyDataDir(near, old, a)
	near.must(a.Start())
	near.waitStandbyLeader(1, 2)
	near.must(b.Start())
	near.waitStandbyLeader(2, 2)
	if now, err := os.Stat(filepath.Join(a.DataDir(), "PG_VERSION")); err != nil || !os.SameFile(now, version) {
		t.Errorf("%s was recloned; error: %v", a.Name, err)
	}

	t.Log("the standby cluster's keys are deleted while its agents are down")
	near.must(a.Crash(near.ctx))
	near.must(b.Crash(near.ctx))
	near.must(near.Etcd.Restore(near.ctx))
	_, err = near.Etcd.Client().Delete(near.ctx, near.Key(""), clientv3.WithPrefix())
	near.must(err)
	far.sql(primary, "INSERT INTO copied VALUES (3)")
	near.must(a.PowerOn(near.ctx))
	near.must(b.PowerOn(near.ctx))
	near.waitStandbyLeader(2, 3)

	t.Log("diverged data is not modified")
	_, err = near.Pghactl("promote-cluster", "--force")
	near.must(err)
	near.sql(near.waitStable(), "INSERT INTO copied VALUES (4)")
	near.must(a.Stop(near.ctx))
	third := far.newStandbyCluster(cluster.Options{Scope: "third", Names: []string{"g"}}, remote)
	g := third.Members[0]
	version = copyDataDir(third, a, g)
	third.must(g.Start())
	third.must(third.WaitFor(third.ctx, bootTimeout, "the data to be rejected", func(ctx context.Context) (bool, string) {
		return g.Logged("the remote cluster lacks some of its WAL"), g.Why(ctx)
	}))
	if now, err := os.Stat(filepath.Join(g.DataDir(), "PG_VERSION")); err != nil || !os.SameFile(now, version) ||
		g.PostmasterPID() != 0 {
		t.Errorf("%s replaced or started its data directory; error: %v", g.Name, err)
	}

	t.Log("a crashed primary joins a standby cluster")
	crashed, err := near.WaitPrimary(near.ctx, bootTimeout)
	near.must(err)
	near.sql(crashed, "INSERT INTO copied VALUES (5)")
	near.must(crashed.Crash(near.ctx))
	fourth := far.newStandbyCluster(cluster.Options{Scope: "fourth", Names: []string{"h", "i"}}, remote)
	h, i := fourth.Members[0], fourth.Members[1]
	fourth.must(h.Start())
	fourth.waitStandbyLeader(1, 3)
	version = copyDataDir(fourth, crashed, i)
	fourth.must(i.Start())
	fourth.must(fourth.WaitFor(fourth.ctx, bootTimeout, "the divergence to be reported", func(ctx context.Context) (bool, string) {
		out, err := fourth.Pghactl("list")
		return err == nil && strings.Contains(strings.Join(strings.Fields(out), " "),
			"the remote cluster has diverged and lacks some of its WAL"), out + i.Why(ctx)
	}))
	if now, err := os.Stat(filepath.Join(i.DataDir(), "PG_VERSION")); err != nil || !os.SameFile(now, version) ||
		i.PostmasterPID() != 0 {
		t.Errorf("%s replaced or started its data directory; error: %v", i.Name, err)
	}
	_, err = fourth.Pghactl("reinit", fourth.Options.Scope, i.Name, "--force")
	fourth.must(err)
	fourth.waitStandbyLeader(2, 3)
}

// copyDataDir copies the data directory of one member to another, without pgha's state directory.
func copyDataDir(s *scenario, from, to *cluster.Member) os.FileInfo {
	s.Helper()
	pgtest.Run(s.T, "mkdir", "-p", filepath.Dir(to.DataDir()))
	pgtest.Run(s.T, "cp", "-a", from.DataDir(), to.DataDir())
	version, err := os.Stat(filepath.Join(to.DataDir(), "PG_VERSION"))
	s.must(err)
	return version
}
