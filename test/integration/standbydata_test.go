//go:build integration

package integration

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// TestStandbyCluster_AdoptsExistingData checks that a data directory from a former member of the remote cluster is
// adopted without a clone, provided that it has not diverged (row H-185).
func TestStandbyCluster_AdoptsExistingData(t *testing.T) {
	t.Parallel()
	far := begin(t, cluster.Options{Scope: "far", Names: []string{"d", "f"}})
	old := far.settle()
	far.sql(old, "CREATE TABLE copied AS SELECT 1 AS n")
	far.ok(old.Stop(t.Context()))
	primary, err := far.WaitPrimary(t.Context(), bootTime)
	far.ok(err)
	far.sql(primary, "INSERT INTO copied VALUES (2)")

	follows := map[string]any{"standby_cluster": map[string]any{"host": primary.Address, "port": primary.PGPort}}
	near := begin(t, cluster.Options{Scope: "near", Names: []string{"a", "b"}, Idle: true, TTL: 3 * time.Second, DCS: follows})
	a, b := near.Members[0], near.Members[1]
	version := takeData(near, old, a)
	near.ok(a.Start())
	near.standbyLeader(1, 2)
	near.ok(b.Start())
	near.standbyLeader(2, 2)
	if now, err := os.Stat(filepath.Join(a.DataDir(), "PG_VERSION")); err != nil || !os.SameFile(now, version) {
		t.Errorf("%s was recloned; error: %v", a.Name, err)
	}

	t.Log("the standby cluster's keys are deleted while its nodes are off")
	near.ok(a.PowerOff(near.ctx))
	near.ok(b.PowerOff(near.ctx))
	_, err = near.Etcd.Client().Delete(near.ctx, near.Key(""), clientv3.WithPrefix())
	near.ok(err)
	far.sql(primary, "INSERT INTO copied VALUES (3)")
	near.ok(a.PowerOn(near.ctx))
	near.ok(b.PowerOn(near.ctx))
	near.standbyLeader(2, 3)

	t.Log("diverged data is not modified")
	_, err = near.Pghactl("promote-cluster", "--force")
	near.ok(err)
	near.sql(near.settle(), "INSERT INTO copied VALUES (4)")
	near.ok(a.Stop(near.ctx))
	third := begin(t, cluster.Options{Scope: "third", Names: []string{"g"}, Idle: true, TTL: 3 * time.Second, DCS: follows})
	g := third.Members[0]
	version = takeData(third, a, g)
	third.ok(g.Start())
	third.ok(third.WaitFor(third.ctx, bootTime, "the data to be rejected", func(ctx context.Context) (bool, string) {
		return g.Logged("the remote cluster does not have all of it"), g.Why(ctx)
	}))
	if now, err := os.Stat(filepath.Join(g.DataDir(), "PG_VERSION")); err != nil || !os.SameFile(now, version) || g.PostmasterPID() != 0 {
		t.Errorf("%s replaced or started its data directory; error: %v", g.Name, err)
	}

	t.Log("a crashed primary joins a standby cluster")
	crashed, err := near.WaitPrimary(near.ctx, bootTime)
	near.ok(err)
	near.sql(crashed, "INSERT INTO copied VALUES (5)")
	near.ok(crashed.PowerOff(near.ctx))
	fourth := begin(t, cluster.Options{Scope: "fourth", Names: []string{"h", "i"}, Idle: true, TTL: 3 * time.Second, DCS: follows})
	h, i := fourth.Members[0], fourth.Members[1]
	fourth.ok(h.Start())
	fourth.standbyLeader(1, 3)
	version = takeData(fourth, crashed, i)
	fourth.ok(i.Start())
	fourth.ok(fourth.WaitFor(fourth.ctx, bootTime, "the divergence to be reported", func(ctx context.Context) (bool, string) {
		out, err := fourth.Pghactl("list")
		return err == nil && strings.Contains(strings.Join(strings.Fields(out), " "), "the remote cluster went on without some of them"), out + i.Why(ctx)
	}))
	if now, err := os.Stat(filepath.Join(i.DataDir(), "PG_VERSION")); err != nil || !os.SameFile(now, version) || i.PostmasterPID() != 0 {
		t.Errorf("%s replaced or started its data directory; error: %v", i.Name, err)
	}
	_, err = fourth.Pghactl("reinit", fourth.Options.Scope, i.Name, "--force")
	fourth.ok(err)
	fourth.standbyLeader(2, 3)
}

// copyDataDir copies the data directory of one member to another, without pgha's state directory.
func takeData(s *story, from, to *cluster.Member) os.FileInfo {
	s.Helper()
	pgtest.Run(s.T, "mkdir", "-p", filepath.Dir(to.DataDir()))
	pgtest.Run(s.T, "cp", "-a", from.DataDir(), to.DataDir())
	version, err := os.Stat(filepath.Join(to.DataDir(), "PG_VERSION"))
	s.ok(err)
	return version
}
