//go:build integration

package replication

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestStandbyCluster_AdoptsExistingData checks that a data directory from a former member of the remote cluster is
// adopted without a clone, provided that it has not diverged (row H-185).
func TestStandbyCluster_AdoptsExistingData(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	far := harness.New(t, cluster.Options{Scope: "far", Names: []string{"d", "f"}})
	old := far.WaitStable()
	far.SQL(old, "CREATE TABLE copied AS SELECT 1 AS n")
	far.Must(old.Stop(t.Context()))
	primary, err := far.WaitPrimary(t.Context(), harness.BootTimeout)
	far.Must(err)
	far.SQL(primary, "INSERT INTO copied VALUES (2)")

	remote := map[string]any{"host": primary.Address, "port": primary.PGPort}
	near := newStandbyCluster(far, cluster.Options{Scope: "near", Names: []string{"a", "b"}}, remote)
	a, b := near.Members[0], near.Members[1]
	version := copyDataDir(near, old, a)
	near.Must(a.Start())
	near.WaitStandbyLeader(1, 2)
	near.Must(b.Start())
	near.WaitStandbyLeader(2, 2)
	if now, err := os.Stat(filepath.Join(a.DataDir(), "PG_VERSION")); err != nil || !os.SameFile(now, version) {
		t.Errorf("%s was recloned; error: %v", a.Name, err)
	}

	t.Log("the standby cluster's keys are deleted while its agents are down")
	near.Must(a.Crash(near.Ctx))
	near.Must(b.Crash(near.Ctx))
	near.Must(near.Etcd.Restore(near.Ctx))
	_, err = near.Etcd.Client().Delete(near.Ctx, near.Key(""), clientv3.WithPrefix())
	near.Must(err)
	far.SQL(primary, "INSERT INTO copied VALUES (3)")
	near.Must(a.PowerOn(near.Ctx))
	near.Must(b.PowerOn(near.Ctx))
	near.WaitStandbyLeader(2, 3)

	t.Log("diverged data is not modified")
	_, err = near.Pghactl("promote-cluster", "--force")
	near.Must(err)
	near.SQL(near.WaitStable(), "INSERT INTO copied VALUES (4)")
	near.Must(a.Stop(near.Ctx))
	third := newStandbyCluster(far, cluster.Options{Scope: "third", Names: []string{"g"}}, remote)
	g := third.Members[0]
	version = copyDataDir(third, a, g)
	third.Must(g.Start())
	third.Must(third.WaitFor(third.Ctx, harness.BootTimeout, "the data to be rejected", func(ctx context.Context) (bool, string) {
		return g.Logged("the remote cluster lacks some of its WAL"), g.Why(ctx)
	}))
	if now, err := os.Stat(filepath.Join(g.DataDir(), "PG_VERSION")); err != nil || !os.SameFile(now, version) ||
		g.PostmasterPID() != 0 {
		t.Errorf("%s replaced or started its data directory; error: %v", g.Name, err)
	}

	t.Log("a crashed primary joins a standby cluster")
	crashed, err := near.WaitPrimary(near.Ctx, harness.BootTimeout)
	near.Must(err)
	near.SQL(crashed, "INSERT INTO copied VALUES (5)")
	near.Must(crashed.Crash(near.Ctx))
	fourth := newStandbyCluster(far, cluster.Options{Scope: "fourth", Names: []string{"h", "i"}}, remote)
	h, i := fourth.Members[0], fourth.Members[1]
	fourth.Must(h.Start())
	fourth.WaitStandbyLeader(1, 3)
	version = copyDataDir(fourth, crashed, i)
	fourth.Must(i.Start())
	fourth.Must(fourth.WaitFor(fourth.Ctx, harness.BootTimeout, "the divergence to be reported", func(ctx context.Context) (bool, string) {
		out, err := fourth.Pghactl("list")
		return err == nil && strings.Contains(strings.Join(strings.Fields(out), " "),
			"the remote cluster has diverged and lacks some of its WAL"), out + i.Why(ctx)
	}))
	if now, err := os.Stat(filepath.Join(i.DataDir(), "PG_VERSION")); err != nil || !os.SameFile(now, version) ||
		i.PostmasterPID() != 0 {
		t.Errorf("%s replaced or started its data directory; error: %v", i.Name, err)
	}
	_, err = fourth.Pghactl("reinit", fourth.Options.Scope, i.Name, "--force")
	fourth.Must(err)
	fourth.WaitStandbyLeader(2, 3)
}

// copyDataDir copies the data directory of one member to another, without pgha's state directory.
func copyDataDir(s *harness.Scenario, from, to *cluster.Member) os.FileInfo {
	s.Helper()
	pgtest.Run(s.T, "mkdir", "-p", filepath.Dir(to.DataDir()))
	pgtest.Run(s.T, "cp", "-a", from.DataDir(), to.DataDir())
	version, err := os.Stat(filepath.Join(to.DataDir(), "PG_VERSION"))
	s.Must(err)
	return version
}
