//go:build stores

package stores

import (
	"context"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/document"
	"github.com/pgha/pgha/internal/dcs/zookeeper"
	"github.com/pgha/pgha/test/cluster"
)

func (s *servers) zk(t *testing.T) *zk.Conn {
	t.Helper()
	conn, _, err := zk.Connect(s.Etcd.Endpoints(), 10*time.Second, zk.WithLogInfo(false))
	must(t, err)
	t.Cleanup(conn.Close)
	return conn
}

func TestZooKeeper_Store(t *testing.T) {
	s := start(t, cluster.Options{Etcd: cluster.ZooKeeper})
	s.common(t)

	t.Run("a frozen server is left", func(t *testing.T) {
		store := open(t, s.transport(t, s.newScope()))
		must(t, put(t.Context(), store, dcs.KeyConfig, "{}"))
		must(t, s.Etcd.Members[0].Freeze(t.Context()))
		s.eventually(t, "a write", func(ctx context.Context) error { return put(ctx, store, dcs.KeyConfig, "{}") })
		must(t, s.Etcd.Restore(t.Context()))
	})

	t.Run("credentials protect the znode", func(t *testing.T) {
		base := "/protected/" + s.newScope()
		with := func(auth map[string]string) dcs.Store {
			transport, err := zookeeper.New(zookeeper.Options{Servers: s.Etcd.Endpoints(), Auth: auth}, base)
			must(t, err)
			return open(t, transport)
		}
		must(t, put(t.Context(), with(map[string]string{"digest": "pgha:right"}), dcs.KeyConfig, "{}"))
		for _, auth := range []map[string]string{nil, {"digest": "pgha:wrong"}} {
			wantError(t, put(t.Context(), with(auth), dcs.KeyConfig, "{}"), dcs.ErrAuth, "zookeeper.auth_data")
		}
	})

	t.Run("the root and the namespace need not be readable", func(t *testing.T) {
		conn, unreadable := s.zk(t), zk.WorldACL(zk.PermCreate|zk.PermAdmin)
		_, err := conn.Create("/tenants", nil, 0, unreadable)
		must(t, err)
		_, err = conn.SetACL("/", unreadable, -1)
		must(t, err)
		defer func() {
			_, err := conn.SetACL("/", zk.WorldACL(zk.PermAll), -1)
			must(t, err)
		}()
		transport, err := zookeeper.New(zookeeper.Options{Servers: s.Etcd.Endpoints()}, "/tenants/"+s.newScope())
		must(t, err)
		must(t, put(t.Context(), open(t, transport), dcs.KeyConfig, "{}"))
	})

	t.Run("Patroni's lock blocks pgha, and its keys are imported", func(t *testing.T) {
		scope, conn := s.newScope(), s.zk(t)
		create := func(name, value string, flags int32) {
			_, err := conn.Create("/service/"+scope+name, []byte(value), flags, zk.WorldACL(zk.PermAll))
			must(t, err)
		}
		create("", "", 0)
		create("/initialize", "7001002003004005006", 0)
		create("/config", `{"ttl":30}`, 0)
		create("/status", `{"optime":5000}`, 0)
		create("/leader", "old", zk.FlagEphemeral)
		store := open(t, s.transport(t, scope))
		wantError(t, acquire(t.Context(), store), document.ErrPatroniLeads, `"old"`)
		must(t, conn.Delete("/service/"+scope+"/leader", -1))
		empty := document.Open(document.Options{Transport: s.transport(t, scope), Member: true})
		_, err := empty.Load(t.Context())
		wantError(t, err, dcs.ErrUnavailable, "start pgha on a member that has its data")
		must(t, empty.Close())
		wantImported(t, store)
		create("/leader", "again", zk.FlagEphemeral)
		wantError(t, acquire(t.Context(), store), document.ErrPatroniLeads, `"again"`)
	})
}
