//go:build integration && upgrades && bench

package majorupgrade

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/feature/majorupgrade"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestBench_StandbyReuse reports when the first standby streams after a major upgrade, for two sizes of the same tables.
// The target is at most 1.5 times later with ten times the data.
func TestBench_StandbyReuse(t *testing.T) {
	const tables, pagesPerMegabyte = 50, 128
	large, err := strconv.Atoi(cmp.Or(os.Getenv("UPGRADE_MB"), "1000"))
	if err != nil || large < 10 {
		t.Fatalf("UPGRADE_MB=%s: expected at least 10", os.Getenv("UPGRADE_MB"))
	}
	var sinceStop, sincePromotion [2]float64
	for i, megabytes := range []int{large / 10, large} {
		ok := t.Run(fmt.Sprint(megabytes, "MB"), func(t *testing.T) {
			s := harness.New(t, cluster.Options{PostgresBin: majorBin(t, previousMajor)})
			primary := waitSettled(s)
			for n := range tables { // one row per page fills the files with little WAL
				s.SQL(primary, fmt.Sprintf("CREATE TABLE t%d (id int PRIMARY KEY, filler text) WITH (fillfactor = 10); "+
					"INSERT INTO t%[1]d SELECT i, repeat('x', 500) FROM generate_series(1, %d) i", n, megabytes*pagesPerMegabyte/tables))
				s.SQL(primary, fmt.Sprintf("VACUUM (ANALYZE) t%d", n))
			}
			waitReplayed(s, primary)
			first, size := s.Others(primary)[0], s.SQL(primary, "SELECT pg_size_pretty(pg_database_size('postgres'))")
			same := pinRelation(s, first, "t0")
			when := func(condition string, want bool) time.Time {
				s.Must(s.WaitFor(s.Ctx, upgradeTimeout, condition, func(ctx context.Context) (bool, string) {
					got, err := primary.SQL(ctx, "SELECT "+condition)
					return (got == "t") == want, fmt.Sprint(got, err)
				}))
				return time.Now()
			}
			var check majorupgrade.Result
			upgradeJSON(s, "--to "+newestMajor+" --check", &check)
			upgradeSucceeds(s, "--to "+newestMajor+" --force --no-wait")
			waitLogged(s, primary, "major upgrade step started", "stopping PostgreSQL")
			stopped := when("true", false)
			promoted := when("NOT pg_is_in_recovery() AND current_setting('server_version_num') LIKE '"+newestMajor+"%'", true)
			streams := when("EXISTS (SELECT FROM pg_stat_replication WHERE state = 'streaming')", true)
			sinceStop[i], sincePromotion[i] = streams.Sub(stopped).Seconds(), streams.Sub(promoted).Seconds()
			if waitLogged(s, first, reuseVerified); !same() {
				t.Fatal("the standby was cloned")
			}
			t.Logf("%s in %d tables: the first standby streamed %.2f s after the promotion and %.2f s after the shutdown, "+
				"and was verified %.1f s later", size, tables, sincePromotion[i], sinceStop[i], time.Since(streams).Seconds())
			t.Logf("outage: predicted %.1f s, measured %.1f s", check.PredictedOutageSeconds, promoted.Sub(stopped).Seconds())
			log, err := os.ReadFile(primary.LogFile())
			s.Must(err)
			for line := range strings.Lines(string(log)) { // they show where a prediction went wrong
				if strings.Contains(line, "major upgrade") || strings.Contains(line, "promoted to primary") {
					t.Log(strings.TrimSpace(line))
				}
			}
		})
		if !ok {
			return
		}
	}
	t.Logf("ten times the data: ratio %.2f since the promotion, %.2f since the shutdown (target: at most 1.5)",
		sincePromotion[1]/sincePromotion[0], sinceStop[1]/sinceStop[0])
}
