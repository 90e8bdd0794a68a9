//go:build integration && upgrades

package integration

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

func TestMajorUpgrade_NewestVersions(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{PostgresBin: majorBin(t, previousMajor)})
	w := s.startWriter(cluster.WriterOptions{DSN: s.DirectDSN(), Hz: 10})
	s.must(w.WaitAcks(s.ctx, 5, shortTimeout))
	s.upgradeSucceeds("--to " + newestMajor + " --force")
	s.waitWritesOn(w, s.waitVersion(newestMajor))
	for _, m := range s.Members { // the default changed in version 19
		s.waitQuery(m, "SELECT setting = boot_val FROM pg_settings WHERE name = 'max_locks_per_transaction'", "true")
	}
	s.verify(noLoss, 0, w, nil)
	s.checkStandbyData()
}

// Version 15 has an extension and a column format that later versions lack.
func TestMajorUpgrade_RefusesReturnsAndSucceeds(t *testing.T) {
	t.Parallel()
	s := newUpgradeScenario(t, "15", "19", cluster.Options{Parameters: map[string]any{
		"max_prepared_transactions": 2, "shared_preload_libraries": "pg_stat_statements",
	}})
	s.mustPghactl("switchover", "--force", "--candidate", s.Others(s.waitStable())[0].Name) // to leave timeline 1
	primary := s.waitStable()
	for _, statement := range []string{"CREATE DATABASE shop", "CREATE EXTENSION pg_trgm", "CREATE EXTENSION adminpack"} {
		s.sql(primary, statement)
	}
	w, pid := s.startWriter(cluster.WriterOptions{DSN: s.DirectDSN(), Hz: 10}), primary.PostmasterPID()

	s.upgradeFails("--to 14", "older than the cluster's PostgreSQL 15")
	s.upgradeFails("--to 15", "already runs PostgreSQL 15")
	s.upgradeFails("--to 20 --force", "nothing was changed", "could not find PostgreSQL 20")
	s.sql(primary, "DO $$ BEGIN PERFORM pg_create_physical_replication_slot('feed'); END $$")
	s.sql(primary, "BEGIN; CREATE TABLE pending (); PREPARE TRANSACTION 'order-1'")
	s.upgradeFails("--to 19 --check", "a, b, c: extension not available in PostgreSQL 19: adminpack", `"order-1"`, "feed")
	s.sql(primary, "ROLLBACK PREPARED 'order-1'")
	s.sql(primary, "DROP EXTENSION adminpack")
	s.sql(primary, "CREATE TABLE privileges (item aclitem)")
	s.upgradeFails("--to 19 --check", "pg_upgrade failed", "aclitem")
	s.sql(primary, "DROP TABLE privileges")
	s.upgradeSucceeds("--to 19 --check")
	if primary.PostmasterPID() != pid {
		t.Fatal("a check restarted the primary")
	}

	// The wrapper fails after the real pg_upgrade has linked the tables, so the error quotes its final report.
	failure := filepath.Join(s.dir, "linked.fail")
	s.must(os.WriteFile(failure, nil, 0o644))
	s.upgradeFails("--to 19 --force", "stays on PostgreSQL 15", "pg_upgrade failed: ", "Upgrade Complete")
	s.must(os.Remove(failure))
	s.waitWritesOn(w, s.waitVersion("15"))

	s.preventReuse()
	s.hold("clone")
	s.upgradeSucceeds("--to 19 --force --no-wait")
	s.waitHeld("clone")
	s.checkCommitsBlock(primary)
	last := s.Others(primary)[1]
	if version, _ := os.ReadFile(filepath.Join(last.DataDir(), "PG_VERSION")); string(version) != "15\n" ||
		last.Code(s.ctx, "/replica") == http.StatusOK {
		t.Errorf("%s must keep its data, out of service, until another standby streams; PG_VERSION: %q", last.Name, version)
	}
	list, _ := s.Pghactl("list")
	t.Logf("pghactl list:\n%s", list)
	s.release("clone")
	s.waitVersion("19")
	s.waitUnprotected()
	for _, m := range s.Members {
		if m.Reported(cluster.JobStarted("rewind")) {
			t.Errorf("%s was rewound, although the failed attempt kept the primary", m.Name)
		}
	}

	// Restarted agents keep the new programs, although bin_dir still names the old ones.
	s.must(primary.Stop(s.ctx))
	s.must(primary.Start())
	s.waitWritesOn(w, s.waitVersion("19"))
	s.verify(noLoss, 0, w, nil)
	s.checkStandbyData()
}

func TestMajorUpgrade_AgentKilledAtEveryStep(t *testing.T) {
	t.Parallel()
	interruptEveryStep(t, previousMajor, newestMajor, cluster.Synchronous, func(s *upgradeScenario, leader *cluster.Member, step string, _ bool) {
		s.must(leader.Kill9(s.ctx, cluster.Agent))
		s.release(step)
		s.must(leader.Start())
	})
}

