//go:build integration && bench

package lifecycle

import (
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestBench_Prewarm measures how long a read-only pgbench needs after a switchover to regain 90% of its throughput on a
// warm server. The candidate's shared buffers and page cache are cold. $PGHA_SCALE is pgbench's scale factor.
func TestBench_Prewarm(t *testing.T) {
	scale, err := strconv.Atoi(cmp.Or(os.Getenv("PGHA_SCALE"), "40"))
	if err != nil {
		t.Fatal(err)
	}
	// A third server would compete for the memory that is being measured.
	s := harness.New(t, cluster.Options{
		Names: []string{"a", "b"}, PostgresBin: os.Getenv("PGHA_PG_BIN"),
		Parameters: map[string]any{"shared_buffers": fmt.Sprintf("%dMB", 32+18*scale), "autovacuum": "off", "max_wal_size": "4GB"},
	})
	primary := s.WaitStable()
	s.RunPgbenchOn(primary, "-i", "-I", "dtGvp", "-s", strconv.Itoa(scale))
	for _, statement := range []string{
		"CREATE SCHEMA prewarm", "CREATE EXTENSION pg_prewarm SCHEMA prewarm", "CREATE EXTENSION pg_buffercache SCHEMA prewarm",
		"VACUUM FREEZE", "CHECKPOINT",
	} {
		s.SQL(primary, statement)
	}
	for _, setting := range []string{"false", "90s", "false", "90s"} {
		s.Patch(map[string]any{"pgha": map[string]any{"prewarm": setting}})
		primary = s.WaitStable()
		candidate := s.Others(primary)[0]
		s.CtlSucceeds("restart", candidate.Name, "--rolling", "--force")
		s.SQL(primary, "SELECT pg_prewarm('pgbench_accounts') + pg_prewarm('pgbench_accounts_pkey')")
		warm := throughput(s, primary, 3)
		baseline := slices.Sorted(slices.Values(warm))[len(warm)/2]
		evictPageCache(s, candidate)

		start := time.Now()
		s.MustPghactl("switchover", "--force")
		command := time.Since(start)
		rates := throughput(s, candidate, 15)
		back := "more than 15 s"
		if i := slices.IndexFunc(rates, func(r float64) bool { return r >= 0.9*baseline }); i >= 0 {
			back = fmt.Sprintf("%.1f s", float64(i)*bucket.Seconds())
		}
		t.Logf("prewarm %-5s  back at 90%% after %s; first %s at %3.0f%% of %.0f tps; switchover command %.1f s", setting, back,
			bucket, 100*rates[0]/baseline, baseline, command.Seconds())
	}
}

// bucket is the resolution of throughput.
const bucket = 200 * time.Millisecond

// throughput runs pgbench for some seconds, and returns the transactions per second of each complete bucket.
func throughput(s *harness.Scenario, m *cluster.Member, seconds int) (rates []float64) {
	s.Helper()
	const sampled = 0.1
	dir := s.TempDir()
	s.RunPgbenchOn(m, "-n", "-S", "-M", "prepared", "-c", "4", "-T", strconv.Itoa(seconds), "-l",
		"--sampling-rate", fmt.Sprint(sampled), "--log-prefix", filepath.Join(dir, "log"))
	files, _ := filepath.Glob(filepath.Join(dir, "log.*"))
	if len(files) != 1 {
		s.Fatalf("pgbench wrote the logs %q", files)
	}
	log, err := os.ReadFile(files[0])
	s.Must(err)
	var first time.Time
	for _, line := range regexp.MustCompile(`(?m) (\d+) (\d+)$`).FindAllSubmatch(log, -1) {
		sec, _ := strconv.ParseInt(string(line[1]), 10, 64)
		usec, _ := strconv.ParseInt(string(line[2]), 10, 64)
		at := time.Unix(sec, usec*1000)
		if first.IsZero() {
			first = at
		}
		i := int(at.Sub(first) / bucket)
		for len(rates) <= i {
			rates = append(rates, 0)
		}
		rates[i] += 1 / sampled / bucket.Seconds()
	}
	return rates[:len(rates)-1]
}

// evictPageCache drops the member's relations from the kernel's cache, as on a standby that serves no reads.
func evictPageCache(s *harness.Scenario, m *cluster.Member) {
	s.Helper()
	var volume unix.Statfs_t
	if s.Must(unix.Statfs(m.DataDir(), &volume)); volume.Type == unix.TMPFS_MAGIC {
		s.Fatal("the data is in memory: set TMPDIR to a directory on a disk")
	}
	s.Must(filepath.WalkDir(filepath.Join(m.DataDir(), "base"), func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		file, err := os.Open(path)
		if err != nil {
			return err
		}
		defer file.Close()
		return cmp.Or(file.Sync(), unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED))
	}))
}
