//go:build integration

package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/cluster"
)

// A full disk is a passing obstacle, so it must not turn a rewind into a clone, or delay the rejoin after its end.
func TestDiskSpace_RewindResumesAfterFullDisk(t *testing.T) {
	t.Parallel()
	const size = 480 << 20
	o := divergingOptions()
	o.Volumes = map[string]int64{"a": size, "b": size, "c": size}
	s := newScenario(t, o)
	l := s.diverge()
	// The server frees about a megabyte when it stops, which would be enough for a rewind without new data.
	_, err := l.successor.SQLOnce(s.ctx, "CREATE TABLE ballast AS SELECT repeat('x', 1000) FROM generate_series(1, 8000)")
	s.must(err)
	s.must(l.old.Partition(s.ctx, cluster.FromMembers)) // delays the rewind until the disk is full
	s.must(l.old.PowerOn(s.ctx))
	s.must(s.WaitEvent(s.ctx, l.old, shortTimeout, cluster.JobStarted("compare")))
	free, err := l.old.FillVolume()
	s.must(err)
	s.must(l.old.Heal(s.ctx))
	s.must(s.WaitLog(s.ctx, l.old, recoveryTimeout, "pg_rewind failed 2 times", "no space left"))
	s.must(free())
	s.waitStable()
	s.checkRejoined(l)
	if !l.old.Reported(cluster.JobCompleted("rewind")) {
		s.Errorf("%s did not rejoin with pg_rewind", l.old.Name)
	}
}

// TestDiskSpace_CloneReplacesOldData checks that, on a volume that is more than half full, the old data is deleted to
// make space for a clone, unless that would lose commits without the operator's consent.
func TestDiskSpace_CloneReplacesOldData(t *testing.T) {
	t.Parallel()
	const size = 480 << 20
	o := divergingOptions()
	o.Volumes = map[string]int64{"a": size, "b": size, "c": size}
	o.Parameters = map[string]any{
		"max_wal_size": "64MB", "min_wal_size": "32MB", "wal_keep_size": "16MB", "max_slot_wal_keep_size": "64MB",
	}
	s := newScenario(t, o)
	primary := s.waitStable()
	s.sql(primary, "CREATE TABLE big (i int, v text)")
	for range 10 { // one statement for all 200 MB can exceed the timeout
		s.sql(primary, "INSERT INTO big SELECT i, repeat('y', 1000) FROM generate_series(1, 20000) i")
	}
	s.step("manual reinit", func(s *scenario) {
		m := s.standby()
		s.checkMoreThanHalfFull(m)
		s.reinit(m)
		if !m.Reported(cluster.Rule("space.nothing_lost").With(`"the old data directory"`)) {
			s.Errorf("the old data of %s was not deleted before the clone", m.Name)
		}
	})
	s.step("diverged primary without pg_rewind", func(s *scenario) {
		l := s.diverge()
		s.checkMoreThanHalfFull(l.old)
		s.must(l.old.Reconfigure(func(config map[string]any) {
			config["postgresql"].(map[string]any)["bin_dir"] = s.failingRewind(l.old)
		}))
		s.must(l.old.PowerOn(s.ctx))
		s.waitReported(l.old, "contains transactions that the leader does not have, and it cannot be preserved during a clone")
		if l.old.Logged("base backup started") || l.old.Logged("deleted data", `"the old data directory"`) {
			s.Errorf("%s deleted its data or started a clone that cannot fit", l.old.Name)
		}
		out, err := s.Pghactl("edit-config", s.Options.Scope, "--force", "-s",
			"postgresql.remove_data_directory_on_diverged_timelines=true")
		s.Logf("%s", out)
		s.must(err)
		s.waitStable()
		s.checkRejoined(l)
		if !l.old.Reported(cluster.Rule("space.setting").With(`"the old data directory"`)) ||
			!l.old.Logged("saved diverged WAL") {
			s.Errorf("%s did not delete its data as configured, or did not save the diverged WAL", l.old.Name)
		}
	})
	s.step("data directory is a mount point", func(s *scenario) {
		m := s.wipe(s.standby())
		s.must(os.Mkdir(m.DataDir(), 0o700))
		var owner unix.Stat_t
		s.must(unix.Stat(m.Volume(), &owner))
		s.must(unix.Mount("tmpfs", m.DataDir(), "tmpfs", 0,
			fmt.Sprintf("size=%d,mode=0700,uid=%d,gid=%d", 3*size, owner.Uid, owner.Gid)))
		s.Cleanup(func() {
			s.must(m.Crash(context.Background())) // the test's context is already canceled
			s.must(unix.Unmount(m.DataDir(), unix.MNT_DETACH))
		})
		s.must(m.PowerOn(s.ctx))
		s.waitStable()
		s.reinit(m)
		if !m.Logged("deleted data", `"the old data directory"`, "different file systems") {
			s.Errorf("the data in the mount point of %s was not deleted before the clone", m.Name)
		}
	})
}

// checkMoreThanHalfFull checks that a second copy of the data would not fit on the member's volume.
func (s *scenario) checkMoreThanHalfFull(m *cluster.Member) {
	s.Helper()
	var fs unix.Statfs_t
	s.must(unix.Statfs(m.Volume(), &fs))
	if fs.Bavail > fs.Blocks/2 {
		s.Fatalf("the volume of %s is not half full: %d of %d blocks are free", m.Name, fs.Bavail, fs.Blocks)
	}
}

// reinit reinitializes a member and waits until it is streaming again.
func (s *scenario) reinit(m *cluster.Member) {
	s.Helper()
	before, err := os.Stat(filepath.Join(m.DataDir(), "PG_VERSION"))
	s.must(err)
	s.MarkLogs()
	out, err := s.Pghactl("reinit", s.Options.Scope, m.Name, "--force")
	s.Logf("%s", out)
	s.must(err)
	s.must(s.WaitEvent(s.ctx, m, recoveryTimeout, cluster.JobCompleted("clone")))
	s.waitStable()
	after, err := os.Stat(filepath.Join(m.DataDir(), "PG_VERSION"))
	s.must(err)
	if os.SameFile(before, after) {
		s.Errorf("the data directory of %s was not replaced", m.Name)
	}
}
