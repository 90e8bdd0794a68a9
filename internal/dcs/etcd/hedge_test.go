package etcd_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.uber.org/zap/zaptest"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/dcstest"
	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/internal/election"
)

// three is a three-member cluster with a proxy in front of each member. Its stores prefer the first.
type three struct {
	nodes   []*node
	proxies []*dcstest.Proxy
}

func startThree(t *testing.T) *three {
	t.Helper()
	th := &three{nodes: startCluster(t, 3)}
	for _, nd := range th.nodes {
		th.proxies = append(th.proxies, dcstest.NewProxy(t, nd.client))
	}
	return th
}

func (th *three) store(t *testing.T, change func(*etcd.Options)) *etcd.Store {
	t.Helper()
	o := etcd.Options{BasePath: fmt.Sprintf("/service/%s", t.Name()), Logger: zaptest.NewLogger(t)}
	for _, p := range th.proxies {
		o.Endpoints = append(o.Endpoints, p.Addr())
	}
	if change != nil {
		change(&o)
	}
	s, err := etcd.New(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
	})
	return s
}

// pinnedStore returns a store that can connect only to the first endpoint until release is called. Otherwise any request
// that takes longer than the hedge delay would make it prefer another endpoint, and a fault would miss it.
func (th *three) pinnedStore(t *testing.T, change func(*etcd.Options)) (s *etcd.Store, release func()) {
	t.Helper()
	released := make(chan struct{})
	return th.store(t, func(o *etcd.Options) {
		o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			if address != th.proxies[0].Addr() {
				select {
				case <-released:
				case <-ctx.Done():
				}
			}
			return (&net.Dialer{}).DialContext(ctx, "tcp", address)
		}
		if change != nil {
			change(o)
		}
	}), sync.OnceFunc(func() { close(released) })
}

func (th *three) restore() {
	for _, p := range th.proxies {
		p.Set(dcstest.Passing)
	}
}

// within checks that f returns within limit. f has three seconds, which it would use up if it hung on one endpoint;
// limit is well below that and well above scheduling noise.
func within(t *testing.T, op string, limit time.Duration, f func(context.Context) error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancel()
	begin := time.Now()
	if err := f(ctx); err != nil {
		t.Errorf("%s: %v", op, err)
	}
	if took := time.Since(begin); took > limit {
		t.Errorf("%s took %v, want at most %v", op, took, limit)
	}
}

func TestHedge_HalfOpenEndpoint(t *testing.T) {
	th := startThree(t)
	var id election.LeaseID
	var rev int64
	calls := []struct {
		name string
		run  func(context.Context, *etcd.Store) error
	}{
		{"keep-alive", func(ctx context.Context, s *etcd.Store) error { _, err := s.KeepAlive(ctx, id); return err }},
		{"prove", func(ctx context.Context, s *etcd.Store) error { _, err := s.Prove(ctx); return err }},
		{"load", func(ctx context.Context, s *etcd.Store) error { _, err := s.Load(ctx); return err }},
		{"check lease", func(ctx context.Context, s *etcd.Store) error { _, err := s.LeaseGone(ctx, id); return err }},
		{"grant", func(ctx context.Context, s *etcd.Store) error { _, err := s.Grant(ctx, 10*time.Second); return err }},
		{"conditional write", func(ctx context.Context, s *etcd.Store) error {
			res, err := s.Apply(ctx, dcs.Txn{
				If:   []dcs.Cmp{{Key: dcs.KeyLeader, Kind: dcs.CmpModRevision, Revision: rev}},
				Then: []dcs.Op{{Key: dcs.KeyLeader, Value: []byte("a"), Lease: id}},
			})
			if err == nil && !res.Done {
				return errors.New("not done")
			}
			rev = res.Revision
			return err
		}},
	}
	for _, m := range []dcstest.Mode{dcstest.Hanging, dcstest.DroppingResponses} {
		for _, c := range calls {
			t.Run(fmt.Sprintf("mode %d %s", m, c.name), func(t *testing.T) {
				s, release := th.pinnedStore(t, nil)
				ctx := t.Context()
				g, err := s.Grant(ctx, 60*time.Second)
				if err != nil {
					t.Fatal(err)
				}
				id = g.ID
				res, err := s.Apply(ctx, dcs.Txn{Then: []dcs.Op{{Key: dcs.KeyLeader, Value: []byte("a"), Lease: id}}})
				if err != nil {
					t.Fatal(err)
				}
				rev = res.Revision
				th.proxies[0].Set(m) // the preferred endpoint, with its connection open
				defer th.restore()
				if m == dcstest.DroppingResponses && c.name == "conditional write" {
					// The first attempt is applied and its response lost, so the condition of the second fails. The
					// outcome is unknown. The second is held back, because it would succeed if it overtook the first.
					result := make(chan error, 1)
					go func() { result <- c.run(ctx, s) }()
					other := th.store(t, func(o *etcd.Options) { o.Endpoints = o.Endpoints[1:] })
					eventually(t, "the first attempt is applied", func() (bool, string) {
						p, err := other.Prove(ctx)
						return p.Leader.ModRevision > res.Revision, fmt.Sprint(p, err)
					})
					release()
					if err := <-result; !errors.Is(err, dcs.ErrUnknownOutcome) || errors.Is(err, dcs.ErrUnavailable) {
						t.Errorf("got %v, want only ErrUnknownOutcome", err)
					}
				} else {
					release()
					within(t, "first call", 1500*time.Millisecond, func(ctx context.Context) error { return c.run(ctx, s) })
				}
				if p, err := s.Prove(ctx); err != nil {
					t.Fatal(err)
				} else {
					rev = p.Leader.ModRevision
				}
				within(t, "second call", 1500*time.Millisecond, func(ctx context.Context) error { return c.run(ctx, s) })
			})
		}
	}
}

