//go:build integration && backups

package backup

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// laggingRepository is a pgBackRest repository with a hand-written archive_command, which can be held up per member.
type laggingRepository struct{ dir string }

func (r laggingRepository) config(member string) string { return filepath.Join(r.dir, member+".conf") }

func (r laggingRepository) hold(m *cluster.Member) string { return r.config(m.Name) + ".hold" }

func (r laggingRepository) options(t *testing.T) cluster.Options {
	var o cluster.Options
	o.Parameters = map[string]any{
		"archive_mode": "on", "wal_keep_size": "16MB",
		"archive_command": `test ! -e "$PGBACKREST_CONFIG.hold" && pgbackrest --stanza=main archive-push %p`,
	}
	o.Env = func(member string) []string { return []string{"PGBACKREST_CONFIG=" + r.config(member)} }
	o.Config = func(member string, file map[string]any) {
		pg := file["postgresql"].(map[string]any)
		_, port, _ := strings.Cut(pg["listen"].(string), ":")
		text := fmt.Sprintf("[global]\nrepo1-path=%s/repo\nlock-path=%[1]s/lock\nlog-path=%[1]s\nstart-fast=y\n"+
			"compress-type=lz4\nrepo1-retention-full=1\n[main]\npg1-path=%s\npg1-port=%s\npg1-socket-path=%s\n",
			r.dir, pg["data_dir"], port, pg["parameters"].(map[string]any)["unix_socket_directories"])
		if err := os.WriteFile(r.config(member), []byte(text), 0o644); err != nil {
			t.Error(err)
		}
	}
	return o
}

func (r laggingRepository) run(s *harness.Scenario, m *cluster.Member, args ...string) {
	s.Helper()
	pgtest.Run(s.T, "pgbackrest", append([]string{"--config=" + r.config(m.Name), "--stanza=main"}, args...)...)
}

// restoredRows restores the latest state with pgBackRest alone, and returns the result of the query.
func (r laggingRepository) restoredRows(s *harness.Scenario, m *cluster.Member, query string) string {
	s.Helper()
	data, port := filepath.Join(r.dir, "restored"), strconv.Itoa(pgtest.FreePort(s.T))
	r.run(s, m, "restore", "--pg1-path="+data, "--archive-mode=off")
	server := pgtest.Launch(s.T, filepath.Join(pgtest.BinDir(s.T), "postgres"), []string{
		"-D", data, "--port=" + port, "--listen_addresses=", "--unix_socket_directories=" + r.dir, "--fsync=off",
		"--hba_file=" + filepath.Join(r.dir, "pg_hba.conf"), "--synchronous_standby_names=",
	}, []string{"PATH=" + os.Getenv("PATH")})
	dsn := "user=postgres dbname=postgres host=" + r.dir + " port=" + port
	s.Must(s.WaitFor(s.Ctx, 2*harness.RecoveryTimeout, "the recovery to end", func(ctx context.Context) (bool, string) {
		done, err := pgtest.Query(ctx, dsn, "SELECT 1 WHERE NOT pg_is_in_recovery()")
		return done == "1", fmt.Sprint(err, server.Log())
	}))
	rows, err := pgtest.Query(s.Ctx, dsn, query)
	s.Must(err)
	server.Stop()
	s.Must(os.RemoveAll(data))
	return rows
}

