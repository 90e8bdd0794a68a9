//go:build integration && backups

package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/test/cluster"
)

// While the repository is unavailable, the primary writes more WAL than its volume holds.
func TestBackup_DropsWALBeforeVolumeFills(t *testing.T) {
	t.Parallel()
	const size, reserve = 256 << 20, 96 << 20
	s := newBackupScenario(t, cluster.Options{
		Names: onlyPrimary(), Volumes: map[string]int64{"a": size},
		Parameters: map[string]any{"max_wal_size": "48MB", "min_wal_size": "32MB", "wal_keep_size": "16MB"},
	}, nil)
	m := s.Members[0]
	s.waitBackups(1)
	postmaster := m.PostmasterPID()
	free := func() int64 {
		var fs unix.Statfs_t
		s.must(unix.Statfs(m.Volume(), &fs))
		return int64(fs.Bavail) * fs.Bsize
	}
	const chunk = 8 << 20
	write := func() { s.sql(m, fmt.Sprintf("SELECT pg_logical_emit_message(true, 'test', repeat('x', %d))", chunk)) }

	archive := filepath.Join(s.repo, "archive")
	s.must(os.Chmod(archive, 0))
	for free() > reserve-2*chunk {
		write()
	}
	s.waitCode(m, "archiving_failed", true)
	s.waitOutput("exit code 103: error: [103]: unable to find a valid repository", "list")
	s.must(s.Holds(s.ctx, 3*time.Second, "the default keeps all WAL", func(context.Context) (bool, string) {
		return free() < reserve && !m.Reported(cluster.Rule("archive.drop_oldest")), "WAL was dropped"
	}))

	s.pghactl("edit-config", "--force", "-s", "pgha.backup.drop_wal_below=96MB")
	for range 2 * size / chunk {
		s.must(s.WaitFor(s.ctx, recoveryTimeout, "free space", func(context.Context) (bool, string) {
			return free() > reserve/2, fmt.Sprint(free(), " bytes")
		}))
		write()
	}
	s.waitCode(m, "archive_gap", true)
	s.pghactl("list")
	if m.PostmasterPID() != postmaster || m.Logged("PostgreSQL exited") {
		t.Error("PostgreSQL was restarted")
	}

	s.must(os.Chmod(archive, 0o750))
	s.waitOverview("a backup after the gap", func(o backup.Overview) bool {
		return len(o.Repos[0].Backups) > 1 && !o.Repos[0].Window.NeedsBackup()
	})
	s.waitCode(m, "archive_gap", false)
	s.waitCode(m, "archiving_failed", false)
}
