//go:build integration

package integration

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/dcs/etcd/etcdtest"
	"github.com/pgha/pgha/test/cluster"
)

func TestEtcd_FailoverWithExternalVersion36(t *testing.T) {
	t.Parallel()
	o := cluster.Options{HAProxy: true, Etcd: cluster.EtcdExternal}
	dir := filepath.Join(t.TempDir(), "etcd")
	o.StartEtcd = func(client, peer string) { etcdtest.Start(t, dir, client, peer) }
	s := newScenario(t, o)
	status, err := s.Etcd.Client().Status(s.ctx, s.Etcd.Endpoints()[0])
	if s.must(err); !strings.HasPrefix(status.Version, "3.6.") {
		t.Fatalf("the server has version %s", status.Version)
	}
	w := s.startWriter(cluster.WriterOptions{})
	witness := s.startWitness()
	old := s.waitStable()
	fault := cluster.Mono()
	s.must(old.Crash(s.ctx))
	successor, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
	s.must(err)
	s.waitWritesOn(w, successor)
	s.must(old.PowerOn(s.ctx))
	s.verify(noLoss, fault, w, witness)
}
