//go:build integration && backups

package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/test/cluster"
)

// walCopies returns the files of a segment in a member's pg_wal and among its saved WAL.
func walCopies(m *cluster.Member, segment string) []string {
	kept, _ := filepath.Glob(filepath.Join(m.DataDir(), "pg_wal", segment)) // the patterns are valid
	saved, _ := filepath.Glob(filepath.Join(m.StateDir(), "unarchived_wal", "*", segment))
	return append(kept, saved...)
}

// removeOldWAL lets every member remove the WAL that nothing retains.
func (s *scenario) removeOldWAL(primary *cluster.Member) {
	s.Helper()
	s.completeSegment(primary)
	s.completeSegment(primary)
	s.sql(primary, "CHECKPOINT")
	end := s.sql(primary, "SELECT pg_current_wal_flush_lsn()")
	for _, m := range s.Others(primary) {
		s.waitRow(m, "WHERE pg_last_wal_replay_lsn() >= '"+end+"'")
		s.sql(m, "CHECKPOINT")
	}
}

// While the repository is unavailable, the members change roles, restart, and are rewound and cloned.
func TestBackup_KeepsWALUntilArchived(t *testing.T) {
	t.Parallel()
	s := newBackupScenario(t, cluster.Options{Parameters: map[string]any{"wal_keep_size": "16MB"}}, nil)
	a := s.waitStable()
	b, c := s.Others(a)[0], s.Others(a)[1]
	s.waitBackups(1)
	s.must(s.CreateAppUser(s.ctx))
	s.sql(a, "CREATE TABLE acknowledged (); GRANT SELECT ON acknowledged TO "+cluster.AppUser)
	s.archiveNow(a)
	archive := filepath.Join(s.repo, "archive")
	s.must(os.Chmod(archive, 0))
	s.sql(a, "INSERT INTO acknowledged DEFAULT VALUES")
	first, rows := s.completeSegment(a), 1
	check := func(after string) {
		s.Helper()
		primary := s.waitStable()
		s.sql(primary, "INSERT INTO acknowledged DEFAULT VALUES")
		rows++
		s.removeOldWAL(primary)
		for _, m := range s.Members {
			if len(walCopies(m, first)) == 0 {
				s.Fatalf("after %s, %s no longer has %s", after, m.Name, first)
			}
		}
	}
	check("the first checkpoints")
	for _, next := range []*cluster.Member{b, a} {
		s.mustPghactl("switchover", "--force", "--candidate", next.Name)
		check("a switchover to " + next.Name)
	}
	for sender := range strings.FieldsSeq(s.sql(a, "SELECT string_agg(pid::text, ' ') FROM pg_stat_replication")) {
		pid, err := strconv.Atoi(sender)
		s.must(err)
		s.must(syscall.Kill(pid, syscall.SIGSTOP)) // the next record must reach no standby
	}
	s.sql(a, "SELECT pg_logical_emit_message(false, 'test', 'diverged'), pg_switch_wal()")
	s.must(a.Crash(s.ctx))
	_, err := s.WaitPrimary(s.ctx, promoteTimeout, a)
	s.must(err)
	s.must(a.PowerOn(s.ctx))
	s.must(s.WaitEvent(s.ctx, a, recoveryTimeout, cluster.JobCompleted("rewind")))
	check("a failover and a rewind")

	// A new clone becomes the leader, and the members that have the WAL are cloned from it.
	s.mustPghactl("reinit", a.Name, "--force", "--wait")
	s.waitStable()
	s.mustPghactl("switchover", "--force", "--candidate", a.Name)
	for _, m := range []*cluster.Member{b, c} {
		s.waitStable()
		s.mustPghactl("reinit", m.Name, "--force", "--wait")
	}
	s.removeOldWAL(s.waitStable())
	if copies := walCopies(a, first); len(copies) > 0 {
		t.Fatalf("the leader has the oldest segment: %v", copies)
	}

	s.must(os.Chmod(archive, 0o750))
	s.archiveNow(a)
	s.waitArchived(first)
	s.must(s.WaitFor(s.ctx, backupTimeout, "the members to supply their WAL", func(context.Context) (bool, string) {
		left, _ := filepath.Glob(filepath.Join(b.StateDir(), "unarchived_wal", "*", "*"))
		more, _ := filepath.Glob(filepath.Join(c.StateDir(), "unarchived_wal", "*", "*"))
		return len(left)+len(more) == 0, fmt.Sprint(left, more)
	}))
	s.waitOverview("a window without gaps", func(o backup.Overview) bool {
		return len(o.Repos[0].Window.Intervals) == 1 && len(o.Repos[0].Window.Gaps) == 0
	})
	probe := fmt.Sprintf("SELECT count(*) = %d FROM public.acknowledged", rows)
	s.patchBackup(map[string]any{"verify": map[string]any{"probe": probe, "user": cluster.AppUser, "schedule": "1 2 29 2 *"}})
	s.waitOutput("1 2 29 2 *", "backup", "list")
	s.mustPghactl("backup", "verify")
	s.waitReleased(a, s.archiveNow(a))
}

