//go:build integration

package storage

import (
	"context"
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// A full disk is a passing obstacle, so it must not turn a rewind into a clone, or delay the rejoin after its end.
func TestDiskSpace_RewindResumesAfterFullDisk(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	const size = 480 << 20
	o := harness.DivergingOptions()
	o.Volumes = map[string]int64{"a": size, "b": size, "c": size}
	s := harness.New(t, o)
	l := s.Diverge()
	// The server frees about a megabyte when it stops, which would be enough for a rewind without new data.
	_, err := l.Successor.SQLOnce(s.Ctx, "CREATE TABLE ballast AS SELECT repeat('x', 1000) FROM generate_series(1, 8000)")
	s.Must(err)
	s.Must(l.Old.Partition(s.Ctx, cluster.FromMembers)) // delays the rewind until the disk is full
	s.Must(l.Old.PowerOn(s.Ctx))
	s.Must(s.WaitEvent(s.Ctx, l.Old, harness.ShortTimeout, cluster.JobStarted("compare")))
	free, err := l.Old.FillVolume()
	s.Must(err)
	s.Must(l.Old.Heal(s.Ctx))
	s.Must(s.WaitLog(s.Ctx, l.Old, harness.RecoveryTimeout, "pg_rewind failed 2 times", "no space left"))
	s.Must(free())
	s.WaitStable()
	s.CheckRejoined(l)
	if !l.Old.Reported(cluster.JobCompleted("rewind")) {
		s.Errorf("%s did not rejoin with pg_rewind", l.Old.Name)
	}
}

// TestDiskSpace_CloneReplacesOldData checks that, on a volume that is more than half full, the old data is deleted to
// make space for a clone, unless that would lose commits without the operator's consent.
func TestDiskSpace_CloneReplacesOldData(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	const size = 480 << 20
	o := harness.DivergingOptions()
	o.Volumes = map[string]int64{"a": size, "b": size, "c": size}
	o.Parameters = map[string]any{
		"max_wal_size": "64MB", "min_wal_size": "32MB", "wal_keep_size": "16MB", "max_slot_wal_keep_size": "64MB",
	}
	s := harness.New(t, o)
	primary := s.WaitStable()
	s.SQL(primary, "CREATE TABLE big (i int, v text)")
	for range 10 { // one statement for all 200 MB can exceed the timeout
		s.SQL(primary, "INSERT INTO big SELECT i, repeat('y', 1000) FROM generate_series(1, 20000) i")
	}
	s.Step("manual reinit", func(s *harness.Scenario) {
		m := s.Standby()
		checkMoreThanHalfFull(s, m)
		s.Reinit(m)
		if !m.Reported(cluster.Rule("space.nothing_lost").With(`"the old data directory"`)) {
			s.Errorf("the old data of %s was not deleted before the clone", m.Name)
		}
	})
	s.Step("diverged primary without pg_rewind", func(s *harness.Scenario) {
		l := s.Diverge()
		checkMoreThanHalfFull(s, l.Old)
		s.Must(l.Old.Reconfigure(func(config map[string]any) {
			config["postgresql"].(map[string]any)["bin_dir"] = s.FailingRewind(l.Old)
		}))
		s.Must(l.Old.PowerOn(s.Ctx))
		s.WaitReported(l.Old, "contains transactions that the leader does not have, and it cannot be preserved during a clone")
		if l.Old.Logged("base backup started") || l.Old.Logged("deleted data", `"the old data directory"`) {
			s.Errorf("%s deleted its data or started a clone that cannot fit", l.Old.Name)
		}
		out, err := s.Pghactl("edit-config", s.Options.Scope, "--force", "-s",
			"postgresql.remove_data_directory_on_diverged_timelines=true")
		s.Logf("%s", out)
		s.Must(err)
		s.WaitStable()
		s.CheckRejoined(l)
		if !l.Old.Reported(cluster.Rule("space.setting").With(`"the old data directory"`)) ||
			!l.Old.Logged("saved diverged WAL") {
			s.Errorf("%s did not delete its data as configured, or did not save the diverged WAL", l.Old.Name)
		}
	})
	s.Step("data directory is a mount point", func(s *harness.Scenario) {
		m := s.Wipe(s.Standby())
		s.Must(os.Mkdir(m.DataDir(), 0o700))
		var owner unix.Stat_t
		s.Must(unix.Stat(m.Volume(), &owner))
		s.Must(unix.Mount("tmpfs", m.DataDir(), "tmpfs", 0,
			fmt.Sprintf("size=%d,mode=0700,uid=%d,gid=%d", 3*size, owner.Uid, owner.Gid)))
		s.Cleanup(func() {
			s.Must(m.Crash(context.Background())) // the test's context is already canceled
			s.Must(unix.Unmount(m.DataDir(), unix.MNT_DETACH))
		})
		s.Must(m.PowerOn(s.Ctx))
		s.WaitStable()
		s.Reinit(m)
		if !m.Logged("deleted data", `"the old data directory"`, "different file systems") {
			s.Errorf("the data in the mount point of %s was not deleted before the clone", m.Name)
		}
	})
}

// checkMoreThanHalfFull checks that a second copy of the data would not fit on the member's volume.
func checkMoreThanHalfFull(s *harness.Scenario, m *cluster.Member) {
	s.Helper()
	var fs unix.Statfs_t
	s.Must(unix.Statfs(m.Volume(), &fs))
	if fs.Bavail > fs.Blocks/2 {
		s.Fatalf("the volume of %s is not half full: %d of %d blocks are free", m.Name, fs.Bavail, fs.Blocks)
	}
}
