package etcdserver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// The server leaves idle connections to its peers behind when it stops (in production its process
// ends then), so only goroutines of this package count as leaks.
func TestMain(m *testing.M) {
	code := m.Run()
	if code == 0 {
		code = ownGoroutines()
	}
	os.Exit(code)
}

// ownGoroutines waits until this package has no goroutines left, and otherwise prints them.
func ownGoroutines() int {
	for left := 100; ; left-- {
		buf := make([]byte, 4<<20)
		var own []string
		for g := range strings.SplitSeq(string(buf[:runtime.Stack(buf, true)]), "\n\n") {
			if strings.Contains(g, "internal/dcs/etcdserver.") && !strings.Contains(g, "ownGoroutines") {
				own = append(own, g)
			}
		}
		if len(own) == 0 {
			return 0
		}
		if left == 0 {
			fmt.Fprintf(os.Stderr, "goroutines left:\n%s\n", strings.Join(own, "\n\n"))
			return 1
		}
		<-time.After(20 * time.Millisecond)
	}
}

// running is a started member.
type running struct {
	cfg      Config
	cancel   context.CancelFunc
	done     chan error
	ready    chan *Member
	member   *Member
	reported atomic.Pointer[string]
}

// awaitStatus waits until the member's status contains part.
func (r *running) awaitStatus(t *testing.T, part string) {
	t.Helper()
	eventually(t, r.cfg.Name+" reports: "+part, func() (bool, string) {
		last := r.reported.Load()
		if last == nil {
			return false, "nothing"
		}
		return strings.Contains(*last, part), *last
	})
}

func start(t *testing.T, cfg Config) *running {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	r := &running{cfg: cfg, cancel: cancel, done: make(chan error, 1), ready: make(chan *Member, 1)}
	cfg.Ready = func(m *Member) {
		if m != nil {
			r.ready <- m
		}
	}
	cfg.Status = func(what string) { r.reported.Store(&what) }
	go func() { r.done <- Run(ctx, cfg, zaptest.NewLogger(t, zaptest.Level(zap.WarnLevel))) }()
	t.Cleanup(func() { _ = r.stop(t) })
	return r
}

func (r *running) wait(t *testing.T) *Member {
	t.Helper()
	select {
	case r.member = <-r.ready:
	case err := <-r.done:
		r.done <- err
		t.Fatalf("member %s ended: %v", r.cfg.Name, err)
	case <-time.After(30 * time.Second):
		t.Fatalf("member %s is not ready in time", r.cfg.Name)
	}
	return r.member
}

// result waits until Run has returned.
func (r *running) result(t *testing.T) error {
	t.Helper()
	select {
	case err := <-r.done:
		r.done <- err
		return err
	case <-time.After(30 * time.Second):
		t.Fatalf("member %s does not end", r.cfg.Name)
		return nil
	}
}

func (r *running) stop(t *testing.T) error {
	t.Helper()
	r.cancel()
	return r.result(t)
}

func configs(t *testing.T, names ...string) []Config {
	t.Helper()
	dir := t.TempDir()
	cfgs := make([]Config, len(names))
	for i, name := range names {
		cfgs[i] = Config{
			Name: name, DataDir: filepath.Join(dir, name), ListenClient: pgtest.FreeAddress(t), ListenPeer: pgtest.FreeAddress(t),
			HeartbeatInterval: 30 * time.Millisecond, ElectionTimeout: 300 * time.Millisecond, noFsync: true,
		}
	}
	for i := range cfgs {
		cfgs[i].Seeds = list(cfgs...)
	}
	return cfgs
}

func startAll(t *testing.T, cfgs []Config) []*running {
	t.Helper()
	rs := make([]*running, len(cfgs))
	for i := range cfgs {
		rs[i] = start(t, cfgs[i])
	}
	for _, r := range rs {
		r.wait(t)
	}
	return rs
}