func TestWatch_LeavesUnresponsiveEndpoint(t *testing.T) {
	th := startThree(t)
	for _, m := range []dcstest.Mode{dcstest.Hanging, dcstest.Refusing} {
		other := th.store(t, func(o *etcd.Options) { o.Endpoints = o.Endpoints[1:] })
		s, release := th.pinnedStore(t, func(o *etcd.Options) { o.WatchProbe, o.WatchTimeout = 500*time.Millisecond, 500*time.Millisecond })
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		updates := s.Watch(ctx)
		<-updates
		th.proxies[0].Set(m)
		release()
		begin := time.Now()
		want := fmt.Sprint("mode", m)
		if _, err := other.Apply(ctx, dcs.PutConfig([]byte(want))); err != nil {
			t.Fatal(err)
		}
		for got := ""; got != want; {
			u, ok := <-updates
			if !ok {
				t.Fatalf("mode %d: the watch ended; last value %q", m, got)
			}
			kv, _ := u.Snapshot.Get(dcs.KeyConfig)
			got = string(kv.Value)
		}
		if took := time.Since(begin); took > 2500*time.Millisecond {
			t.Errorf("mode %d: the change came after %v", m, took)
		}
		cancel()
		th.restore()
	}
}

// Between probes, other requests reveal that the watch's server is unresponsive.
func TestWatch_LeavesEndpointThatFailsOtherRequests(t *testing.T) {
	th := startThree(t)
	other := th.store(t, func(o *etcd.Options) { o.Endpoints = o.Endpoints[1:] })
	s, release := th.pinnedStore(t, func(o *etcd.Options) { o.WatchProbe, o.WatchTimeout = time.Hour, 200*time.Millisecond })
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	updates := s.Watch(ctx)
	<-updates
	if _, err := other.Apply(ctx, dcs.PutConfig([]byte("before"))); err != nil {
		t.Fatal(err)
	}
	<-updates // the stream is established
	th.proxies[0].Set(dcstest.Hanging)
	release()
	if _, err := other.Apply(ctx, dcs.PutConfig([]byte("after"))); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Prove(ctx); err != nil {
		t.Fatal(err)
	}
	for u := range updates {
		if kv, _ := u.Snapshot.Get(dcs.KeyConfig); string(kv.Value) == "after" {
			return
		}
	}
	t.Fatal("the watch ended without the change")
}

