//go:build integration && backups

package backup

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/pgha/pgha/internal/api/dumpapi"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// backupWorker returns the PID of a member's backup worker.
func backupWorker(s *harness.Scenario, m *cluster.Member) int {
	s.Helper()
	helpers, err := m.Processes(cluster.Helper)
	s.Must(err)
	i := slices.IndexFunc(helpers, func(p cluster.Process) bool { return slices.Contains(p.Args, "backup-worker") })
	if i < 0 {
		s.Fatalf("%s has no backup worker", m.Name)
	}
	return helpers[i].PID
}

// backUpOn takes a backup, and checks which member it came from.
func backUpOn(s *harness.Scenario, m *cluster.Member, args ...string) {
	s.Helper()
	out := s.MustPghactl(append([]string{"backup", "now"}, args...)...)
	if s.Log(out); !strings.Contains(out, " on "+m.Name+" and ") {
		s.Fatalf("the backup did not run on %s", m.Name)
	}
}

func patchBackup(s *harness.Scenario, section map[string]any) {
	s.Helper()
	s.Patch(map[string]any{"pgha": map[string]any{"backup": section}})
}

func TestBackup_FromStandby(t *testing.T) {
	t.Parallel()
	s := harness.NewBackupScenario(t, cluster.Options{Names: oneStandby()}, nil)
	primary, standby := s.WaitStable(), s.Standby()
	s.WaitBackups(1)
	s.Step("full and incremental backups can be restored", func(s *harness.Scenario) {
		s.SQL(primary, "CREATE ROLE reader LOGIN; CREATE TABLE t AS SELECT generate_series(1, 1000) n; GRANT SELECT ON t TO reader")
		s.SQL(primary, "GRANT CONNECT ON DATABASE postgres TO reader")
		patchBackup(s, map[string]any{"verify": map[string]any{"user": "reader", "probe": "SELECT count(*) = 2000 FROM public.t"}})
		backUpOn(s, standby)
		s.SQL(primary, "INSERT INTO t TABLE t")
		backUpOn(s, standby, "--type", "incremental")
		s.ArchiveNow(primary)
		s.MustPghactl("backup", "verify")
	})
	s.Step("a failure falls back to the primary and is reported", func(s *harness.Scenario) {
		// This also proves that the port is closed between backups.
		taken, err := net.Listen("tcp", fmt.Sprint(primary.Address, ":", config.Default().Pgha.BackupPort))
		s.Must(err)
		defer taken.Close()
		backUpOn(s, primary, "--type", "incremental")
		s.WaitProblem(primary, "ran on the primary, because it failed on "+standby.Name)
		out, _ := s.Pghactl("list")
		s.Log("\n" + out)
	})
	s.Step("a standby that does not replay is not used", func(s *harness.Scenario) {
		s.SQL(standby, "SELECT pg_wal_replay_pause()")
		backUpOn(s, primary, "--type", "incremental")
		s.SQL(standby, "SELECT pg_wal_replay_resume()")
		if why := primary.Why(s.Ctx); strings.Contains(why, "ran on the primary") {
			s.Errorf("the problem remains: %s", why)
		}
	})
	s.Step("the setting selects the primary", func(s *harness.Scenario) {
		patchBackup(s, map[string]any{"from": "primary", "verify": map[string]any{"schedule": "1 2 3 4 *"}})
		s.WaitOutput("1 2 3 4 *", "backup", "list")
		backUpOn(s, primary, "--type", "incremental")
	})
}

