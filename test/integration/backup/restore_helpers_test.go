//go:build integration && backups

package backup

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// newRestoreScenario starts a cluster with the table orders, and waits for its first backup.
func newRestoreScenario(t *testing.T, o cluster.Options) *harness.BackupScenario {
	t.Helper()
	s := harness.NewBackupScenario(t, o, nil)
	waitRestorable(s.Scenario)
	s.SQL(s.WaitStable(), "CREATE TABLE orders (id int PRIMARY KEY)")
	return s
}

// waitRestorable waits until the present is within the recovery window. Listings have times in whole seconds.
func waitRestorable(s *harness.Scenario) {
	s.Helper()
	stop := s.WaitBackups(1).Repos[0].Backups[0].Stop
	waitValue(s, s.WaitStable(), fmt.Sprintf("SELECT (extract(epoch FROM clock_timestamp()) > %d)::text", stop.Unix()+1), "true")
}

// waitValue waits until a query on m returns want.
func waitValue(s *harness.Scenario, m *cluster.Member, query, want string) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, harness.BackupTimeout, query+" on "+m.Name+" to return "+want, func(ctx context.Context) (bool, string) {
		got, err := m.SQL(ctx, query)
		return err == nil && got == want, fmt.Sprint(got, " ", err)
	}))
}

const selectOrders = "SELECT string_agg(id::text, ' ' ORDER BY id) FROM orders"

// checkOrders checks the rows of the table orders on m. A lock that replay holds fails the query.
func checkOrders(s *harness.Scenario, m *cluster.Member, want string) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Ctx, harness.ShortTimeout)
	defer cancel()
	if got, err := m.SQL(ctx, selectOrders); err != nil || got != want {
		s.Fatalf("orders on %s: got %q, error %v; want %q\n%s", m.Name, got, err, want, s.Dump(s.Ctx))
	}
}

// waitOrders waits until the cluster is healthy and every member has the given rows, and returns the primary.
func waitOrders(s *harness.Scenario, want string) *cluster.Member {
	s.Helper()
	for _, m := range s.Members {
		waitValue(s, m, selectOrders, want)
	}
	return s.WaitStable()
}

// databaseDSN returns the superuser's connection string for another database of m.
func databaseDSN(m *cluster.Member, database string) string {
	return strings.Replace(m.DSN(), "/postgres?", "/"+database+"?", 1)
}

func serverTime(s *harness.Scenario, m *cluster.Member) string {
	s.Helper()
	return s.SQL(m, "SELECT clock_timestamp()::text")
}

// restore runs pghactl restore with the arguments, which must succeed, and returns its output.
func restore(s *harness.Scenario, args ...string) string {
	s.Helper()
	out, err := s.Pghactl(append(append([]string{"restore"}, args...), "--force")...)
	if err != nil {
		s.Fatalf("pghactl restore %s: %v\n%s\n%s", strings.Join(args, " "), err, out, s.Dump(s.Ctx))
	}
	s.Logf("pghactl restore %s\n%s", strings.Join(args, " "), out)
	return out
}

// checkRestoreFails checks that pghactl restore fails with a message that contains want.
func checkRestoreFails(s *harness.Scenario, want string, args ...string) {
	s.Helper()
	out, err := s.Pghactl(append(append([]string{"restore"}, args...), "--force")...)
	if err == nil || !strings.Contains(out, want) {
		s.Errorf("pghactl restore %s: got error %v and output\n%s\nwant a failure with %q", strings.Join(args, " "), err, out, want)
	}
	s.Logf("pghactl restore %s\n%s", strings.Join(args, " "), out)
}

// checkOutOfService checks that no health check routes clients to m, and that it is not connected to any server.
func checkOutOfService(s *harness.Scenario, m *cluster.Member) {
	s.Helper()
	for _, path := range []string{"/primary", "/replica", "/read-only", "/async", "/health", "/readiness"} {
		if code := m.Code(s.Ctx, path); code != http.StatusServiceUnavailable {
			s.Errorf("GET %s on the restored member: got %d, want 503", path, code)
		}
	}
	const connections = "SELECT ((SELECT count(*) FROM pg_stat_wal_receiver) + (SELECT count(*) FROM pg_stat_replication))::text"
	if got := s.SQL(m, connections); got != "0" {
		s.Errorf("the restored member has %s replication connections", got)
	}
}

// removeArchived deletes a WAL segment from the repository.
func removeArchived(s *harness.BackupScenario, segment string) {
	s.Helper()
	files, err := filepath.Glob(filepath.Join(s.Repo, "archive", "*", "*", "*", segment+"-*"))
	if s.Must(err); len(files) != 1 {
		s.Fatalf("got files %v for segment %s, want one", files, segment)
	}
	s.Must(os.Remove(files[0]))
}
