//go:build integration && upgrades && bench

package majorupgrade

import (
	"cmp"
	"fmt"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/feature/majorupgrade"
)

// TestBench_MajorUpgrade reports how long a pooled client waits during an upgrade to the newest version, and during a restart of
// the same primary. The target for the upgrade is 30 s with 1 GB in 1,000 tables.
func TestBench_MajorUpgrade(t *testing.T) {
	size := func(name, fallback string) int {
		n, err := strconv.Atoi(cmp.Or(os.Getenv(name), fallback))
		if err != nil || n < 1 {
			t.Fatalf("%s=%s: expected a positive number", name, os.Getenv(name))
		}
		return n
	}
	megabytes, tables := size("UPGRADE_MB", "1024"), size("UPGRADE_TABLES", "1000")
	s := newPooledScenario(t)
	primary := s.WaitStable()
	const rowsPerMegabyte = 128 * 7 // seven of these rows fill a page
	for i := range tables {
		s.SQL(primary, fmt.Sprintf("CREATE TABLE t%d (id int PRIMARY KEY, filler text); "+
			"INSERT INTO t%[1]d SELECT i, repeat('x', 1100) FROM generate_series(1, %d) i", i, megabytes*rowsPerMegabyte/tables))
	}
	s.SQL(primary, "CHECKPOINT")
	stored := s.SQL(waitSettled(s), "SELECT pg_size_pretty(pg_database_size('postgres'))")
	restart := writeThroughPooler(s, func() { s.MustPghactl("restart", primary.Name, "--force", "--wait") })
	var result majorupgrade.Result
	upgrade := writeThroughPooler(s, func() { upgradeJSON(s, "--to "+newestMajor+" --force", &result) })
	waitVersion(s, newestMajor)
	t.Logf("%s in %d tables: a pooled client waited %s for the upgrade, %.0f times as long as for a restart (%s)",
		stored, tables, upgrade.Round(time.Millisecond), float64(upgrade)/float64(restart), restart.Round(time.Millisecond))
	t.Logf("outage: predicted %.1f s, measured %.1f s, ratio %.2f (target: 0.67 to 1.5)",
		result.PredictedOutageSeconds, upgrade.Seconds(), result.PredictedOutageSeconds/upgrade.Seconds())
}
