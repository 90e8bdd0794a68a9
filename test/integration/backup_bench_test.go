//go:build integration && backups && bench

package integration

import (
	"fmt"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// The runs alternate, so that a change in the machine's load affects both series.
func TestBench_HungRepository(t *testing.T) {
	outages := map[bool][]time.Duration{}
	for range 3 {
		for _, hung := range []bool{false, true} {
			t.Run(fmt.Sprint("hung=", hung), func(t *testing.T) { outages[hung] = append(outages[hung], failoverOutage(t, hung)) })
		}
	}
	plain, hung := cluster.Median(outages[false]), cluster.Median(outages[true])
	t.Logf("median outage: %s without archiving, %s with a hung repository; ratio %.2f",
		plain.Round(time.Millisecond), hung.Round(time.Millisecond), hung.Seconds()/plain.Seconds())
}