func TestHedge_FrozenServer(t *testing.T) {
	th := startThree(t)
	s := th.store(t, nil)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	g, err := s.Grant(ctx, 60*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	for _, nd := range th.nodes {
		nd.signal(t, syscall.SIGSTOP)
		// If it was the etcd leader, an election must complete first.
		eventually(t, "keep-alive and proof with "+nd.name+" frozen", func() (bool, string) {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			_, err := s.KeepAlive(ctx, g.ID)
			_, err2 := s.Prove(ctx)
			return err == nil && err2 == nil, fmt.Sprint(err, err2)
		})
		within(t, "keep-alive after that", 1500*time.Millisecond, func(ctx context.Context) error { _, err := s.KeepAlive(ctx, g.ID); return err })
		nd.signal(t, syscall.SIGCONT)
		eventually(t, nd.name+" is back", func() (bool, string) {
			st := s.Admin().Status(ctx)
			for _, e := range st {
				if e.Err != nil || e.Leader == 0 {
					return false, fmt.Sprintf("%+v", st)
				}
			}
			return true, ""
		})
	}
}

func TestStore_UnavailableWithoutMajority(t *testing.T) {
	th := startThree(t)
	s := th.store(t, nil)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	if _, err := s.Load(ctx); err != nil {
		t.Fatal(err)
	}
	th.nodes[1].stop(t)
	th.nodes[2].stop(t)
	short, cancelShort := context.WithTimeout(ctx, time.Second)
	defer cancelShort()
	if _, err := s.Prove(short); !errors.Is(err, dcs.ErrUnavailable) {
		t.Errorf("prove: got %v, want ErrUnavailable", err)
	}
	if gone, err := s.LeaseGone(short, 12345); err == nil {
		t.Errorf("LeaseGone: got %v without a majority", gone)
	}
	short2, cancel2 := context.WithTimeout(ctx, time.Second)
	defer cancel2()
	_, err := s.Apply(short2, dcs.PutConfig([]byte("{}")))
	if !errors.Is(err, dcs.ErrUnknownOutcome) && !errors.Is(err, dcs.ErrUnavailable) {
		t.Errorf("apply: got %v", err)
	}
}

func TestApply_RetriesUnsentWrite(t *testing.T) {
	th := startThree(t)
	for _, p := range th.proxies[:2] {
		p.Set(dcstest.Refusing)
	}
	s := th.store(t, nil)
	within(t, "unconditional write", time.Second, func(ctx context.Context) error {
		_, err := s.Apply(ctx, dcs.PutConfig([]byte("{}")))
		return err
	})
}

func TestMoveLeader(t *testing.T) {
	th := startThree(t)
	s := th.store(t, nil)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	members, err := s.Admin().MemberList(ctx)
	if err != nil || len(members) != 3 {
		t.Fatalf("got %+v, %v", members, err)
	}
	for _, m := range members {
		eventually(t, "leadership moves to "+m.Name, func() (bool, string) {
			err := s.Admin().MoveLeader(ctx, m.ID)
			return err == nil, fmt.Sprint(err)
		})
		eventually(t, m.Name+" leads", func() (bool, string) {
			st := s.Admin().Status(ctx)
			return st[0].Leader == m.ID, fmt.Sprintf("%+v", st[0])
		})
	}
	installed, err := exec.Command(etcdBinary, "--version").Output()
	if err != nil {
		t.Fatal(err)
	}
	for _, v := range s.Admin().Status(ctx) {
		if v.Err != nil || !strings.Contains(string(installed), "etcd Version: "+v.Version+"\n") {
			t.Errorf("got %+v, want the version in %q", v, installed)
		}
	}
}

func TestDiscover_Members(t *testing.T) {
	th := startThree(t)
	s := th.store(t, func(o *etcd.Options) { o.Endpoints, o.Discover = []string{th.nodes[0].client}, true })
	eventually(t, "all three are known", func() (bool, string) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := s.Load(ctx)
		n := len(s.Admin().Status(ctx))
		return n == 3, fmt.Sprint(n, err)
	})
	th.nodes[0].stop(t)
	eventually(t, "the other members respond", func() (bool, string) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := s.Load(ctx)
		return err == nil, fmt.Sprint(err)
	})
}
