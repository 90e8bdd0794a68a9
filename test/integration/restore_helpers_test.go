//go:build integration && backups

package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature/backup/restore"
	"github.com/pgha/pgha/test/cluster"
)

// newRestoreScenario starts a cluster with the table orders, and waits for its first backup.
func newRestoreScenario(t *testing.T, o cluster.Options) *backupScenario {
	t.Helper()
	s := newBackupScenario(t, o, nil)
	s.waitRestorable()
	s.sql(s.waitStable(), "CREATE TABLE orders (id int PRIMARY KEY)")
	return s
}

// waitRestorable waits until the present is within the recovery window. Listings have times in whole seconds.
func (s *scenario) waitRestorable() {
	s.Helper()
	stop := s.waitBackups(1).Repos[0].Backups[0].Stop
	s.waitValue(s.waitStable(), fmt.Sprintf("SELECT (extract(epoch FROM clock_timestamp()) > %d)::text", stop.Unix()+1), "true")
}

// waitValue waits until a query on m returns want.
func (s *scenario) waitValue(m *cluster.Member, query, want string) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, backupTimeout, query+" on "+m.Name+" to return "+want, func(ctx context.Context) (bool, string) {
		got, err := m.SQL(ctx, query)
		return err == nil && got == want, fmt.Sprint(got, " ", err)
	}))
}

const selectOrders = "SELECT string_agg(id::text, ' ' ORDER BY id) FROM orders"

// checkOrders checks the rows of the table orders on m. A lock that replay holds fails the query.
func (s *scenario) checkOrders(m *cluster.Member, want string) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.ctx, shortTimeout)
	defer cancel()
	if got, err := m.SQL(ctx, selectOrders); err != nil || got != want {
		s.Fatalf("orders on %s: got %q, error %v; want %q\n%s", m.Name, got, err, want, s.Dump(s.ctx))
	}
}

// waitOrders waits until the cluster is healthy and every member has the given rows, and returns the primary.
func (s *scenario) waitOrders(want string) *cluster.Member {
	s.Helper()
	for _, m := range s.Members {
		s.waitValue(m, selectOrders, want)
	}
	return s.waitStable()
}

// databaseDSN returns the superuser's connection string for another database of m.
func databaseDSN(m *cluster.Member, database string) string {
	return strings.Replace(m.DSN(), "/postgres?", "/"+database+"?", 1)
}

func (s *scenario) serverTime(m *cluster.Member) string {
	s.Helper()
	return s.sql(m, "SELECT clock_timestamp()::text")
}

// restore runs pghactl restore with the arguments, which must succeed, and returns its output.
func (s *scenario) restore(args ...string) string {
	s.Helper()
	out, err := s.Pghactl(append(append([]string{"restore"}, args...), "--force")...)
	if err != nil {
		s.Fatalf("pghactl restore %s: %v\n%s\n%s", strings.Join(args, " "), err, out, s.Dump(s.ctx))
	}
	s.Logf("pghactl restore %s\n%s", strings.Join(args, " "), out)
	return out
}

// checkRestoreFails checks that pghactl restore fails with a message that contains want.
func (s *scenario) checkRestoreFails(want string, args ...string) {
	s.Helper()
	out, err := s.Pghactl(append(append([]string{"restore"}, args...), "--force")...)
	if err == nil || !strings.Contains(out, want) {
		s.Errorf("pghactl restore %s: got error %v and output\n%s\nwant a failure with %q", strings.Join(args, " "), err, out, want)
	}
	s.Logf("pghactl restore %s\n%s", strings.Join(args, " "), out)
}

func (s *scenario) restoreStatus() (status restore.Status) {
	s.Helper()
	out, err := s.Pghactl("restore", "status", "-o", "json")
	s.must(err)
	s.must(json.Unmarshal([]byte(out), &status))
	return status
}

// waitRestore waits until the restore is in a phase, and returns its member. A ready member must also serve reads.
func (s *scenario) waitRestore(phase election.RestorePhase) *cluster.Member {
	s.Helper()
	var status restore.Status
	s.must(s.WaitFor(s.ctx, backupTimeout, "the restore to be "+string(phase), func(context.Context) (bool, string) {
		status = s.restoreStatus()
		return status.Phase == phase && (phase != election.RestoreReady || status.ConnURL != ""), fmt.Sprintf("%+v", status)
	}))
	return s.Member(status.Member)
}

// checkOutOfService checks that no health check routes clients to m, and that it is not connected to any server.
func (s *scenario) checkOutOfService(m *cluster.Member) {
	s.Helper()
	for _, path := range []string{"/primary", "/replica", "/read-only", "/async", "/health", "/readiness"} {
		if code := m.Code(s.ctx, path); code != http.StatusServiceUnavailable {
			s.Errorf("GET %s on the restored member: got %d, want 503", path, code)
		}
	}
	const connections = "SELECT ((SELECT count(*) FROM pg_stat_wal_receiver) + (SELECT count(*) FROM pg_stat_replication))::text"
	if got := s.sql(m, connections); got != "0" {
		s.Errorf("the restored member has %s replication connections", got)
	}
}

// removeArchived deletes a WAL segment from the repository.
func (s *backupScenario) removeArchived(segment string) {
	s.Helper()
	files, err := filepath.Glob(filepath.Join(s.repo, "archive", "*", "*", "*", segment+"-*"))
	if s.must(err); len(files) != 1 {
		s.Fatalf("got files %v for segment %s, want one", files, segment)
	}
	s.must(os.Remove(files[0]))
}
