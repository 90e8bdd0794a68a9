//go:build integration && upgrades

package integration

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// mountVolume runs the commands, in which $1 is a new directory that they must mount a file system on. It returns that
// directory.
func mountVolume(t *testing.T, commands string) string {
	t.Helper()
	dir := filepath.Join(pgtest.Dir(t), "v")
	out, err := exec.CommandContext(t.Context(), "sh", "-ec", `mkdir "$1"; `+commands, "sh", dir).CombinedOutput()
	if err != nil {
		t.Fatalf("could not mount a file system: %v\n%s", err, out)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	pgtest.Chown(t, dir)
	return dir
}

// The member is on XFS, which can clone files. For a while it has a tablespace on tmpfs, which cannot.
func TestMajorUpgrade_CloneNeedsReflinks(t *testing.T) {
	t.Parallel()
	xfs := mountVolume(t, `truncate -s 1G "$1.img"; mkfs.xfs -q -m reflink=1 "$1.img"; mount -o loop "$1.img" "$1"`)
	tmpfs := mountVolume(t, `mount -t tmpfs -o size=16m tmpfs "$1"`)
	s := newUpgradeScenario(t, previousMajor, newestMajor, cluster.Options{Names: onlyPrimary(), Dir: xfs})
	m := s.Members[0]
	s.sql(m, "CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id")
	file, pid := s.sql(m, "SELECT pg_relation_filepath('orders')"), m.PostmasterPID()

	const upgrade = "--to " + newestMajor + " --force --method clone"
	s.sql(m, "CREATE TABLESPACE memory LOCATION '"+tmpfs+"'")
	s.upgradeFails("--to "+newestMajor+" --force --method swap", `--method: "swap": expected link or clone`)
	s.upgradeFails(upgrade, "nothing was changed", "could not clone a file in", "pg_tblspc", "--method link")
	if m.PostmasterPID() != pid {
		t.Fatal("a refused upgrade restarted the primary")
	}
	s.sql(m, "DROP TABLESPACE memory")

	// The first attempt is interrupted when both versions have the table.
	s.hold("linked")
	s.upgradeSucceeds(upgrade + " --no-wait")
	s.waitHeld("linked")
	before, err := os.Stat(filepath.Join(m.StateDir(), "upgrade", "old", file))
	s.must(err)
	after, err := os.Stat(filepath.Join(m.StateDir(), "upgrade", "new", file))
	s.must(err)
	if os.SameFile(before, after) {
		t.Error("the table was linked, not cloned")
	}
	s.must(m.Crash(s.ctx))
	s.release("linked")
	s.must(m.PowerOn(s.ctx))
	s.waitQuery(s.waitVersion(previousMajor), "SELECT count(*) FROM orders", "1000")

	s.upgradeSucceeds(upgrade)
	s.waitQuery(s.waitVersion(newestMajor), "SELECT count(*) FROM orders", "1000")
}
