//go:build stores

package stores

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/dcstest"
	"github.com/pgha/pgha/internal/dcs/document"
	"github.com/pgha/pgha/test/cluster"
)

const waitTimeout = 30 * time.Second

// servers is a running store, in which each test uses its own scope.
type servers struct {
	*cluster.Cluster
	scopes atomic.Int32
}

func start(t *testing.T, o cluster.Options) *servers {
	t.Helper()
	o.Idle, o.Names, o.EtcdMembers = true, []string{"a"}, 3
	c, err := cluster.Start(t.Context(), o)
	must(t, err)
	t.Cleanup(func() { must(t, c.Close()) })
	return &servers{Cluster: c}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (s *servers) newScope() string { return fmt.Sprintf("t%d", s.scopes.Add(1)) }

func (s *servers) transport(t *testing.T, scope string, addresses ...string) document.WatchTransport {
	t.Helper()
	if addresses == nil {
		addresses = s.Etcd.Endpoints()
	}
	transport, err := s.Etcd.Transport(addresses, scope)
	must(t, err)
	t.Cleanup(transport.Close)
	return transport
}

func open(t *testing.T, transport document.WatchTransport) dcs.Store {
	t.Helper()
	store := document.Open(document.Options{Transport: transport, Member: true, Origin: document.Adopted})
	t.Cleanup(func() { must(t, store.Close()) })
	return store
}

func put(ctx context.Context, s dcs.Store, key, value string) error {
	_, err := s.Apply(ctx, dcs.Txn{Then: []dcs.Op{{Key: key, Value: []byte(value)}}})
	return err
}

func wantError(t *testing.T, err, kind error, text string) {
	t.Helper()
	if !errors.Is(err, kind) || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want %q containing %q", err, kind, text)
	}
}

func (s *servers) eventually(t *testing.T, what string, try func(context.Context) error) {
	t.Helper()
	must(t, s.WaitFor(t.Context(), waitTimeout, what, func(ctx context.Context) (bool, string) {
		err := try(ctx)
		return err == nil, fmt.Sprint(err)
	}))
}

func (s *servers) harness(t *testing.T) dcstest.Harness {
	scope, proxies := s.newScope(), &dcstest.Proxies{}
	return dcstest.Harness{
		TTL: 3 * time.Second, Interrupt: proxies.Interrupt, LoseResponse: proxies.LoseResponse,
		Open: func(t *testing.T) dcs.Store {
			proxy := dcstest.NewProxy(t, s.Etcd.Endpoints()[0])
			store := document.Open(document.Options{Transport: s.transport(t, scope, proxy.Addr()), Member: true})
			proxies.Add(store, proxy)
			return store
		},
		Pass: func(_ *testing.T, d time.Duration) { <-time.After(d) }, // lease time is real time
		Compact: func(t *testing.T) {
			dcstest.ForgetDeletions(t, open(t, s.transport(t, scope)))
		},
		Restart: func(t *testing.T) {
			_, err := s.Etcd.KillMajority(t.Context())
			must(t, err)
			must(t, s.Etcd.Restore(t.Context()))
		},
	}
}

// common runs the tests that apply to both stores.
func (s *servers) common(t *testing.T) {
	t.Run("conformance", func(t *testing.T) { dcstest.Run(t, s.harness) })

	t.Run("a delayed write neither recreates nor overwrites a deleted object", func(t *testing.T) {
		scope := s.newScope()
		transport := s.transport(t, scope)
		old, err := transport.Put(t.Context(), document.Object{}, []byte("old"), "")
		must(t, err)
		_, err = transport.Put(t.Context(), document.Object{}, []byte("second"), "")
		wantError(t, err, document.ErrConflict, "")
		must(t, s.Etcd.DeleteDocument(t.Context(), scope))
		_, err = transport.Put(t.Context(), old, []byte("late"), "")
		wantError(t, err, document.ErrConflict, "")
		created, err := transport.Put(t.Context(), document.Object{}, []byte("new"), "")
		must(t, err)
		_, err = transport.Put(t.Context(), old, []byte("late"), "")
		wantError(t, err, document.ErrConflict, "")
		if now, err := transport.Get(t.Context()); err != nil || string(now.Data) != "new" || created.Identity == old.Identity {
			t.Errorf("got %+v, %v", now, err)
		}
	})

	t.Run("a watch reports a deleted object as another cluster", func(t *testing.T) {
		scope := s.newScope()
		store := open(t, s.transport(t, scope))
		must(t, put(t.Context(), store, dcs.KeyConfig, "{}"))
		ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
		defer cancel()
		updates := store.Watch(ctx)
		first := (<-updates).Snapshot
		must(t, s.Etcd.DeleteDocument(t.Context(), scope))
		for u := range updates {
			if u.Err == nil && u.Snapshot.ClusterID != first.ClusterID && len(u.Snapshot.KVs) == 0 {
				return
			}
		}
		t.Error("the cluster ID did not change")
	})

	t.Run("a connection that stops responding is replaced", func(t *testing.T) {
		proxy := dcstest.NewProxy(t, s.Etcd.Endpoints()[0])
		store := open(t, s.transport(t, s.newScope(), proxy.Addr()))
		lease, err := store.Grant(t.Context(), time.Minute)
		must(t, err)
		proxy.Blackhole()
		_, err = store.KeepAlive(t.Context(), lease.ID)
		wantError(t, err, dcs.ErrUnavailable, "")
		_, err = store.KeepAlive(t.Context(), lease.ID)
		must(t, err)
	})

	t.Run("another installation with the same scope is refused", func(t *testing.T) {
		scope := s.newScope()
		join := func(installation string) error {
			store := document.Open(document.Options{Transport: s.transport(t, scope), Member: true, Installation: installation})
			defer func() { must(t, store.Close()) }()
			return put(t.Context(), store, dcs.KeyConfig, "{}")
		}
		must(t, join("")) // such as pghactl
		must(t, join("one"))
		wantError(t, join("two"), dcs.ErrUnavailable, `another installation ("one", not "two")`)
		must(t, errors.Join(join("one"), join("")))
	})

	t.Run("an edited document is refused", func(t *testing.T) {
		transport := s.transport(t, s.newScope())
		store := open(t, transport)
		must(t, put(t.Context(), store, dcs.KeyLeader, "alice"))
		o, err := transport.Get(t.Context())
		must(t, err)
		_, err = transport.Put(t.Context(), o, []byte(strings.Replace(string(o.Data), "alice", "bob", 1)), "")
		must(t, err)
		_, err = store.Load(t.Context())
		wantError(t, err, document.ErrDamaged, "delete "+transport.Describe())
	})
}

// wantImported checks the keys that were taken over from Patroni.
func wantImported(t *testing.T, store dcs.Store) {
	t.Helper()
	snapshot, err := store.Load(t.Context())
	must(t, err)
	c := dcs.Decode(snapshot)
	if config, _ := snapshot.Get(dcs.KeyConfig); c.Initialize.SystemID != "7001002003004005006" || string(config.Value) != `{"ttl":30}` ||
		c.Status.Optime != 5000 || c.Leader.Present {
		t.Errorf("got %+v", snapshot.KVs)
	}
}

func acquire(ctx context.Context, store dcs.Store) error {
	lease, err := store.Grant(ctx, time.Minute)
	if err == nil {
		_, err = store.Apply(ctx, dcs.Txn{Then: []dcs.Op{{Key: dcs.KeyLeader, Value: []byte("a"), Lease: lease.ID}}})
	}
	return err
}