func TestMajorUpgrade_HostLostAtEveryStep(t *testing.T) {
	t.Parallel()
	interruptEveryStep(t, "14", "18", cluster.Quorum, func(s *upgradeScenario, leader *cluster.Member, step string, onlyCopy bool) {
		s.must(leader.Crash(s.ctx))
		s.release(step)
		if onlyCopy {
			s.must(s.Holds(s.ctx, s.Options.TTL+5*time.Second, "no member of the old version leads", func(ctx context.Context) (bool, string) {
				i := slices.IndexFunc(s.Members, func(m *cluster.Member) bool { return m.Code(ctx, "/leader") == http.StatusOK })
				return i < 0, fmt.Sprint("leader: member ", i)
			}))
		} else {
			next, err := s.WaitPrimary(s.ctx, upgradeTimeout, leader)
			s.must(err)
			if version := s.sql(next, "SHOW server_version_num"); !strings.HasPrefix(version, s.from) {
				s.Errorf("%s took over with version %s, want %s", next.Name, version, s.from)
			}
		}
		s.must(leader.PowerOn(s.ctx))
	})
}

// interruptEveryStep interrupts one attempt at each step before the commit, and the last attempt at each step after it.
// interrupt must release the step and start the leader again.
func interruptEveryStep(
	t *testing.T, from, to string, mode cluster.Mode,
	interrupt func(s *upgradeScenario, leader *cluster.Member, step string, committed bool),
) {
	t.Helper()
	s := newUpgradeScenario(t, from, to, cluster.Options{Mode: mode})
	w := s.startWriter(cluster.WriterOptions{DSN: s.DirectDSN(), Hz: 10})
	for _, step := range []string{"check", "rehearsal", "stop", "moved", "schema", "linked", "verify"} {
		t.Logf("interrupting at %q", step)
		leader, args := s.waitStable(), "--to "+to+" --force --no-wait"
		s.hold(step)
		s.upgradeSucceeds(args)
		s.waitHeld(step)
		s.requireAt(leader, step)
		if step == "check" || step == "rehearsal" { // a resumed operation would upgrade, which leaves no steps to interrupt
			s.must(os.WriteFile(filepath.Join(s.dir, "check.fail"), nil, 0o644))
		}
		interrupt(s, leader, step, false)
		s.waitWritesOn(w, s.waitVersion(from))
		s.must(os.RemoveAll(filepath.Join(s.dir, "check.fail")))
	}
	leader, steps := s.waitStable(), []string{"promote", "analyze", "clone"}
	s.preventReuse()
	s.hold(steps...)
	s.hold("preflight") // or the clone would be interrupted together with "analyze"
	s.upgradeSucceeds("--to " + to + " --force --no-wait")
	for _, step := range steps {
		t.Logf("interrupting at %q", step)
		if step == "clone" {
			s.waitOutput("commits are blocked", "list")
			s.mustPghactl("allow-unprotected", "--force")
			s.waitWritesOn(w, leader)
			s.release("preflight")
		}
		s.waitHeld(step)
		s.requireAt(leader, step)
		interrupt(s, leader, step, true)
	}
	s.waitWritesOn(w, s.waitVersion(to))
	s.verify(noLoss, 0, w, nil)
	s.checkStandbyData()
}

// The only member has no standby to return to. Its WAL and a tablespace are outside the data directory.
func TestMajorUpgrade_SingleMemberCanceledThenDeclared(t *testing.T) {
	t.Parallel()
	volume := pgtest.Dir(t)
	o := cluster.Options{Names: onlyPrimary(), Config: func(_ string, config map[string]any) {
		bootstrap := config["bootstrap"].(map[string]any)
		bootstrap["initdb"] = []any{map[string]any{"waldir": filepath.Join(volume, "wal")}}
	}}
	s := newUpgradeScenario(t, previousMajor, newestMajor, o)
	m, tablespace := s.Members[0], pgtest.Dir(t)
	s.sql(m, "CREATE TABLESPACE fast LOCATION '"+tablespace+"'")
	s.sql(m, "CREATE TABLE orders TABLESPACE fast AS SELECT generate_series(1, 1000) AS id")
	check := func(version string) {
		t.Helper()
		s.waitVersion(version)
		if got := s.sql(m, "SELECT count(*)::text FROM orders"); got != "1000" {
			t.Errorf("%s rows in version %s, want 1000", got, version)
		}
		if dirs, _ := filepath.Glob(filepath.Join(tablespace, "*")); len(dirs) != 1 || !strings.Contains(dirs[0], "PG_"+version) {
			t.Errorf("the tablespace has %q, want only version %s", dirs, version)
		}
		if target, err := os.Readlink(filepath.Join(m.DataDir(), "pg_wal")); target != filepath.Join(volume, "wal") {
			t.Errorf("pg_wal points to %q in version %s: %v", target, version, err)
		}
	}
	s.hold("linked")
	s.upgradeSucceeds("--to " + newestMajor + " --force --no-wait")
	s.waitHeld("linked")
	s.mustPghactl("operations", "cancel", "1")
	check(previousMajor)
	s.release("linked")

	s.patch(map[string]any{"pgha": map[string]any{"postgres_version": 19}})
	s.waitProblem(m, "the upgrade failed: an operator canceled it")
	s.upgradeSucceeds("--to " + newestMajor + " --force")
	check(newestMajor)
	s.patch(map[string]any{"pgha": map[string]any{"postgres_version": 17}})
	s.waitProblem(m, "a downgrade is not possible")
}

