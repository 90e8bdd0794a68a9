//go:build integration

package integration

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/cluster"
)

// TestLeftovers_ClearedOrReported checks that a standby starts over an empty lock file, and then reports what would
// prevent a clone.
func TestLeftovers_ClearedOrReported(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Network: cluster.Namespaces})
	m := s.standby()
	s.must(m.Crash(s.ctx))
	locks, err := filepath.Glob(filepath.Join(m.Dir(), "s", ".s.PGSQL.*.lock"))
	if err != nil || len(locks) != 1 {
		t.Fatalf("lock files: %q, %v", locks, err)
	}
	s.must(os.Truncate(locks[0], 0))
	s.must(os.Truncate(filepath.Join(m.DataDir(), "postmaster.pid"), 0))
	s.must(os.WriteFile(filepath.Join(m.DataDir(), "hba.bak"), nil, 0o600)) // owned by root
	mount := filepath.Join(m.DataDir(), "volume")
	s.must(os.Mkdir(mount, 0o755))
	s.must(unix.Mount("tmpfs", mount, "tmpfs", 0, "size=1m"))
	s.Cleanup(func() { s.must(unix.Unmount(mount, unix.MNT_DETACH)) })
	s.must(m.PowerOn(s.ctx))
	s.waitStable()
	if !m.Logged("removed a stale lock file") {
		s.Errorf("%s did not remove the lock file", m.Name)
	}
	s.waitOutput("a base backup of this member would fail: postgresql cannot read", "list")
	s.waitOutput("is a mount point inside the data directory", "list")
}