func TestBackup_FromStandbyInterrupted(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s3 := newFaultyS3(t)
	s := harness.New(t, s3.options(cluster.Options{}))
	// interrupt passes fault the standby that is copying.
	interrupt := func(s *harness.Scenario, fault func(primary, source *cluster.Member) *cluster.Member) []feature.Record {
		return s3.interruptBackup(s, func(primary *cluster.Member) *cluster.Member {
			var name string
			s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "a backup on a standby", func(context.Context) (found bool, _ string) {
				all := backupOperations(s, primary)
				_, name, found = strings.Cut(all[len(all)-1].Progress.Message, "backup on ")
				return found, fmt.Sprintf("%+v", all[len(all)-1].Progress)
			}))
			return fault(primary, s.Member(name))
		})
	}
	successor := func(s *harness.Scenario, old *cluster.Member) *cluster.Member {
		next, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
		s.Must(err)
		return next
	}
	s.Step("the leader's agent restarts", func(s *harness.Scenario) {
		records := interrupt(s, func(primary, _ *cluster.Member) *cluster.Member {
			checkNoSecret(s, s3Key, s3Secret)
			s.RestartAgent(primary)
			return primary
		})
		if len(records) != 1 || records[0].Attempts != 2 || records[0].Status != feature.Succeeded {
			s.Errorf("want one operation with two attempts, got %+v", records)
		}
	})
	s.Step("the standby's agent restarts", func(s *harness.Scenario) {
		records := interrupt(s, func(primary, source *cluster.Member) *cluster.Member {
			s.RestartAgent(source)
			return primary
		})
		if len(records) != 1 || !strings.Contains(string(records[0].Result), backup.MemberAnnotation+`":"`+records[0].Member) {
			s.Errorf("want one operation that ends on the primary, got %+v", records)
		}
	})
	s.Step("the standby is promoted by a switchover", func(s *harness.Scenario) {
		checkRepeatedOnce(s, interrupt(s, func(primary, source *cluster.Member) *cluster.Member {
			s.MustPghactl("switchover", "--force", "--candidate", source.Name)
			return successor(s, primary)
		}))
	})
	s.Step("the leader is lost without closing its connections", func(s *harness.Scenario) {
		checkRepeatedOnce(s, interrupt(s, func(primary, _ *cluster.Member) *cluster.Member {
			s.Must(primary.Freeze(s.Ctx, cluster.Node))
			next := successor(s, primary)
			s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the standby to stop", func(context.Context) (bool, string) {
				return s3.stalled.Load() == 0, ""
			}))
			s.Must(primary.Crash(s.Ctx))
			return next
		}))
	})
}

func TestBackup_DumpFromStandby(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	o := cluster.Options{Names: oneStandby(), Parameters: map[string]any{
		"max_standby_streaming_delay": 0, "hot_standby_feedback": "off", // the dump must protect its rows itself
	}}
	s := harness.New(t, harness.WithBackup(o, map[string]any{"logical": map[string]any{"to": pgtest.Dir(t), "keep": 1}}))
	primary, standby := s.WaitStable(), s.Standby()
	waitDumps(s, dumpapi.Complete)
	s.SQL(primary, "CREATE TABLE t AS SELECT generate_series(1, 1000) n; CREATE TABLE locked ()")
	// during runs statements on the primary while pg_dump has a snapshot and a lock on t, and returns pghactl's output.
	during := func(s *harness.Scenario, statements ...string) string {
		conn, err := s.Connect(s.Ctx, primary.DSN(), nil)
		s.Must(err)
		defer conn.Close(s.Ctx)
		_, err = conn.Exec(s.Ctx, "BEGIN; LOCK locked")
		s.Must(err)
		output := make(chan string, 1)
		go func() {
			out, _ := s.Pghactl("backup", "now", "--logical")
			output <- out
		}()
		waitValue(s, standby, "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'pgha-dump' AND wait_event_type = 'Lock'", "1")
		resume := freezeDump(s, standby)
		_, err = conn.Exec(s.Ctx, "COMMIT")
		s.Must(err)
		waitValue(s, standby, "SELECT state FROM pg_stat_activity WHERE application_name = 'pgha-dump'", "idle in transaction")
		for _, statement := range statements {
			s.SQL(primary, statement)
		}
		lsn := s.SQL(primary, "SELECT pg_logical_emit_message(true, 'test', '')")
		waitValue(s, standby, "SELECT (pg_last_wal_replay_lsn() >= '"+lsn+"')::int", "1")
		resume()
		return <-output
	}
	s.Step("vacuum does not cancel the dump", func(s *harness.Scenario) {
		if out := during(s, "UPDATE t SET n = -n", "VACUUM t"); !strings.Contains(out, " on "+standby.Name+" and ") {
			s.Error(out)
		}
		waitValue(s, primary, "SELECT count(*) FROM pg_stat_activity WHERE application_name ^@ 'pgha-dump'", "0")
	})
	s.Step("after a conflict the dump is repeated on the primary", func(s *harness.Scenario) {
		if out := during(s, "TRUNCATE t"); !strings.Contains(out, " on "+primary.Name+" and ") {
			s.Error(out)
		}
		s.WaitProblem(primary, "dump ran on the primary")
	})
	s.Step("only the primary has the rows of an unlogged table", func(s *harness.Scenario) {
		if out := during(s, "CREATE UNLOGGED TABLE u AS SELECT 1"); !strings.Contains(out, " on "+primary.Name+" and ") {
			s.Error(out)
		}
		s.WaitProblem(primary, "it has unlogged tables")
		backUpOn(s, primary, "--logical")
	})
}

