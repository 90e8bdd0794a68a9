package agent

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
)

func TestAddTask_FaultyFeaturesDoNotBlockScheduler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, release := newIdleAgent(t, Options{}), make(chan struct{})
		defer close(release)
		a.tasks.Tasks = nil
		host := feature.NewHost(feature.Env{Log: zap.NewNop(), Problems: a.Reporter()})
		var healthyRuns atomic.Int32
		for name, run := range map[string]func(){
			"hangs":   func() { <-release },
			"panics":  func() { panic("bug") },
			"healthy": func() { healthyRuns.Add(1) },
		} {
			a.AddTask(host.Isolate(feature.Task{
				Name: name, Interval: 10 * time.Second, Timeout: time.Second,
				Run: func(context.Context, feature.Env) error { run(); return nil },
			}))
		}
		for range 30 {
			time.Sleep(time.Second)
			a.tasks.Begin(&election.View{}, false)
		}
		a.runtime.Wait() // shutdown does not wait for the hanging task
		var failed []string
		for _, s := range a.tasks.State() {
			if s.Failure != "" {
				failed = append(failed, s.Name)
			}
		}
		slices.Sort(failed)
		if problems := a.Problems(); healthyRuns.Load() != 3 || len(problems) != 2 ||
			!slices.Equal(failed, []string{"hangs", "panics"}) {
			t.Errorf("got %d healthy runs, failed tasks %q and problems %v", healthyRuns.Load(), failed, problems)
		}
	})
}

func TestWatchStore_SkipsOperationRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := memory.NewServer(func() time.Duration { return 0 }).Store("/service/demo")
		a := newIdleAgent(t, Options{Store: store})
		close(a.settled)
		go func() { _ = a.watchStore(t.Context()) }()
		synctest.Wait()
		for _, c := range []struct {
			key  string
			seen bool
		}{{dcs.KeyStatus, true}, {dcs.PrefixOperation + "1", false}, {dcs.KeyLeader, true}} {
			res, err := store.Apply(t.Context(), dcs.Txn{Then: []dcs.Op{{Key: c.key, Value: []byte("b")}}})
			if err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			if seen := a.view().Store.Revision == res.Revision; seen != c.seen {
				t.Errorf("write of %s: unexpected forwarded to the member = %t", c.key, seen)
			}
		}
	})
}
