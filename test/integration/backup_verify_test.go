//go:build integration && backups

package integration

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// backupFile returns the path of a bundle of files in the only backup of a repository.
func backupFile(s *scenario, repo string) string {
	s.Helper()
	found, _ := filepath.Glob(filepath.Join(repo, "backup", "*", "*F", "bundle", "1"))
	if len(found) == 0 {
		s.Fatal("the repository has no backup")
	}
	return found[0]
}

// flipByte inverts one byte near the beginning of a file. A second call restores it.
func flipByte(s *scenario, path string) {
	s.Helper()
	content, err := os.ReadFile(path)
	s.must(err)
	content[1000] ^= 0xff
	s.must(os.WriteFile(path, content, 0))
}

// waitReplayObserved waits until the agent of standby reports the position that primary has now.
func (s *scenario) waitReplayObserved(standby, primary *cluster.Member) {
	s.Helper()
	var want uint64
	_, err := fmt.Sscan(s.sql(primary, "SELECT (pg_current_wal_lsn() - '0/0')::text"), &want)
	s.must(err)
	s.must(s.WaitFor(s.ctx, recoveryTimeout, standby.Name+" to replay", func(ctx context.Context) (bool, string) {
		status, err := standby.Status(ctx)
		return err == nil && status.WAL.Replayed >= want, fmt.Sprint(status.WAL, err)
	}))
}

func TestBackup_VerifyFindsDamage(t *testing.T) {
	t.Parallel()
	// Without compression, only the checksums of pgBackRest and of the WAL can reveal a flipped byte.
	s := newBackupScenario(t, cluster.Options{Names: oneStandby()}, map[string]any{
		"pgbackrest": map[string]any{"global": map[string]any{"compress-type": "none"}},
		"verify":     map[string]any{"probe": "SELECT count(*) = 2000 FROM public.orders", "user": "app"},
	})
	s.waitBackups(1)
	primary, standby, repo := s.waitStable(), s.standby(), s.repo
	s.sql(primary, "GRANT CONNECT ON DATABASE postgres TO app")
	s.switchWAL(primary, "CREATE TABLE orders (i int); ALTER TABLE orders OWNER TO app")
	segment := s.switchWAL(primary, "INSERT INTO orders SELECT generate_series(1, 2000)")
	stored := s.waitStored(repo, s.Options.Scope, segment)
	s.archiveNow(primary)
	s.waitReplayObserved(standby, primary)
	refused := func(s *scenario, want string) { s.Helper(); s.checkRefused(want, "backup", "verify") }

	s.step("an intact backup", func(s *scenario) {
		if out := s.pghactl("backup", "verify"); !strings.Contains(out, "member "+standby.Name) || !strings.Contains(out, "returned true") {
			s.Errorf("want a successful probe on the standby %s", standby.Name)
		}
		s.must(s.WaitFor(s.ctx, shortTimeout, "the metrics", func(ctx context.Context) (bool, string) {
			r, err := primary.HTTP(ctx, "GET", "/metrics", nil)
			return strings.Contains(r.Body, `last_success_timestamp_seconds{kind="verify"} 1.`) &&
				strings.Contains(r.Body, `last_duration_seconds{kind="verify"}`), fmt.Sprint(err)
		}))
	})
	s.step("a flipped byte in the backup", func(s *scenario) {
		flipByte(s, backupFile(s, repo))
		defer flipByte(s, backupFile(s, repo))
		refused(s, "checksum")
		s.waitCode(primary, "backup_failed", true)
	})
	s.step("a flipped byte in the WAL", func(s *scenario) {
		flipByte(s, stored)
		defer flipByte(s, stored)
		refused(s, "could not replay WAL segment "+segment)
	})
	s.step("a probe that returns false", func(s *scenario) {
		s.waitStored(repo, s.Options.Scope, s.switchWAL(primary, "DELETE FROM orders"))
		s.archiveNow(primary)
		s.waitReplayObserved(standby, primary) // a test restore stops where its member is
		refused(s, "verify.probe did not return true")
	})
	s.step("a table that its owner has replaced with code", func(s *scenario) {
		s.waitStored(repo, s.Options.Scope, s.switchWAL(primary, `DROP TABLE orders;
			CREATE FUNCTION f() RETURNS SETOF int LANGUAGE plpgsql AS $$ BEGIN COPY (SELECT) TO PROGRAM 'true'; END $$;
			CREATE VIEW orders AS SELECT f(); ALTER VIEW orders OWNER TO app`))
		s.archiveNow(primary)
		s.waitReplayObserved(standby, primary)
		refused(s, "SQLSTATE 42501") // insufficient_privilege
		s.pghactl("edit-config", "--force", "-s", "pgha.backup.verify.user=postgres")
		s.must(s.WaitFor(s.ctx, shortTimeout, "the refusal of a superuser", func(context.Context) (bool, string) {
			out, _ := s.Pghactl("backup", "verify")
			return strings.Contains(strings.Join(strings.Fields(out), " "), `cannot run as "postgres"`), out
		}))
	})
	s.step("a missing segment", func(s *scenario) {
		s.must(os.Chmod(filepath.Join(repo, "backup", s.Options.Scope), 0o550)) // no new backup may close the gap
		s.must(os.Remove(stored))
		refused(s, "WAL segment "+segment+" is missing")
	})
	if _, err := os.Stat(filepath.Join(standby.StateDir(), "verify")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the test restore was not removed: %v", err)
	}
}

