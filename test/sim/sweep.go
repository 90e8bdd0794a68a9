package sim

import (
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// Totals aggregates the results of many runs.
type Totals struct {
	Counts
	Seeds            int
	Virtual, Slowest time.Duration
	Failed           *Result // the failed run with the lowest seed, or nil
}

func (t *Totals) add(r Result) {
	t.Seeds++
	t.Virtual += r.Virtual
	t.Slowest = max(t.Slowest, r.Recovery)
	t.Counts.add(r.Counts)
	if r.Violation != nil && (t.Failed == nil || r.Seed < t.Failed.Seed) {
		t.Failed = &r
	}
}

// Sweep runs n consecutive seeds on all processors. Each run is single-threaded and independent of the other runs. No
// run is started after a violation. If progress is not nil, it is called with the totals after each run.
func Sweep(first uint64, n int, progress func(Totals)) Totals {
	total := Totals{Counts: newCounts()}
	var (
		mu     sync.Mutex
		wg     sync.WaitGroup
		next   atomic.Int64
		failed atomic.Bool
	)
	for range runtime.GOMAXPROCS(0) {
		wg.Go(func() {
			for i := next.Add(1) - 1; i < int64(n) && !failed.Load(); i = next.Add(1) - 1 {
				seed := first + uint64(i)
				r := Run(seed, false)
				failed.Store(failed.Load() || r.Violation != nil)
				mu.Lock()
				total.add(r)
				if progress != nil {
					progress(total)
				}
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	return total
}
