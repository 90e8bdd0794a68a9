//go:build integration

package search

import (
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/test/integration/harness"
)

// `make pooler-test` runs this test. PGHA_SWITCHOVERS changes the number of switchovers.
func TestPooler_FiftySwitchovers(t *testing.T) {
	harness.Long(t)
	count := 50
	if text := os.Getenv("PGHA_SWITCHOVERS"); text != "" {
		if _, err := fmt.Sscan(text, &count); err != nil || count < 1 {
			t.Fatalf("PGHA_SWITCHOVERS=%s: expected a positive number", text)
		}
	}
	s := harness.New(t, harness.PoolerOptions())
	s.Must(s.StartPoolers(s.Ctx))
	load := s.StartPgbench()
	var starts []time.Time
	for range count {
		old := s.WaitStable()
		starts = append(starts, time.Now())
		_, err := s.Pghactl("switchover", "--leader", old.Name, "--force")
		s.Must(err)
		load.Progress()
	}
	s.CheckPoolerServes("/metrics", fmt.Sprintf(`pgha_pooler_pauses_total{outcome="completed"} %d`, count))
	transactions := load.Finish()
	var latencies []time.Duration
	worst := make([]time.Duration, count)
	for _, tx := range transactions {
		latencies = append(latencies, tx.Latency)
		if i, _ := slices.BinarySearchFunc(starts, tx.End, time.Time.Compare); i > 0 {
			worst[i-1] = max(worst[i-1], tx.Latency)
		}
	}
	slices.Sort(latencies)
	slices.Sort(worst)
	usual := latencies[len(latencies)/2]
	added := func(i int) time.Duration { return (worst[i] - usual).Round(time.Millisecond) }
	t.Logf("%d switchovers, %d transactions, median latency %s", count, len(transactions), usual.Round(100*time.Microsecond))
	t.Logf("latency added to the slowest transaction of each switchover: min %s, median %s, p90 %s, max %s",
		added(0), added(count/2), added(count*9/10), added(count-1))
}
