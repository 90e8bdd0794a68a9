//go:build integration && backups

package backup

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// While the repository is unavailable, the primary writes more WAL than its volume holds.
func TestBackup_DropsWALBeforeVolumeFills(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	const size, reserve = 256 << 20, 96 << 20
	s := harness.NewBackupScenario(t, cluster.Options{
		Names: harness.OnlyPrimary(), Volumes: map[string]int64{"a": size},
		Parameters: map[string]any{"max_wal_size": "48MB", "min_wal_size": "32MB", "wal_keep_size": "16MB"},
	}, nil)
	m := s.Members[0]
	s.WaitBackups(1)
	postmaster := m.PostmasterPID()
	free := func() int64 {
		var fs unix.Statfs_t
		s.Must(unix.Statfs(m.Volume(), &fs))
		return int64(fs.Bavail) * fs.Bsize
	}
	const chunk = 8 << 20
	write := func() { s.SQL(m, fmt.Sprintf("SELECT pg_logical_emit_message(true, 'test', repeat('x', %d))", chunk)) }

	archive := filepath.Join(s.Repo, "archive")
	s.Must(os.Chmod(archive, 0))
	for free() > reserve-2*chunk {
		write()
	}
	s.WaitCode(m, "archiving_failed", true)
	s.WaitOutput("exit code 103: error: [103]: unable to find a valid repository", "list")
	s.Must(s.Holds(s.Ctx, 3*time.Second, "the default keeps all WAL", func(context.Context) (bool, string) {
		return free() < reserve && !m.Reported(cluster.Rule("archive.drop_oldest")), "WAL was dropped"
	}))

	pghactl(s.Scenario, "edit-config", "--force", "-s", "pgha.backup.drop_wal_below=96MB")
	for range 2 * size / chunk {
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "free space", func(context.Context) (bool, string) {
			return free() > reserve/2, fmt.Sprint(free(), " bytes")
		}))
		write()
	}
	s.WaitCode(m, "archive_gap", true)
	pghactl(s.Scenario, "list")
	if m.PostmasterPID() != postmaster || m.Logged("PostgreSQL exited") {
		t.Error("PostgreSQL was restarted")
	}

	s.Must(os.Chmod(archive, 0o750))
	s.WaitOverview("a backup after the gap", func(o backupclient.Overview) bool {
		return len(o.Repos[0].Backups) > 1 && !o.Repos[0].Window.NeedsBackup()
	})
	s.WaitCode(m, "archive_gap", false)
	s.WaitCode(m, "archiving_failed", false)
}
