//go:build integration && interop

package versions

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestMinorUpgrade_ClientsSeeNoError upgrades between the two installations in $PGHA_MINORS, while clients write through
// PgBouncer and read through HAProxy. Then it lowers max_connections, which restarts the primary in place.
func TestMinorUpgrade_ClientsSeeNoError(t *testing.T) {
	minors := strings.Fields(os.Getenv("PGHA_MINORS"))
	if len(minors) != 2 {
		t.Fatal("$PGHA_MINORS must name two installations of PostgreSQL (run make minor-upgrade)")
	}
	version := func(dir string) string { return strings.TrimPrefix(filepath.Base(dir), "postgresql-") }
	from, to := version(minors[0]), version(minors[1])
	bin := filepath.Join(publicTempDir(t), "bin")
	install := func(dir string) {
		if err := errors.Join(os.Symlink(filepath.Join(dir, "bin"), bin+".new"), os.Rename(bin+".new", bin)); err != nil {
			t.Fatal(err)
		}
	}
	install(minors[0])
	s := harness.New(t, cluster.Options{
		PostgresBin: bin, HAProxy: true, Poolers: 1,
		Parameters: map[string]any{"max_connections": 100, "max_locks_per_transaction": 64},
	})
	s.Must(s.StartPoolers(s.Ctx, "--set", "ignore_startup_parameters=log_min_messages")) // the writer sends this
	w := s.NewWriter(cluster.WriterOptions{
		DSN:            s.Poolers[0].DSN() + " default_query_exec_mode=exec", // the pooler has no prepared statements
		ConnectTimeout: harness.RecoveryTimeout, StatementTimeout: harness.RecoveryTimeout,
	})
	stopReaders := startReaders(s)
	old, start := s.WaitStable(), cluster.Mono()

	install(minors[1])
	s.WaitOutput(fmt.Sprintf("PostgreSQL %s is installed, but %s is still running", to, from), "list")
	s.CtlSucceeds("list")
	s.CtlSucceeds("restart", "--rolling", "--upgraded", "--force")
	for _, m := range s.Members {
		if got := s.SQL(m, "SHOW server_version"); got != to {
			t.Errorf("%s runs PostgreSQL %s, want %s", m.Name, got, to)
		}
	}
	if s.WaitStable() == old {
		t.Errorf("%s is still the leader", old.Name)
	}
	if out := s.CtlSucceeds("restart", "--rolling", "--upgraded"); !strings.Contains(out, "no member needs a restart") {
		t.Errorf("a second run has work to do")
	}

	s.Patch(harness.Parameters(map[string]any{"max_connections": 80}))
	s.RollingRestart("--pending")
	s.CheckSettingsNow("80 64")

	s.Must(w.WaitAcks(s.Ctx, 25, harness.ShortTimeout))
	versions, failures := stopReaders()
	t.Logf("reads by version: %v", versions)
	if len(failures) > 0 || versions[from] == 0 || versions[to] == 0 {
		t.Errorf("%d reads failed, or a version served none: %v", len(failures), failures[:min(len(failures), 5)])
	}
	s.Outage(w, start)
	s.CheckNoFailedWrites(w)
	s.CheckLedger(harness.NoLoss, start, w, nil)
}

// publicTempDir returns a temporary directory that PostgreSQL's user can read.
func publicTempDir(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	if err := errors.Join(os.Chmod(dir, 0o755), os.Chmod(filepath.Dir(dir), 0o755)); err != nil {
		t.Fatal(err)
	}
	return dir
}

// startReaders starts clients that connect to the proxy's replica port for each query, and never retry. The queries are
// slow, so that a member nearly always has one running. stop returns the number of reads by server version.
func startReaders(s *harness.Scenario) (stop func() (versions map[string]int, failures []error)) {
	dsn := strings.Replace(s.ProxyDSN(), s.Proxy.PrimaryAddress(), s.Proxy.ReplicaAddress(), 1)
	read := func() (version string, err error) {
		ctx, cancel := context.WithTimeout(context.Background(), harness.RecoveryTimeout)
		defer cancel()
		conn, err := s.Connect(ctx, dsn, func(c *pgx.ConnConfig) { c.ConnectTimeout = harness.RecoveryTimeout })
		if err != nil {
			return "", err
		}
		defer conn.Close(ctx)
		err = conn.QueryRow(ctx, "SELECT current_setting('server_version') FROM pg_sleep(0.2)").Scan(&version)
		return version, err
	}
	running, cancel := context.WithCancel(s.Ctx)
	var wg sync.WaitGroup
	var mu sync.Mutex
	var failures []error
	versions := map[string]int{}
	for range 4 {
		wg.Go(func() {
			for running.Err() == nil {
				version, err := read()
				mu.Lock()
				if versions[version]++; err != nil {
					failures = append(failures, fmt.Errorf("%s: %w", time.Now().Format("15:04:05.000"), err))
				}
				mu.Unlock()
			}
		})
	}
	return func() (map[string]int, []error) {
		cancel()
		wg.Wait()
		return versions, failures
	}
}
