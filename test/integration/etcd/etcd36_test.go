//go:build integration

package etcd

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/dcs/etcd/etcdtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

func TestEtcd_FailoverWithExternalVersion36(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	o := cluster.Options{HAProxy: true, Etcd: cluster.EtcdExternal}
	dir := filepath.Join(t.TempDir(), "etcd")
	o.StartEtcd = func(client, peer string) { etcdtest.Start(t, dir, client, peer) }
	s := harness.New(t, o)
	status, err := s.Etcd.Client().Status(s.Ctx, s.Etcd.Endpoints()[0])
	if s.Must(err); !strings.HasPrefix(status.Version, "3.6.") {
		t.Fatalf("the server has version %s", status.Version)
	}
	w := s.NewWriter(cluster.WriterOptions{})
	witness := s.NewWitness()
	old := s.WaitStable()
	fault := cluster.Mono()
	s.Must(old.Crash(s.Ctx))
	successor, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
	s.Must(err)
	s.WaitWritesOn(w, successor)
	s.Must(old.PowerOn(s.Ctx))
	s.CheckLedger(harness.NoLoss, fault, w, witness)
}
