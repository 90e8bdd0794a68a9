//go:build integration && backups

package integration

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

	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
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

func (r laggingRepository) run(s *scenario, m *cluster.Member, args ...string) {
	s.Helper()
	pgtest.Run(s.T, "pgbackrest", append([]string{"--config=" + r.config(m.Name), "--stanza=main"}, args...)...)
}

// restoredRows restores the latest state with pgBackRest alone, and returns the result of the query.
func (r laggingRepository) restoredRows(s *scenario, m *cluster.Member, query string) string {
	s.Helper()
	data, port := filepath.Join(r.dir, "restored"), strconv.Itoa(pgtest.FreePort(s.T))
	r.run(s, m, "restore", "--pg1-path="+data, "--archive-mode=off")
	server := pgtest.Launch(s.T, filepath.Join(pgtest.BinDir(s.T), "postgres"), []string{
		"-D", data, "--port=" + port, "--listen_addresses=", "--unix_socket_directories=" + r.dir, "--fsync=off",
		"--hba_file=" + filepath.Join(r.dir, "pg_hba.conf"), "--synchronous_standby_names=",
	}, []string{"PATH=" + os.Getenv("PATH")})
	dsn := "user=postgres dbname=postgres host=" + r.dir + " port=" + port
	s.must(s.WaitFor(s.ctx, 2*recoveryTimeout, "the recovery to end", func(ctx context.Context) (bool, string) {
		done, err := pgtest.Query(ctx, dsn, "SELECT 1 WHERE NOT pg_is_in_recovery()")
		return done == "1", fmt.Sprint(err, server.Log())
	}))
	rows, err := pgtest.Query(s.ctx, dsn, query)
	s.must(err)
	server.Stop()
	s.must(os.RemoveAll(data))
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
	s := newScenario(t, r.options(t))
	p := s.waitStable()
	r.run(s, p, "stanza-create")
	s.sql(p, "CREATE TABLE acknowledged (id serial)")
	r.run(s, p, "backup")
	const waiting = "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'"
	const rounds, segments = 10, 3
	for round := 1; round <= rounds; round++ {
		old := s.waitStable()
		s.must(os.WriteFile(r.hold(old), nil, 0o644))
		for range segments {
			s.sql(old, "INSERT INTO acknowledged DEFAULT VALUES")
			s.sql(old, "SELECT pg_switch_wal()")
			for _, m := range append([]*cluster.Member{old}, s.Others(old)...) {
				s.sql(m, "CHECKPOINT")
			}
		}
		s.sql(old, "INSERT INTO acknowledged DEFAULT VALUES")
		if n, _ := strconv.Atoi(s.sql(old, waiting)); n < segments {
			t.Fatalf("round %d: only %d files wait for the archiver", round, n)
		}
		s.must(old.Crash(s.ctx))
		s.must(os.RemoveAll(old.DataDir()))
		s.must(os.Remove(r.hold(old)))
		p, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
		s.must(err)
		s.sql(p, "SELECT pg_switch_wal()")
		s.must(s.WaitFor(s.ctx, recoveryTimeout, "the archiver of "+p.Name, func(ctx context.Context) (bool, string) {
			n, err := p.SQL(ctx, waiting)
			return n == "0", fmt.Sprint(n, err)
		}))
		s.must(old.PowerOn(s.ctx))
		if got, want := r.restoredRows(s, p, "SELECT count(*) FROM acknowledged"), round*(segments+1); got != strconv.Itoa(want) {
			t.Fatalf("round %d: the restore has %s of %d acknowledged rows", round, got, want)
		}
	}
}

// The archiver of the primary has a backlog, and is suspended in the middle of it, when PostgreSQL crashes.
func TestBackup_AsynchronousArchiverLeavesNoGap(t *testing.T) {
	t.Parallel()
	s := newBackupScenario(t, cluster.Options{}, nil)
	old := s.waitStable()
	s.waitBackups(1)
	s.must(s.CreateAppUser(s.ctx))
	s.sql(old, "CREATE TABLE acknowledged (filler text)")
	s.sql(old, "GRANT SELECT ON acknowledged TO "+cluster.AppUser)
	rows := 0
	write := func() {
		s.sql(old, "INSERT INTO acknowledged SELECT string_agg(md5(random()::text), '') FROM generate_series(1, 100000)")
		s.sql(old, "SELECT pg_switch_wal()")
		rows++
	}
	var archiver cluster.Process
	s.must(s.WaitFor(s.ctx, backupTimeout, "an asynchronous archiver", func(context.Context) (bool, string) {
		write()
		archiver = s.suspendArchiver(old)
		return archiver.PID != 0, ""
	}))
	for range 4 {
		write()
	}
	s.must(old.Kill9(s.ctx, cluster.Postmaster))
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "the end of the old archiver", func(context.Context) (bool, string) {
		return !archiver.Alive(), archiver.String()
	}))
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "a new timeline", func(context.Context) (bool, string) {
		if s.waitStable() == old { // it has recovered from the crash in time
			s.mustPghactl("switchover", "--force")
		}
		return s.waitStable() != old, ""
	}))
	s.archiveNow(s.waitStable())
	s.waitOverview("a window without gaps", func(o backup.Overview) bool {
		return len(o.Repos[0].Window.Intervals) == 1 && len(o.Repos[0].Window.Gaps) == 0
	})
	probe := fmt.Sprintf("SELECT count(*) = %d FROM public.acknowledged", rows)
	s.patchBackup(map[string]any{"verify": map[string]any{"probe": probe, "user": cluster.AppUser, "schedule": "1 2 29 2 *"}})
	s.waitOutput("1 2 29 2 *", "backup", "list")
	s.mustPghactl("backup", "verify")
}

// suspendArchiver stops pgBackRest's background process of a member, if one appears within a second.
func (s *scenario) suspendArchiver(m *cluster.Member) (stopped cluster.Process) {
	_ = s.WaitFor(s.ctx, time.Second, "the archiver", func(context.Context) (bool, string) {
		all, err := m.Processes(cluster.Helper)
		s.must(err)
		for _, p := range all {
			if slices.Contains(p.Args, "archive-push:async") && syscall.Kill(p.PID, syscall.SIGSTOP) == nil {
				stopped = p
			}
		}
		return stopped.PID != 0, ""
	})
	return stopped
}