// waitReleased waits until no member keeps a segment.
func (s *scenario) waitReleased(primary *cluster.Member, segment string) {
	s.Helper()
	s.completeSegment(primary)
	for _, m := range s.Others(primary) {
		s.must(s.WaitFor(s.ctx, recoveryTimeout, "the archive slot of "+m.Name, func(ctx context.Context) (bool, string) {
			at, _ := m.SQL(ctx, "SELECT restart_lsn + 1 FROM pg_replication_slots WHERE slot_name = '"+m.Name+"'")
			name, err := primary.SQL(ctx, "SELECT pg_walfile_name('"+at+"')")
			return err == nil && name > segment, name
		}))
	}
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "the removal of "+segment, func(context.Context) (bool, string) {
		s.removeOldWAL(primary)
		var left []string
		for _, m := range s.Members {
			left = append(left, walCopies(m, segment)...)
		}
		return len(left) == 0, fmt.Sprint(left)
	}))
}

// While the repository is unavailable, the primary writes WAL until its volume is full.
func TestBackup_DropWALRevivesFullPrimary(t *testing.T) {
	t.Parallel()
	s := newBackupScenario(t, cluster.Options{
		Names: onlyPrimary(), Volumes: map[string]int64{"a": 256 << 20},
		Parameters: map[string]any{"max_wal_size": "48MB", "min_wal_size": "32MB", "wal_keep_size": "16MB"},
	}, nil)
	m := s.Members[0]
	s.waitBackups(1)
	s.waitOutput("No member", "backup", "drop-wal")
	archive := filepath.Join(s.repo, "archive")
	s.must(os.Chmod(archive, 0))
	write := func() error {
		_, err := m.SQLOnce(s.ctx, "SELECT pg_logical_emit_message(true, 'test', repeat('x', 8 << 20)); CHECKPOINT")
		return err
	}
	for range 6 {
		s.must(write())
	}
	s.waitOutput("the volume is full and PostgreSQL stops within", "list")
	s.checkRefused("--force", "backup", "drop-wal")
	s.Log(s.mustPghactl("backup", "drop-wal", "--force"))
	s.waitCode(m, "archive_gap", true)
	s.waitOutput("discarded the unarchived WAL of a", "history")

	for n := 0; write() == nil; n++ {
		if n > 64 || m.Reported(cluster.Rule("archive.drop_oldest")) {
			t.Fatal("WAL was dropped without a request")
		}
	}
	s.must(s.WaitLog(s.ctx, m, recoveryTimeout, "PostgreSQL exited"))
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "the WAL to be dropped", func(context.Context) (bool, string) {
		out, _ := s.Pghactl("backup", "drop-wal", "--force")
		return strings.Contains(out, "Success"), out
	}))
	s.must(s.WaitFor(s.ctx, backupTimeout, "a commit", func(context.Context) (bool, string) {
		err := write()
		return err == nil, fmt.Sprint(err)
	}))
	s.must(os.Chmod(archive, 0o750))
	s.waitBackups(2)
	s.waitCode(m, "archive_gap", false)
}