// The test restore runs on schedule, on a member with enough space, and never writes to a live tablespace.
func TestBackup_VerifyOnSchedule(t *testing.T) {
	t.Parallel()
	s := newBackupScenario(t, cluster.Options{Names: onlyPrimary(), Volumes: map[string]int64{"a": 500 << 20}}, nil)
	m := s.Members[0]
	s.waitBackups(1)
	s.sql(m, "CREATE TABLESPACE extra LOCATION '"+pgtest.Dir(t)+"'")
	s.sql(m, "CREATE TABLE orders TABLESPACE extra AS SELECT 1 AS i")
	s.sql(m, "GRANT SELECT ON orders TO app; ALTER DATABASE postgres OWNER TO app")
	s.archiveNow(m)
	s.pghactl("backup", "verify")
	s.pghactl("backup", "now", "--type", "incremental")
	s.sql(m, "CREATE TABLESPACE brief LOCATION '"+pgtest.Dir(t)+"'")
	s.sql(m, "DROP TABLESPACE brief")
	s.archiveNow(m)
	s.checkRefused("could not create symbolic link", "backup", "verify")
	s.pghactl("backup", "now", "--type", "incremental")

	var volume unix.Statfs_t
	s.must(unix.Statfs(m.Volume(), &volume))
	filler := filepath.Join(m.Volume(), "filler")
	pgtest.Run(t, "fallocate", "-l", fmt.Sprint(int64(volume.Bavail)*volume.Bsize-70<<20), filler)
	s.checkRefused("enlarge the volume", "backup", "verify")
	s.pghactl("edit-config", "--force", "-s", "pgha.backup.verify.interval=3s")
	s.waitOutput("backup_job_postponed", "list", "-o", "json")
	s.pghactl("edit-config", "--force", "-s", "pgha.backup.verify=null")
	s.must(s.WaitLog(s.ctx, m, shortTimeout, "problem resolved", "jobs"))
	s.must(os.Remove(filler))

	s.sql(s.waitStable(), "INSERT INTO orders VALUES (2)")
	s.archiveNow(m)
	s.sql(m, "INSERT INTO orders VALUES (4)")
	s.MarkLogs()
	s.pghactl("edit-config", "--force", "-s", "pgha.backup.verify.interval=3s",
		"-s", "pgha.backup.verify.probe=SELECT sum(i) >= 3 FROM public.orders")
	s.must(s.WaitLog(s.ctx, m, backupTimeout, "operation finished", `"verify"`, "succeeded"))
	if got := s.sql(m, "SELECT sum(i) FROM orders"); got != "7" {
		t.Errorf("the live table adds up to %s, want 7", got)
	}
}
