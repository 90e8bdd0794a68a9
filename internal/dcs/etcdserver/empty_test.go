package etcdserver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// joinConfigs returns settings for members that share one changeable list of seeds.
func joinConfigs(t *testing.T, names ...string) ([]Config, func(...Config)) {
	t.Helper()
	cfgs := configs(t, names...)
	var named atomic.Pointer[[]string]
	name := func(members ...Config) {
		addresses := list(members...)()
		named.Store(&addresses)
	}
	name(cfgs...)
	for i := range cfgs {
		cfgs[i].fast = true
		cfgs[i].Seeds = func() []string { return *named.Load() }
	}
	return cfgs, name
}

func removeUnlisted(cfgs []Config) {
	for i := range cfgs {
		cfgs[i].RemoveUnlisted = func() bool { return true }
	}
}

// voters waits until exactly the given members are voters.
func voters(t *testing.T, rs ...*running) {
	t.Helper()
	want := make([]string, len(rs))
	for i, r := range rs {
		want[i] = r.cfg.Name
	}
	for _, r := range rs {
		eventually(t, "the voters according to "+r.cfg.Name+" match", func() (bool, string) {
			var got []string
			for _, m := range r.member.etcd.Server.Cluster().Members() {
				if !m.IsLearner {
					got = append(got, m.Name)
				}
			}
			slices.Sort(got)
			return slices.Equal(got, want), fmt.Sprint(got)
		})
	}
}

func loseVolume(t *testing.T, c Config) {
	t.Helper()
	if err := errors.Join(os.RemoveAll(c.DataDir), os.Remove(c.markerPath())); err != nil {
		t.Fatal(err)
	}
}

func TestJoin_EmptyMembersCreateOneCluster(t *testing.T) {
	t.Parallel()
	cfgs, _ := joinConfigs(t, "a", "b", "c")
	b, c := start(t, cfgs[1]), start(t, cfgs[2])
	b.awaitStatus(t, cfgs[0].ListenClient+" does not respond")
	a := start(t, cfgs[0])
	for _, r := range []*running{a, b, c} {
		r.wait(t)
	}
	voters(t, a, b, c)
	put(t, cfgs[0].ListenClient, "k", "v")

	// A member that has lost its volume joins again under a new ID.
	old := idOf(b.member)
	if err := b.stop(t); err != nil {
		t.Fatal(err)
	}
	loseVolume(t, cfgs[1])
	b = start(t, cfgs[1])
	if idOf(b.wait(t)) == old {
		t.Error("it came back under its old id")
	}
	voters(t, a, b, c)

	// The first member has lost its volume while the others are down, and they may have the data.
	for _, r := range []*running{c, b, a} {
		if err := r.stop(t); err != nil {
			t.Fatal(err)
		}
	}
	loseVolume(t, cfgs[0])
	a = start(t, cfgs[0])
	a.awaitStatus(t, "only if all others have no data either: "+cfgs[1].ListenClient+" does not respond, "+cfgs[2].ListenClient+" does not respond")
	b = start(t, cfgs[1])
	c = start(t, cfgs[2])
	for _, r := range []*running{a, b, c} {
		r.wait(t)
	}
	voters(t, a, b, c)
	if got := get(t, cfgs[0].ListenClient, "k"); got != "v" {
		t.Errorf("got %q, want v: a second cluster was created", got)
	}

	// An operator makes the first member create a second cluster anyway. The others keep their old data.
	for _, r := range []*running{c, b, a} {
		if err := r.stop(t); err != nil {
			t.Fatal(err)
		}
	}
	loseVolume(t, cfgs[0])
	cfgs[0].Seeds = nil
	start(t, cfgs[0]).wait(t)
	start(t, cfgs[1]).awaitStatus(t, "has data of another cluster than the one that "+cfgs[0].ListenClient+" belongs to")
}

// writer writes keys in sequence and counts the acknowledgements.
type writer struct {
	acknowledged int
	longest      time.Duration // between two responses
}

func (w *writer) run(ctx context.Context, conns []pb.KVClient) {
	last := time.Now()
	for try := 0; ctx.Err() == nil; try++ {
		key := []byte("w/" + strconv.Itoa(w.acknowledged))
		wctx, cancel := context.WithTimeout(ctx, time.Second)
		_, err := conns[try%len(conns)].Put(wctx, &pb.PutRequest{Key: key, Value: key})
		cancel()
		if err != nil {
			continue
		}
		w.acknowledged++
		w.longest = max(w.longest, time.Since(last))
		last = time.Now()
	}
}

func TestJoin_ScaleUpAndDownUnderWrites(t *testing.T) {
	t.Parallel()
	cfgs, name := joinConfigs(t, "a", "b", "c", "d", "e")
	removeUnlisted(cfgs)
	name(cfgs[:3]...)
	rs := startAll(t, cfgs[:3])
	voters(t, rs...)
	conns := make([]pb.KVClient, 3)
	for i := range conns {
		conns[i] = pb.NewKVClient(client(t, cfgs[i].ListenClient))
	}
	ctx, cancel := context.WithCancel(t.Context())
	var w writer
	var wg sync.WaitGroup
	wg.Go(func() { w.run(ctx, conns) })

	name(cfgs...)
	rs = append(rs, startAll(t, cfgs[3:])...)
	voters(t, rs...)

	// Both leave at the same time, and the other three are just the majority of five.
	name(cfgs[:3]...)
	for _, r := range rs[3:] {
		r.cancel()
	}
	voters(t, rs[:3]...)

	// A removed member is listed again and returns with its old data.
	name(cfgs[:4]...)
	if err := rs[3].result(t); err != nil {
		t.Fatal(err)
	}
	old := idOf(rs[3].member)
	d := start(t, cfgs[3])
	if idOf(d.wait(t)) == old {
		t.Error("it came back under its old id")
	}
	if _, err := os.Stat(cfgs[3].DataDir + ".removed"); err != nil {
		t.Errorf("its old data is not kept: %v", err)
	}
	cancel()
	wg.Wait()
	r, err := conns[0].Range(t.Context(), &pb.RangeRequest{Key: []byte("w/"), RangeEnd: []byte("w0"), CountOnly: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%d writes, the longest took %v", w.acknowledged, w.longest)
	if int(r.Count) < w.acknowledged || w.acknowledged == 0 {
		t.Errorf("%d keys of %d acknowledged", r.Count, w.acknowledged)
	}
	if limit := 10 * cfgs[0].ElectionTimeout; w.longest > limit {
		t.Errorf("no write for %v, want less than %v", w.longest, limit)
	}
}
