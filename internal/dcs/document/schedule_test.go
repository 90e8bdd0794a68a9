package document_test

import (
	"context"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/document"
)

// slowLink delays each write, and counts those that fail.
type slowLink struct {
	*link
	delay, failures atomic.Int64
}

func (l *slowLink) Put(ctx context.Context, previous document.Object, data []byte, holder string) (document.Object, error) {
	select {
	case <-time.After(time.Duration(l.delay.Load())):
	case <-ctx.Done():
		return document.Object{}, ctx.Err()
	}
	o, err := l.link.Put(ctx, previous, data, holder)
	if err != nil {
		l.failures.Add(1)
	}
	return o, err
}

func TestStore_QueuesItsOwnWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &slowLink{link: &link{server: newServer()}}
		store := document.Open(document.Options{Transport: l, Member: true})
		defer func() { _ = store.Close() }()
		lease := must(store.Grant(t.Context(), ttl))
		must(store.Apply(t.Context(), put(dcs.KeyLeader, "a", lease)))

		synctest.Wait()
		l.failures.Store(0) // the watch may have raced to create the document
		l.delay.Store(int64(10 * time.Millisecond))
		var wg sync.WaitGroup
		for i := range 5 {
			wg.Go(func() { must(store.Apply(t.Context(), put(dcs.KeyConfig, strconv.Itoa(i), dcs.Grant{}))) })
		}
		wg.Wait()
		if n := l.failures.Load(); n > 0 {
			t.Errorf("%d writes conflicted", n)
		}

		l.delay.Store(int64(time.Hour))
		wg.Go(func() { _, _ = store.Apply(t.Context(), put(dcs.KeyConfig, "hangs", dcs.Grant{})) })
		synctest.Wait()
		l.delay.Store(0)
		start := time.Now()
		short, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		must(store.KeepAlive(short, lease.ID))
		for range 5 {
			must(store.KeepAlive(t.Context(), lease.ID))
		}
		if took := time.Since(start); took > 250*time.Millisecond {
			t.Errorf("the renewals waited %s for a hung write", took)
		}
		wg.Wait()
	})
}

func TestStore_DefersMemberKeysAfterLeaderChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newServer().open(t)
		lease := must(store.Grant(t.Context(), ttl))
		for _, step := range []struct {
			key      string
			deferred bool
		}{
			{dcs.PrefixMembers + "a", false},
			{dcs.KeyLeader, false},
			{dcs.KeySync, false},
			{dcs.PrefixMembers + "b", true},
			{dcs.PrefixMembers + "c", false},
		} {
			start := time.Now()
			must(store.Apply(t.Context(), put(step.key, "a", lease)))
			if took := time.Since(start); (took > 0) != step.deferred {
				t.Errorf("writing %s took %s", step.key, took)
			}
		}
	})
}
