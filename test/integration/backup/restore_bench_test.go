//go:build integration && backups && bench

package backup

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// These measurements report ratios and assert no speed. Run them on an idle machine with make bench NAME=restore.
// PGHA_BENCH_RUNS sets the number of runs, and PGHA_BENCH_MB the size of the database to restore.

func benchSetting(name string, fallback int) int {
	if n, err := strconv.Atoi(os.Getenv(name)); err == nil && n > 0 {
		return n
	}
	return fallback
}

func medianDuration(all []time.Duration) time.Duration {
	return slices.Sorted(slices.Values(all))[len(all)/2].Round(time.Millisecond)
}

// longestPause returns the longest time between two acknowledged writes while action runs and the cluster settles.
func longestPause(s *harness.Scenario, action func() (writesOn *cluster.Member)) time.Duration {
	s.Helper()
	w := s.NewWriter(cluster.WriterOptions{Hz: 100, Retry: 10 * time.Millisecond})
	defer w.Stop()
	begin := cluster.Mono()
	s.WaitWritesOn(w, action())
	return w.Ledger.Outage(begin).Length()
}

func TestBench_RestoreOutage(t *testing.T) {
	for _, mode := range []cluster.Mode{cluster.Asynchronous, cluster.Quorum} {
		t.Run(string(mode), func(t *testing.T) {
			s := newRestoreScenario(t, cluster.Options{Mode: mode})
			var switchover, preparing, accept []time.Duration
			for range benchSetting("PGHA_BENCH_RUNS", 5) {
				old := s.WaitStable()
				switchover = append(switchover, longestPause(s.Scenario, func() *cluster.Member {
					next := s.Others(old)[0]
					_, err := s.Pghactl("switchover", "--leader", old.Name, "--candidate", next.Name, "--force")
					s.Must(err)
					return next
				}))
				primary := s.WaitStable()
				preparing = append(preparing, longestPause(s.Scenario, func() *cluster.Member {
					restore(s.Scenario, "--to-time", serverTime(s.Scenario, primary))
					return primary
				}))
				restored := s.WaitRestore(election.RestoreReady)
				accept = append(accept, longestPause(s.Scenario, func() *cluster.Member {
					restore(s.Scenario, "accept")
					return restored
				}))
			}
			fmt.Printf("%s: longest pause between writes: switchover %s, preparing a restore %s, accept %s; "+
				"accept / switchover = %.2f (target: at most 1.5)\n", mode, medianDuration(switchover),
				medianDuration(preparing), medianDuration(accept),
				float64(medianDuration(accept))/float64(medianDuration(switchover)))
		})
	}
}

// Both sides restore by delta over a stopped copy of the current data, start PostgreSQL, and replay to the same target.
func TestBench_RestoreDuration(t *testing.T) {
	megabytes := benchSetting("PGHA_BENCH_MB", 2048)
	s := newRestoreScenario(t, cluster.Options{Names: oneStandby()})
	primary := s.WaitStable()
	standby := s.Others(primary)[0]
	conn, err := s.Connect(s.Ctx, primary.DSN(), nil) // s.sql allows a statement only a few seconds
	s.Must(err)
	defer conn.Close(context.Background())
	for _, statement := range []string{
		fmt.Sprintf("CREATE TABLE filler AS SELECT g, repeat(md5(g::text), 30) FROM generate_series(1, %d) g", megabytes*1024),
		"VACUUM FREEZE filler", "CHECKPOINT",
	} {
		_, err := conn.Exec(s.Ctx, statement)
		s.Must(err)
	}
	s.ArchiveNow(primary)
	_, err = s.Pghactl("backup", "now", "--type", "full")
	s.Must(err)
	newest := s.WaitBackups(2).Repos[0].Backups[1]
	s.SQL(primary, "INSERT INTO orders VALUES (1)")
	target := s.SQL(primary, "SELECT pg_current_wal_insert_lsn()::text")
	s.SQL(primary, "INSERT INTO orders VALUES (2)")
	s.ArchiveNow(primary)

	dir := filepath.Join(pgtest.Dir(t), "data")
	pgCtl := filepath.Join(s.Options.PostgresBin, "pg_ctl")
	alone := func() time.Duration {
		begin := time.Now()
		pgbackrest(s.Scenario, standby, "restore", "--pg1-path="+dir, "--delta", "--set="+newest.Name, "--type=lsn", "--target="+target,
			"--target-action=pause", "--archive-mode=off")
		pgtest.Run(t, pgCtl, "start", "-w", "-D", dir, "-l", dir+".log", "-o", fmt.Sprintf(
			"-c listen_addresses= -k %s -c hba_file=%s/pg_hba.conf -c ident_file=%[2]s/pg_ident.conf", filepath.Dir(dir), dir))
		defer pgtest.Run(t, pgCtl, "stop", "-D", dir, "-m", "immediate")
		s.Must(s.WaitFor(s.Ctx, harness.BackupTimeout, "the plain restore to pause", fileContains(dir+".log", "pausing at the end of recovery")))
		took := time.Since(begin)
		s.Must(os.Remove(dir + ".log"))
		return took
	}
	alone() // creates the copy
	var plain, managed, planning []time.Duration
	for range benchSetting("PGHA_BENCH_RUNS", 3) {
		waitOrders(s.Scenario, "1 2")
		plain = append(plain, alone())
		begin := time.Now()
		restore(s.Scenario, "--to-lsn", target, "--backup", newest.Name, "--dry-run")
		planning, begin = append(planning, time.Since(begin)), time.Now()
		restore(s.Scenario, "--to-lsn", target, "--backup", newest.Name)
		managed = append(managed, time.Since(begin))
		restore(s.Scenario, "abandon")
	}
	fmt.Printf("restore of %d MB: pgBackRest and pg_ctl %s, pghactl restore %s, of which planning %s; "+
		"ratio %.2f (target: at most 1.1)\n",
		newest.Size>>20, medianDuration(plain), medianDuration(managed), medianDuration(planning),
		float64(medianDuration(managed))/float64(medianDuration(plain)))
}

func fileContains(path, text string) func(context.Context) (bool, string) {
	return func(context.Context) (bool, string) {
		content, err := os.ReadFile(path)
		return strings.Contains(string(content), text), fmt.Sprint(string(content), err)
	}
}
