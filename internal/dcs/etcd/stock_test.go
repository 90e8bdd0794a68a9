package etcd_test

import (
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/pgha/pgha/internal/dcs/dcstest"
	"github.com/pgha/pgha/internal/dcs/etcd/etcdtest"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// Unlike TestConformance_EmbeddedServer, this server has none of pgha's settings.
func TestConformance_Etcd36WithDefaults(t *testing.T) {
	nd := &node{client: pgtest.FreeAddress(t), peer: pgtest.FreeAddress(t), dir: filepath.Join(t.TempDir(), "e")}
	stop := etcdtest.Start(t, nd.dir, nd.client, nd.peer)
	var count atomic.Int32
	dcstest.Run(t, conformance(nd.client, &count, nd.compact, func(*testing.T) {
		stop()
		stop = etcdtest.Start(t, nd.dir, nd.client, nd.peer) // it outlives the subtest
	}))
}
