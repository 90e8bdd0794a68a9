//go:build integration

package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/cluster"
)

// TestMembersHealWhereThereIsNoSpaceForTwoCopies: on volumes that the data fills by more than half a fresh copy
// takes the place of the old one, unless that would lose something that nobody gave up.
func TestMembersHealWhereThereIsNoSpaceForTwoCopies(t *testing.T) {
	t.Parallel()
	const size = 480 << 20
	s := begin(t, cluster.Options{
		Network: cluster.Namespaces, TTL: 4 * time.Second,
		Volumes:    map[string]int64{"a": size, "b": size, "c": size},
		Parameters: map[string]any{"max_wal_size": "64MB", "min_wal_size": "32MB", "wal_keep_size": "16MB", "max_slot_wal_keep_size": "64MB"},
	})
	_, err := s.settle().SQL(s.ctx, "CREATE TABLE big AS SELECT i, repeat('y', 1000) AS v FROM generate_series(1, 200000) i")
	s.ok(err)
	s.chapter("an operator wants a fresh copy", func(s *story) {
		m := s.standby()
		s.moreThanHalfFull(m)
		s.reinit(m)
		if !m.Logged("old data removed", "space.nothing_lost") {
			s.Errorf("the old data of %s was not removed for the copy", m.Name)
		}
	})
	s.chapter("a primary with rows of its own, and no pg_rewind", func(s *story) {
		l := s.diverge()
		s.moreThanHalfFull(l.old)
		s.ok(l.old.Reconfigure(func(config map[string]any) {
			config["postgresql"].(map[string]any)["bin_dir"] = s.withoutRewind(l.old)
		}))
		s.ok(l.old.Start())
		s.says(l.old, "holds transactions that the leader does not have, and there is no room for a fresh copy")
		if l.old.Logged("clone started") || l.old.Logged("old data removed") {
			s.Errorf("%s gave its data up, or loaded its source, for nothing", l.old.Name)
		}
		out, err := s.Pghactl("edit-config", s.Options.Scope, "--force", "-s", "postgresql.remove_data_directory_on_diverged_timelines=true")
		s.Logf("%s", out)
		s.ok(err)
		s.settle()
		s.follows(l)
		if !l.old.Logged("old data removed", "space.setting") || !l.old.Logged("the WAL of what is lost is kept") {
			s.Errorf("%s did not do as the setting says, or kept nothing of what was lost", l.old.Name)
		}
	})
	s.chapter("a data directory that is a mount point", func(s *story) {
		m := s.wipe(s.standby())
		s.ok(os.Mkdir(m.DataDir(), 0o700))
		var owner unix.Stat_t
		s.ok(unix.Stat(m.Volume(), &owner))
		s.ok(unix.Mount("tmpfs", m.DataDir(), "tmpfs", 0, fmt.Sprintf("size=%d,mode=0700,uid=%d,gid=%d", 3*size, owner.Uid, owner.Gid)))
		s.Cleanup(func() {
			s.ok(m.PowerOff(context.Background())) // the test's own context has ended
			s.ok(unix.Unmount(m.DataDir(), unix.MNT_DETACH))
		})
		s.ok(m.Start())
		s.settle()
		s.reinit(m)
		if !m.Logged("old data removed", "different file systems") {
			s.Errorf("the data in the mount point of %s was not removed for the copy", m.Name)
		}
	})
}

// moreThanHalfFull checks that a second copy could not fit.
func (s *story) moreThanHalfFull(m *cluster.Member) {
	s.Helper()
	var fs unix.Statfs_t
	s.ok(unix.Statfs(m.Volume(), &fs))
	if fs.Bavail > fs.Blocks/2 {
		s.Fatalf("the volume of %s is not half full: %d of %d blocks are free", m.Name, fs.Bavail, fs.Blocks)
	}
}

// reinit has a member cloned anew and waits until it streams again.
func (s *story) reinit(m *cluster.Member) {
	s.Helper()
	before, err := os.Stat(filepath.Join(m.DataDir(), "PG_VERSION"))
	s.ok(err)
	s.MarkLogs()
	out, err := s.Pghactl("reinit", s.Options.Scope, m.Name, "--force")
	s.Logf("%s", out)
	s.ok(err)
	s.ok(s.WaitLog(s.ctx, m, healTime, "job done", `"clone"`))
	s.settle()
	after, err := os.Stat(filepath.Join(m.DataDir(), "PG_VERSION"))
	s.ok(err)
	if os.SameFile(before, after) {
		s.Errorf("%s has the data that it had", m.Name)
	}
}