func client(t *testing.T, addr string) *grpc.ClientConn {
	t.Helper()
	c, err := grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func eventually(t *testing.T, what string, cond func() (bool, string)) {
	t.Helper()
	deadline := time.Now().Add(20 * time.Second)
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for {
		ok, state := cond()
		if ok {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s; last state: %s", what, state)
		}
		<-tick.C
	}
}

func put(t *testing.T, addr, key, value string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if _, err := pb.NewKVClient(client(t, addr)).Put(ctx, &pb.PutRequest{Key: []byte(key), Value: []byte(value)}); err != nil {
		t.Fatalf("put: %v", err)
	}
}

func get(t *testing.T, addr, key string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	r, err := pb.NewKVClient(client(t, addr)).Range(ctx, &pb.RangeRequest{Key: []byte(key)})
	if err != nil {
		t.Fatalf("get: %v", err)
	}
	if len(r.Kvs) == 0 {
		return ""
	}
	return string(r.Kvs[0].Value)
}

func idOf(m *Member) uint64 { return uint64(m.etcd.Server.MemberID()) }

func leader(rs []*running) *running {
	for _, r := range rs {
		if s := r.member.etcd.Server; s.Leader() == s.MemberID() {
			return r
		}
	}
	return nil
}

func TestRun_KeepsDataAcrossRestarts(t *testing.T) {
	t.Parallel()
	cfgs := configs(t, "a", "b", "c")
	rs := startAll(t, cfgs)
	voters(t, rs...)
	put(t, cfgs[0].ListenClient, "k", "v")
	if got := get(t, cfgs[2].ListenClient, "k"); got != "v" {
		t.Errorf("got %q through another member, want v", got)
	}
	if err := rs[1].stop(t); err != nil {
		t.Fatalf("stop: %v", err)
	}
	again := start(t, cfgs[1])
	again.wait(t)
	if got := get(t, cfgs[1].ListenClient, "k"); got != "v" {
		t.Errorf("got %q after a restart, want v", got)
	}
}

func TestRun_StopTransfersLeadership(t *testing.T) {
	t.Parallel()
	cfgs := configs(t, "a", "b", "c")
	for i := range cfgs {
		cfgs[i].ElectionTimeout = 2 * time.Second // avoid an election caused by a late heartbeat on a busy machine
	}
	rs := startAll(t, cfgs)
	voters(t, rs...)
	var old *running
	eventually(t, "a leader", func() (bool, string) { old = leader(rs); return old != nil, "" })
	term := old.member.etcd.Server.Term()
	begin := time.Now()
	if err := old.stop(t); err != nil {
		t.Fatalf("stop: %v", err)
	}
	t.Logf("stopping took %v", time.Since(begin))
	var rest []*running
	for _, r := range rs {
		if r != old {
			rest = append(rest, r)
		}
	}
	now := leader(rest)
	if now == nil {
		t.Fatal("no leader right after the stop: leadership was not moved")
	}
	if got := now.member.etcd.Server.Term(); got != term+1 {
		t.Errorf("term went from %d to %d: leadership was elected more than once", term, got)
	}
	put(t, now.cfg.ListenClient, "k", "v")
}

func TestRun_StopWithOpenWatch(t *testing.T) {
	t.Parallel()
	cfgs := configs(t, "a")
	r := startAll(t, cfgs)[0]
	stream, err := pb.NewWatchClient(client(t, cfgs[0].ListenClient)).Watch(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	err = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}}})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := stream.Recv(); err != nil {
		t.Fatal(err)
	}
	begin := time.Now()
	if err := r.stop(t); err != nil {
		t.Fatal(err)
	}
	if took := time.Since(begin); took > 10*time.Second {
		t.Errorf("took %v with one watch open", took)
	}
}

func TestRun_LostDataRejoinsUnderNewID(t *testing.T) {
	t.Parallel()
	cfgs := configs(t, "a", "b", "c")
	rs := startAll(t, cfgs)
	voters(t, rs...)
	put(t, cfgs[0].ListenClient, "k", "v")
	if err := rs[2].stop(t); err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(cfgs[2].DataDir); err != nil {
		t.Fatal(err)
	}
	again := start(t, cfgs[2])
	if idOf(again.wait(t)) == idOf(rs[2].member) {
		t.Error("it came back under its old id")
	}
	voters(t, rs[0], rs[1], again)
	if got := get(t, cfgs[2].ListenClient, "k"); got != "v" {
		t.Errorf("got %q, want v", got)
	}
}

func TestRun_LostDataRefusedWithoutPeers(t *testing.T) {
	t.Parallel()
	cfg := configs(t, "a")[0]
	first := start(t, cfg)
	old := first.wait(t).etcd.Server.Cluster().ID()
	if err := errors.Join(first.stop(t), os.RemoveAll(cfg.DataDir)); err != nil {
		t.Fatal(err)
	}
	err := start(t, cfg).result(t)
	if !errors.Is(err, ErrDataLost) || !strings.Contains(err.Error(), "delete "+cfg.markerPath()) {
		t.Fatalf("got %v, want ErrDataLost with the remedy", err)
	}
	loseVolume(t, cfg)
	if start(t, cfg).wait(t).etcd.Server.Cluster().ID() == old {
		t.Error("the new cluster has the ID of the lost one")
	}
}

func TestRun_ReportsAllConfigurationErrors(t *testing.T) {
	t.Parallel()
	err := Run(t.Context(), Config{
		Name: "a", ListenClient: "nonsense", ListenPeer: "127.0.0.1:1",
		HeartbeatInterval: time.Second, ElectionTimeout: time.Second,
	}, zap.NewNop())
	for _, want := range []string{"data_dir", "listen_client", "election_timeout"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v does not mention %s", err, want)
		}
	}
}
