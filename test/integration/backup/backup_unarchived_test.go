//go:build integration && backups

package backup

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// walCopies returns the files of a segment in a member's pg_wal and among its saved WAL.
func walCopies(m *cluster.Member, segment string) []string {
	kept, _ := filepath.Glob(filepath.Join(m.DataDir(), "pg_wal", segment)) // the patterns are valid
	saved, _ := filepath.Glob(filepath.Join(m.StateDir(), "unarchived_wal", "*", segment))
	return append(kept, saved...)
}

// removeOldWAL lets every member remove the WAL that nothing retains.
func removeOldWAL(s *harness.Scenario, primary *cluster.Member) {
	s.Helper()
	s.CompleteSegment(primary)
	s.CompleteSegment(primary)
	s.SQL(primary, "CHECKPOINT")
	end := s.SQL(primary, "SELECT pg_current_wal_flush_lsn()")
	for _, m := range s.Others(primary) {
		s.WaitRow(m, "WHERE pg_last_wal_replay_lsn() >= '"+end+"'")
		s.SQL(m, "CHECKPOINT")
	}
}

// While the repository is unavailable, the members change roles, restart, and are rewound and cloned.
func TestBackup_KeepsWALUntilArchived(t *testing.T) {
	t.Parallel()
	s := harness.NewBackupScenario(t, cluster.Options{Parameters: map[string]any{"wal_keep_size": "16MB"}}, nil)
	a := s.WaitStable()
	b, c := s.Others(a)[0], s.Others(a)[1]
	s.WaitBackups(1)
	s.Must(s.CreateAppUser(s.Ctx))
	s.SQL(a, "CREATE TABLE acknowledged (); GRANT SELECT ON acknowledged TO "+cluster.AppUser)
	s.ArchiveNow(a)
	archive := filepath.Join(s.Repo, "archive")
	s.Must(os.Chmod(archive, 0))
	s.SQL(a, "INSERT INTO acknowledged DEFAULT VALUES")
	first, rows := s.CompleteSegment(a), 1
	check := func(after string) {
		s.Helper()
		primary := s.WaitStable()
		s.SQL(primary, "INSERT INTO acknowledged DEFAULT VALUES")
		rows++
		removeOldWAL(s.Scenario, primary)
		for _, m := range s.Members {
			if len(walCopies(m, first)) == 0 {
				s.Fatalf("after %s, %s no longer has %s", after, m.Name, first)
			}
		}
	}
	check("the first checkpoints")
	for _, next := range []*cluster.Member{b, a} {
		s.MustPghactl("switchover", "--force", "--candidate", next.Name)
		check("a switchover to " + next.Name)
	}
	for sender := range strings.FieldsSeq(s.SQL(a, "SELECT string_agg(pid::text, ' ') FROM pg_stat_replication")) {
		pid, err := strconv.Atoi(sender)
		s.Must(err)
		s.Must(syscall.Kill(pid, syscall.SIGSTOP)) // the next record must reach no standby
	}
	s.SQL(a, "SELECT pg_logical_emit_message(false, 'test', 'diverged'), pg_switch_wal()")
	s.Must(a.Crash(s.Ctx))
	_, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, a)
	s.Must(err)
	s.Must(a.PowerOn(s.Ctx))
	s.Must(s.WaitEvent(s.Ctx, a, harness.RecoveryTimeout, cluster.JobCompleted("rewind")))
	check("a failover and a rewind")

	// A new clone becomes the leader, and the members that have the WAL are cloned from it.
	s.MustPghactl("reinit", a.Name, "--force", "--wait")
	s.WaitStable()
	s.MustPghactl("switchover", "--force", "--candidate", a.Name)
	for _, m := range []*cluster.Member{b, c} {
		s.WaitStable()
		s.MustPghactl("reinit", m.Name, "--force", "--wait")
	}
	removeOldWAL(s.Scenario, s.WaitStable())
	if copies := walCopies(a, first); len(copies) > 0 {
		t.Fatalf("the leader has the oldest segment: %v", copies)
	}

	s.Must(os.Chmod(archive, 0o750))
	s.ArchiveNow(a)
	s.WaitArchived(first)
	s.Must(s.WaitFor(s.Ctx, harness.BackupTimeout, "the members to supply their WAL", func(context.Context) (bool, string) {
		left, _ := filepath.Glob(filepath.Join(b.StateDir(), "unarchived_wal", "*", "*"))
		more, _ := filepath.Glob(filepath.Join(c.StateDir(), "unarchived_wal", "*", "*"))
		return len(left)+len(more) == 0, fmt.Sprint(left, more)
	}))
	s.WaitOverview("a window without gaps", func(o backupclient.Overview) bool {
		return len(o.Repos[0].Window.Intervals) == 1 && len(o.Repos[0].Window.Gaps) == 0
	})
	probe := fmt.Sprintf("SELECT count(*) = %d FROM public.acknowledged", rows)
	patchBackup(s.Scenario, map[string]any{"verify": map[string]any{"probe": probe, "user": cluster.AppUser, "schedule": "1 2 29 2 *"}})
	s.WaitOutput("1 2 29 2 *", "backup", "list")
	s.MustPghactl("backup", "verify")
	waitReleased(s.Scenario, a, s.ArchiveNow(a))
}