// TestBackup_LostPrimariesLeaveNoGap destroys ten primaries while their archiver is several segments behind and the
// standbys have made restartpoints. No restore_command is configured.
func TestBackup_LostPrimariesLeaveNoGap(t *testing.T) {
	t.Parallel()
	r := laggingRepository{pgtest.Dir(t)}
	if err := os.WriteFile(filepath.Join(r.dir, "pg_hba.conf"), []byte("local all all trust\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	s := harness.New(t, r.options(t))
	p := s.WaitStable()
	r.run(s, p, "stanza-create")
	s.SQL(p, "CREATE TABLE acknowledged (id serial)")
	r.run(s, p, "backup")
	const waiting = "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'"
	const rounds, segments = 10, 3
	for round := 1; round <= rounds; round++ {
		old := s.WaitStable()
		s.Must(os.WriteFile(r.hold(old), nil, 0o644))
		for range segments {
			s.SQL(old, "INSERT INTO acknowledged DEFAULT VALUES")
			s.SQL(old, "SELECT pg_switch_wal()")
			for _, m := range append([]*cluster.Member{old}, s.Others(old)...) {
				s.SQL(m, "CHECKPOINT")
			}
		}
		s.SQL(old, "INSERT INTO acknowledged DEFAULT VALUES")
		if n, _ := strconv.Atoi(s.SQL(old, waiting)); n < segments {
			t.Fatalf("round %d: only %d files wait for the archiver", round, n)
		}
		s.Must(old.Crash(s.Ctx))
		s.Must(os.RemoveAll(old.DataDir()))
		s.Must(os.Remove(r.hold(old)))
		p, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
		s.Must(err)
		s.SQL(p, "SELECT pg_switch_wal()")
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the archiver of "+p.Name, func(ctx context.Context) (bool, string) {
			n, err := p.SQL(ctx, waiting)
			return n == "0", fmt.Sprint(n, err)
		}))
		s.Must(old.PowerOn(s.Ctx))
		if got, want := r.restoredRows(s, p, "SELECT count(*) FROM acknowledged"), round*(segments+1); got != strconv.Itoa(want) {
			t.Fatalf("round %d: the restore has %s of %d acknowledged rows", round, got, want)
		}
	}
}

// The archiver of the primary has a backlog, and is suspended in the middle of it, when PostgreSQL crashes.
func TestBackup_AsynchronousArchiverLeavesNoGap(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.NewBackupScenario(t, cluster.Options{}, nil)
	old := s.WaitStable()
	s.WaitBackups(1)
	s.Must(s.CreateAppUser(s.Ctx))
	s.SQL(old, "CREATE TABLE acknowledged (filler text)")
	s.SQL(old, "GRANT SELECT ON acknowledged TO "+cluster.AppUser)
	rows := 0
	write := func() {
		s.SQL(old, "INSERT INTO acknowledged SELECT string_agg(md5(random()::text), '') FROM generate_series(1, 100000)")
		s.SQL(old, "SELECT pg_switch_wal()")
		rows++
	}
	var archiver cluster.Process
	s.Must(s.WaitFor(s.Ctx, harness.BackupTimeout, "an asynchronous archiver", func(context.Context) (bool, string) {
		write()
		archiver = suspendArchiver(s.Scenario, old)
		return archiver.PID != 0, ""
	}))
	for range 4 {
		write()
	}
	s.Must(old.Kill9(s.Ctx, cluster.Postmaster))
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the end of the old archiver", func(context.Context) (bool, string) {
		return !archiver.Alive(), archiver.String()
	}))
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "a new timeline", func(context.Context) (bool, string) {
		if s.WaitStable() == old { // it has recovered from the crash in time
			s.MustPghactl("switchover", "--force")
		}
		return s.WaitStable() != old, ""
	}))
	s.ArchiveNow(s.WaitStable())
	s.WaitOverview("a window without gaps", func(o backupclient.Overview) bool {
		return len(o.Repos[0].Window.Intervals) == 1 && len(o.Repos[0].Window.Gaps) == 0
	})
	probe := fmt.Sprintf("SELECT count(*) = %d FROM public.acknowledged", rows)
	patchBackup(s.Scenario, map[string]any{"verify": map[string]any{"probe": probe, "user": cluster.AppUser, "schedule": "1 2 29 2 *"}})
	s.WaitOutput("1 2 29 2 *", "backup", "list")
	s.MustPghactl("backup", "verify")
}

// suspendArchiver stops pgBackRest's background process of a member, if one appears within a second.
func suspendArchiver(s *harness.Scenario, m *cluster.Member) (stopped cluster.Process) {
	_ = s.WaitFor(s.Ctx, time.Second, "the archiver", func(context.Context) (bool, string) {
		all, err := m.Processes(cluster.Helper)
		s.Must(err)
		for _, p := range all {
			if slices.Contains(p.Args, "archive-push:async") && syscall.Kill(p.PID, syscall.SIGSTOP) == nil {
				stopped = p
			}
		}
		return stopped.PID != 0, ""
	})
	return stopped
}