// freezeDump stops the pg_dump that is connected to a member.
func freezeDump(s *harness.Scenario, m *cluster.Member) (resume func()) {
	s.Helper()
	files, _ := filepath.Glob("/proc/[0-9]*/comm")
	for _, file := range files {
		name, _ := os.ReadFile(file)
		if string(name) != "pg_dump\n" {
			continue
		}
		dir := filepath.Dir(file)
		if env, _ := os.ReadFile(dir + "/environ"); strings.Contains(string(env), m.Dir()) {
			pid, _ := strconv.Atoi(filepath.Base(dir))
			s.Must(syscall.Kill(pid, syscall.SIGSTOP))
			return func() { s.Must(syscall.Kill(pid, syscall.SIGCONT)) }
		}
	}
	s.Fatal("pg_dump is not running")
	return nil
}

func TestBackup_OutOfMemorySparesPostgres(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	o := cluster.Options{Names: harness.OnlyPrimary()}
	s := harness.NewBackupScenario(t, o, map[string]any{"logical": map[string]any{"to": pgtest.Dir(t), "keep": 1}})
	primary := s.WaitStable()
	s.WaitBackups(1)
	waitDumps(s.Scenario, dumpapi.Complete)
	limit, err := cluster.LimitMemory(backupWorker(s.Scenario, primary), 128<<20)
	s.Must(err)
	t.Cleanup(func() { _ = limit.Remove() })
	session, err := s.Connect(s.Ctx, primary.DSN(), nil) // it ends if any process of PostgreSQL is killed
	s.Must(err)
	defer session.Close(s.Ctx)

	_, err = session.Exec(s.Ctx, "CREATE TABLE wide AS SELECT repeat('x', 80000000)") // pg_dump holds a whole row in memory
	s.Must(err)
	out, err := s.Pghactl("backup", "now", "--logical")
	if s.Log(out); err == nil || limit.OOMKills() == 0 || !strings.Contains(out, "memory") {
		t.Fatalf("want a dump that is killed; got %v and %d kills", err, limit.OOMKills())
	}
	s.SQL(primary, "DROP TABLE wide")
	waitDumps(s.Scenario, dumpapi.Complete)

	kills := limit.OOMKills()
	patchBackup(s.Scenario, map[string]any{
		"pgbackrest": map[string]any{"global": map[string]any{"process-max": 4, "buffer-size": "16MiB"}},
	})
	s.SQL(primary, "CREATE TABLE big AS SELECT repeat('x', 1000) FROM generate_series(1, 20000)")
	s.Must(limit.SetMemory(24 << 20))
	out, err = s.Pghactl("backup", "now")
	if s.Log(out); err == nil || limit.OOMKills() == kills {
		t.Fatalf("want a backup that is killed; got %v and %d kills", err, limit.OOMKills()-kills)
	}
	s.WaitProblem(primary, "backup to repo1 failed")
	_, err = session.Exec(s.Ctx, "DROP TABLE big")
	s.Must(err)
}
