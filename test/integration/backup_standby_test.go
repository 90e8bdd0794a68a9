//go:build integration && backups

package integration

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

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/dump"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// backupWorker returns the PID of a member's backup worker.
func (s *scenario) backupWorker(m *cluster.Member) int {
	s.Helper()
	helpers, err := m.Processes(cluster.Helper)
	s.must(err)
	i := slices.IndexFunc(helpers, func(p cluster.Process) bool { return slices.Contains(p.Args, "backup-worker") })
	if i < 0 {
		s.Fatalf("%s has no backup worker", m.Name)
	}
	return helpers[i].PID
}

// backUpOn takes a backup, and checks which member it came from.
func (s *scenario) backUpOn(m *cluster.Member, args ...string) {
	s.Helper()
	out := s.mustPghactl(append([]string{"backup", "now"}, args...)...)
	if s.Log(out); !strings.Contains(out, " on "+m.Name+" and ") {
		s.Fatalf("the backup did not run on %s", m.Name)
	}
}

func (s *scenario) patchBackup(section map[string]any) {
	s.Helper()
	s.patch(map[string]any{"pgha": map[string]any{"backup": section}})
}

func TestBackup_FromStandby(t *testing.T) {
	t.Parallel()
	s := newBackupScenario(t, cluster.Options{Names: oneStandby()}, nil)
	primary, standby := s.waitStable(), s.standby()
	s.waitBackups(1)
	s.step("full and incremental backups can be restored", func(s *scenario) {
		s.sql(primary, "CREATE ROLE reader LOGIN; CREATE TABLE t AS SELECT generate_series(1, 1000) n; GRANT SELECT ON t TO reader")
		s.sql(primary, "GRANT CONNECT ON DATABASE postgres TO reader")
		s.patchBackup(map[string]any{"verify": map[string]any{"user": "reader", "probe": "SELECT count(*) = 2000 FROM public.t"}})
		s.backUpOn(standby)
		s.sql(primary, "INSERT INTO t TABLE t")
		s.backUpOn(standby, "--type", "incremental")
		s.archiveNow(primary)
		s.mustPghactl("backup", "verify")
	})
	s.step("a failure falls back to the primary and is reported", func(s *scenario) {
		// This also proves that the port is closed between backups.
		taken, err := net.Listen("tcp", fmt.Sprint(primary.Address, ":", config.Default().Pgha.BackupPort))
		s.must(err)
		defer taken.Close()
		s.backUpOn(primary, "--type", "incremental")
		s.waitProblem(primary, "ran on the primary, because it failed on "+standby.Name)
		out, _ := s.Pghactl("list")
		s.Log("\n" + out)
	})
	s.step("a standby that does not replay is not used", func(s *scenario) {
		s.sql(standby, "SELECT pg_wal_replay_pause()")
		s.backUpOn(primary, "--type", "incremental")
		s.sql(standby, "SELECT pg_wal_replay_resume()")
		if why := primary.Why(s.ctx); strings.Contains(why, "ran on the primary") {
			s.Errorf("the problem remains: %s", why)
		}
	})
	s.step("the setting selects the primary", func(s *scenario) {
		s.patchBackup(map[string]any{"from": "primary", "verify": map[string]any{"schedule": "1 2 3 4 *"}})
		s.waitOutput("1 2 3 4 *", "backup", "list")
		s.backUpOn(primary, "--type", "incremental")
	})
}

func TestBackup_FromStandbyInterrupted(t *testing.T) {
	t.Parallel()
	s3 := newFaultyS3(t)
	s := newScenario(t, s3.options(cluster.Options{}))
	// interrupt passes fault the standby that is copying.
	interrupt := func(s *scenario, fault func(primary, source *cluster.Member) *cluster.Member) []feature.Record {
		return s3.interruptBackup(s, func(primary *cluster.Member) *cluster.Member {
			var name string
			s.must(s.WaitFor(s.ctx, recoveryTimeout, "a backup on a standby", func(context.Context) (found bool, _ string) {
				all := s.backupOperations(primary)
				_, name, found = strings.Cut(all[len(all)-1].Progress.Message, "backup on ")
				return found, fmt.Sprintf("%+v", all[len(all)-1].Progress)
			}))
			return fault(primary, s.Member(name))
		})
	}
	successor := func(s *scenario, old *cluster.Member) *cluster.Member {
		next, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
		s.must(err)
		return next
	}
	s.step("the leader's agent restarts", func(s *scenario) {
		records := interrupt(s, func(primary, _ *cluster.Member) *cluster.Member {
			s.checkNoSecret(s3Key, s3Secret)
			s.restartAgent(primary)
			return primary
		})
		if len(records) != 1 || records[0].Attempts != 2 || records[0].Status != feature.Succeeded {
			s.Errorf("want one operation with two attempts, got %+v", records)
		}
	})
	s.step("the standby's agent restarts", func(s *scenario) {
		records := interrupt(s, func(primary, source *cluster.Member) *cluster.Member {
			s.restartAgent(source)
			return primary
		})
		if len(records) != 1 || !strings.Contains(string(records[0].Result), backup.MemberAnnotation+`":"`+records[0].Member) {
			s.Errorf("want one operation that ends on the primary, got %+v", records)
		}
	})
	s.step("the standby is promoted by a switchover", func(s *scenario) {
		s.checkRepeatedOnce(interrupt(s, func(primary, source *cluster.Member) *cluster.Member {
			s.mustPghactl("switchover", "--force", "--candidate", source.Name)
			return successor(s, primary)
		}))
	})
	s.step("the leader is lost without closing its connections", func(s *scenario) {
		s.checkRepeatedOnce(interrupt(s, func(primary, _ *cluster.Member) *cluster.Member {
			s.must(primary.Freeze(s.ctx, cluster.Node))
			next := successor(s, primary)
			s.must(s.WaitFor(s.ctx, recoveryTimeout, "the standby to stop", func(context.Context) (bool, string) {
				return s3.stalled.Load() == 0, ""
			}))
			s.must(primary.Crash(s.ctx))
			return next
		}))
	})
}

