//go:build integration && upgrades

package majorupgrade

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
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
	harness.Long(t)
	t.Parallel()
	xfs := mountVolume(t, `truncate -s 1G "$1.img"; mkfs.xfs -q -m reflink=1 "$1.img"; mount -o loop "$1.img" "$1"`)
	tmpfs := mountVolume(t, `mount -t tmpfs -o size=16m tmpfs "$1"`)
	s := newUpgradeScenario(t, previousMajor, newestMajor, cluster.Options{Names: harness.OnlyPrimary(), Dir: xfs})
	m := s.Members[0]
	s.SQL(m, "CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id")
	file, pid := s.SQL(m, "SELECT pg_relation_filepath('orders')"), m.PostmasterPID()

	const upgrade = "--to " + newestMajor + " --force --method clone"
	s.SQL(m, "CREATE TABLESPACE memory LOCATION '"+tmpfs+"'")
	upgradeFails(s.Scenario, "--to "+newestMajor+" --force --method swap", `--method: "swap": expected link or clone`)
	upgradeFails(s.Scenario, upgrade, "nothing was changed", "could not clone a file in", "pg_tblspc", "--method link")
	if m.PostmasterPID() != pid {
		t.Fatal("a refused upgrade restarted the primary")
	}
	s.SQL(m, "DROP TABLESPACE memory")

	// The first attempt is interrupted when both versions have the table.
	s.hold("linked")
	upgradeSucceeds(s.Scenario, upgrade+" --no-wait")
	s.waitHeld("linked")
	before, err := os.Stat(filepath.Join(m.StateDir(), "upgrade", "old", file))
	s.Must(err)
	after, err := os.Stat(filepath.Join(m.StateDir(), "upgrade", "new", file))
	s.Must(err)
	if os.SameFile(before, after) {
		t.Error("the table was linked, not cloned")
	}
	s.Must(m.Crash(s.Ctx))
	s.release("linked")
	s.Must(m.PowerOn(s.Ctx))
	s.WaitQuery(waitVersion(s.Scenario, previousMajor), "SELECT count(*) FROM orders", "1000")

	upgradeSucceeds(s.Scenario, upgrade)
	s.WaitQuery(waitVersion(s.Scenario, newestMajor), "SELECT count(*) FROM orders", "1000")
}