// waitReleased waits until no member keeps a segment.
func waitReleased(s *harness.Scenario, primary *cluster.Member, segment string) {
	s.Helper()
	s.CompleteSegment(primary)
	for _, m := range s.Others(primary) {
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the archive slot of "+m.Name, func(ctx context.Context) (bool, string) {
			at, _ := m.SQL(ctx, "SELECT restart_lsn + 1 FROM pg_replication_slots WHERE slot_name = '"+m.Name+"'")
			name, err := primary.SQL(ctx, "SELECT pg_walfile_name('"+at+"')")
			return err == nil && name > segment, name
		}))
	}
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the removal of "+segment, func(context.Context) (bool, string) {
		removeOldWAL(s, primary)
		var left []string
		for _, m := range s.Members {
			left = append(left, walCopies(m, segment)...)
		}
		return len(left) == 0, fmt.Sprint(left)
	}))
}

// While the repository is unavailable, the primary writes WAL until its volume is full.
func TestBackup_DropWALRevivesFullPrimary(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.NewBackupScenario(t, cluster.Options{
		Names: harness.OnlyPrimary(), Volumes: map[string]int64{"a": 256 << 20},
		Parameters: map[string]any{"max_wal_size": "48MB", "min_wal_size": "32MB", "wal_keep_size": "16MB"},
	}, nil)
	m := s.Members[0]
	s.WaitBackups(1)
	s.WaitOutput("No member", "backup", "drop-wal")
	archive := filepath.Join(s.Repo, "archive")
	s.Must(os.Chmod(archive, 0))
	write := func() error {
		_, err := m.SQLOnce(s.Ctx, "SELECT pg_logical_emit_message(true, 'test', repeat('x', 8 << 20)); CHECKPOINT")
		return err
	}
	for range 6 {
		s.Must(write())
	}
	s.WaitOutput("the volume is full and PostgreSQL stops within", "list")
	checkRefused(s.Scenario, "--force", "backup", "drop-wal")
	s.Log(s.MustPghactl("backup", "drop-wal", "--force"))
	s.WaitCode(m, "archive_gap", true)
	s.WaitOutput("discarded the unarchived WAL of a", "history")

	for n := 0; write() == nil; n++ {
		if n > 64 || m.Reported(cluster.Rule("archive.drop_oldest")) {
			t.Fatal("WAL was dropped without a request")
		}
	}
	s.Must(s.WaitLog(s.Ctx, m, harness.RecoveryTimeout, "PostgreSQL exited"))
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the WAL to be dropped", func(context.Context) (bool, string) {
		out, _ := s.Pghactl("backup", "drop-wal", "--force")
		return strings.Contains(out, "Success"), out
	}))
	s.Must(s.WaitFor(s.Ctx, harness.BackupTimeout, "a commit", func(context.Context) (bool, string) {
		err := write()
		return err == nil, fmt.Sprint(err)
	}))
	s.Must(os.Chmod(archive, 0o750))
	s.WaitBackups(2)
	s.WaitCode(m, "archive_gap", false)
}