func TestBackup_DumpFromStandby(t *testing.T) {
	t.Parallel()
	o := cluster.Options{Names: oneStandby(), Parameters: map[string]any{
		"max_standby_streaming_delay": 0, "hot_standby_feedback": "off", // the dump must protect its rows itself
	}}
	s := newScenario(t, withBackup(o, map[string]any{"logical": map[string]any{"to": pgtest.Dir(t), "keep": 1}}))
	primary, standby := s.waitStable(), s.standby()
	s.waitDumps(dump.Complete)
	s.sql(primary, "CREATE TABLE t AS SELECT generate_series(1, 1000) n; CREATE TABLE locked ()")
	// during runs statements on the primary while pg_dump has a snapshot and a lock on t, and returns pghactl's output.
	during := func(s *scenario, statements ...string) string {
		conn, err := s.Connect(s.ctx, primary.DSN(), nil)
		s.must(err)
		defer conn.Close(s.ctx)
		_, err = conn.Exec(s.ctx, "BEGIN; LOCK locked")
		s.must(err)
		output := make(chan string, 1)
		go func() {
			out, _ := s.Pghactl("backup", "now", "--logical")
			output <- out
		}()
		s.waitValue(standby, "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'pgha-dump' AND wait_event_type = 'Lock'", "1")
		resume := s.freezeDump(standby)
		_, err = conn.Exec(s.ctx, "COMMIT")
		s.must(err)
		s.waitValue(standby, "SELECT state FROM pg_stat_activity WHERE application_name = 'pgha-dump'", "idle in transaction")
		for _, statement := range statements {
			s.sql(primary, statement)
		}
		lsn := s.sql(primary, "SELECT pg_logical_emit_message(true, 'test', '')")
		s.waitValue(standby, "SELECT (pg_last_wal_replay_lsn() >= '"+lsn+"')::int", "1")
		resume()
		return <-output
	}
	s.step("vacuum does not cancel the dump", func(s *scenario) {
		if out := during(s, "UPDATE t SET n = -n", "VACUUM t"); !strings.Contains(out, " on "+standby.Name+" and ") {
			s.Error(out)
		}
		s.waitValue(primary, "SELECT count(*) FROM pg_stat_activity WHERE application_name ^@ 'pgha-dump'", "0")
	})
	s.step("after a conflict the dump is repeated on the primary", func(s *scenario) {
		if out := during(s, "TRUNCATE t"); !strings.Contains(out, " on "+primary.Name+" and ") {
			s.Error(out)
		}
		s.waitProblem(primary, "dump ran on the primary")
	})
	s.step("only the primary has the rows of an unlogged table", func(s *scenario) {
		if out := during(s, "CREATE UNLOGGED TABLE u AS SELECT 1"); !strings.Contains(out, " on "+primary.Name+" and ") {
			s.Error(out)
		}
		s.waitProblem(primary, "it has unlogged tables")
		s.backUpOn(primary, "--logical")
	})
}

// freezeDump stops the pg_dump that is connected to a member.
func (s *scenario) freezeDump(m *cluster.Member) (resume func()) {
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
			s.must(syscall.Kill(pid, syscall.SIGSTOP))
			return func() { s.must(syscall.Kill(pid, syscall.SIGCONT)) }
		}
	}
	s.Fatal("pg_dump is not running")
	return nil
}

func TestBackup_OutOfMemorySparesPostgres(t *testing.T) {
	t.Parallel()
	o := cluster.Options{Names: onlyPrimary()}
	s := newBackupScenario(t, o, map[string]any{"logical": map[string]any{"to": pgtest.Dir(t), "keep": 1}})
	primary := s.waitStable()
	s.waitBackups(1)
	s.waitDumps(dump.Complete)
	limit, err := cluster.LimitMemory(s.backupWorker(primary), 128<<20)
	s.must(err)
	t.Cleanup(func() { _ = limit.Remove() })
	session, err := s.Connect(s.ctx, primary.DSN(), nil) // it ends if any process of PostgreSQL is killed
	s.must(err)
	defer session.Close(s.ctx)

	_, err = session.Exec(s.ctx, "CREATE TABLE wide AS SELECT repeat('x', 80000000)") // pg_dump holds a whole row in memory
	s.must(err)
	out, err := s.Pghactl("backup", "now", "--logical")
	if s.Log(out); err == nil || limit.OOMKills() == 0 || !strings.Contains(out, "memory") {
		t.Fatalf("want a dump that is killed; got %v and %d kills", err, limit.OOMKills())
	}
	s.sql(primary, "DROP TABLE wide")
	s.waitDumps(dump.Complete)

	kills := limit.OOMKills()
	s.patchBackup(map[string]any{
		"pgbackrest": map[string]any{"global": map[string]any{"process-max": 4, "buffer-size": "16MiB"}},
	})
	s.sql(primary, "CREATE TABLE big AS SELECT repeat('x', 1000) FROM generate_series(1, 20000)")
	s.must(limit.SetMemory(24 << 20))
	out, err = s.Pghactl("backup", "now")
	if s.Log(out); err == nil || limit.OOMKills() == kills {
		t.Fatalf("want a backup that is killed; got %v and %d kills", err, limit.OOMKills()-kills)
	}
	s.waitProblem(primary, "backup to repo1 failed")
	_, err = session.Exec(s.ctx, "DROP TABLE big")
	s.must(err)
}