// With two members, the only standby must preserve its old data.
func TestMajorUpgrade_DeclaredVersionContinuesBackups(t *testing.T) {
	t.Parallel()
	s := newBackupScenario(t, cluster.Options{Names: []string{"a", "b"}, PostgresBin: majorBin(t, previousMajor)}, nil)
	s.waitBackups(1)
	w := s.startWriter(cluster.WriterOptions{DSN: s.DirectDSN(), Hz: 10})
	s.patch(map[string]any{"pgha": map[string]any{"postgres_version": 19}})
	primary := s.waitVersion(newestMajor)
	s.waitOverview("a backup of version 19", func(o backup.Overview) bool {
		return len(o.Repos) > 0 && slices.ContainsFunc(o.Repos[0].Backups, func(b repo.Backup) bool { return b.Major == 19 })
	})
	s.archiveNow(primary)
	// No other standby could stream first, so the only one must have kept the old version.
	kept, _ := filepath.Glob(filepath.Join(s.Others(primary)[0].StateDir(), "preserved", "*-replaced", "PG_VERSION"))
	if len(kept) != 1 {
		t.Errorf("preserved data of the old version: %q, want one directory", kept)
	}
	s.verify(noLoss, 0, w, nil)
	s.checkStandbyData()
}

func TestMajorUpgrade_UnloggedNeedsConsent(t *testing.T) {
	t.Parallel()
	s := newUpgradeScenario(t, previousMajor, newestMajor, cluster.Options{Names: onlyPrimary()})
	const upgrade = "--to " + newestMajor
	m := s.Members[0]
	s.hold("stop")
	s.upgradeSucceeds(upgrade + " --force --no-wait")
	s.waitHeld("stop")
	s.sql(m, "CREATE UNLOGGED TABLE cache AS SELECT 1 AS id; CREATE UNLOGGED SEQUENCE tickets")
	s.release("stop")
	s.waitLogged(m, "public.cache", "was created after the check")
	s.waitQuery(s.waitVersion(previousMajor), "SELECT count(*) FROM cache", "1")

	s.upgradeFails(upgrade+" --check", `TABLE "public.cache"`, `SEQUENCE "public.tickets"`, "--discard-unlogged")
	s.upgradeFails(upgrade+" --force", "nothing was changed", "public.cache")
	s.sql(m, "ALTER TABLE cache SET LOGGED")
	s.upgradeSucceeds(upgrade + " --force --discard-unlogged")
	s.waitQuery(s.waitVersion(newestMajor), "SELECT count(*) FROM cache", "1")
}

func TestMajorUpgrade_KeepsLogicalSlot(t *testing.T) {
	t.Parallel()
	s := newUpgradeScenario(t, previousMajor, newestMajor, cluster.Options{
		Names: onlyPrimary(), Parameters: map[string]any{"wal_level": "logical", "autovacuum": false},
	})
	const consume = "SELECT count(*) FROM pg_logical_slot_get_changes('feed', NULL, NULL) WHERE data LIKE '%orders: INSERT%'"
	const upgrade = "--to " + newestMajor + " --force"
	m := s.Members[0]
	s.sql(m, "SELECT pg_create_logical_replication_slot('feed', 'test_decoding')")
	s.sql(m, "CREATE TABLE orders AS SELECT 1 AS id")
	s.upgradeFails(upgrade, "stays on PostgreSQL "+previousMajor, "logical replication slots")
	s.waitQuery(s.waitVersion(previousMajor), consume, "1")
	if out := s.upgradeSucceeds(upgrade); !strings.Contains(out, "unread changes: feed") {
		t.Error("no warning names the slot")
	}
	s.sql(s.waitVersion(newestMajor), "INSERT INTO orders VALUES (2)")
	s.waitQuery(m, consume, "1")
}

// pg_upgrade --check starts the old data if no server runs on it. That would be a primary without a fencer.
func TestMajorUpgrade_CheckNeverStartsStoppedPrimary(t *testing.T) {
	t.Parallel()
	s := newUpgradeScenario(t, previousMajor, newestMajor, cluster.Options{Names: onlyPrimary()})
	m := s.Members[0]
	control := func() string {
		return pgtest.Run(t, filepath.Join(majorBin(t, previousMajor), "pg_controldata"), m.DataDir())
	}
	s.hold("check")
	s.upgradeSucceeds("--to " + newestMajor + " --force --no-wait")
	s.waitHeld("check")
	s.mustPghactl("pause", "--wait")
	s.must(syscall.Kill(m.PostmasterPID(), syscall.SIGINT))
	s.waitPath(filepath.Join(m.DataDir(), "postmaster.pid"), false)
	before := control()
	s.release("check")
	s.waitOperations()
	if after := control(); after != before || !m.Logged("pg_upgrade failed") {
		t.Errorf("the check has started the stopped data:\n%s\nbefore:\n%s", after, before)
	}
}
