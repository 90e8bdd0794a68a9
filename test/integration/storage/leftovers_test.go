//go:build integration

package storage

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestLeftovers_ClearedOrReported checks that a standby starts over an empty lock file, and then reports what would
// prevent a clone.
func TestLeftovers_ClearedOrReported(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{Network: cluster.Namespaces})
	m := s.Standby()
	s.Must(m.Crash(s.Ctx))
	locks, err := filepath.Glob(filepath.Join(m.Dir(), "s", ".s.PGSQL.*.lock"))
	if err != nil || len(locks) != 1 {
		t.Fatalf("lock files: %q, %v", locks, err)
	}
	s.Must(os.Truncate(locks[0], 0))
	s.Must(os.Truncate(filepath.Join(m.DataDir(), "postmaster.pid"), 0))
	s.Must(os.WriteFile(filepath.Join(m.DataDir(), "hba.bak"), nil, 0o600)) // owned by root
	mount := filepath.Join(m.DataDir(), "volume")
	s.Must(os.Mkdir(mount, 0o755))
	s.Must(unix.Mount("tmpfs", mount, "tmpfs", 0, "size=1m"))
	s.Cleanup(func() { s.Must(unix.Unmount(mount, unix.MNT_DETACH)) })
	s.Must(m.PowerOn(s.Ctx))
	s.WaitStable()
	if !m.Logged("removed a stale lock file") {
		s.Errorf("%s did not remove the lock file", m.Name)
	}
	s.WaitOutput("a base backup of this member would fail: postgresql cannot read", "list")
	s.WaitOutput("is a mount point inside the data directory", "list")
}
