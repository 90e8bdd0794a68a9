//go:build integration && bench

package diagnosis

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// The target is at most 3 s, also while a member does not respond.
func TestBench_Doctor(t *testing.T) {
	// The frozen member's key must outlast the measurement.
	s := harness.New(t, cluster.Options{TTL: 60 * time.Second})
	primary := s.WaitStable()
	for i := range 10 {
		s.SQL(primary, fmt.Sprint("CREATE DATABASE app", i))
	}
	median := func(command string) time.Duration {
		var times []time.Duration
		for range 5 {
			begin := time.Now()
			out, _ := s.Pghactl(command) // doctor fails if a finding is critical
			if times = append(times, time.Since(begin)); len(out) < 100 {
				t.Fatalf("pghactl %s: %s", command, out)
			}
		}
		slices.Sort(times)
		return times[len(times)/2].Round(time.Millisecond)
	}
	report := func(state string) {
		doctor, list := median("doctor"), median("list")
		t.Logf("%s: doctor %s, list %s, ratio %.1f", state, doctor, list, float64(doctor)/float64(list))
	}
	report("3 members, 11 databases")
	s.Must(s.Others(primary)[0].Freeze(s.Ctx, cluster.Node))
	report("one member frozen")
}
