//go:build integration && upgrades

package majorupgrade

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

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

func TestMajorUpgrade_NewestVersions(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{PostgresBin: majorBin(t, previousMajor)})
	w := s.NewWriter(cluster.WriterOptions{DSN: s.DirectDSN(), Hz: 10})
	s.Must(w.WaitAcks(s.Ctx, 5, harness.ShortTimeout))
	upgradeSucceeds(s, "--to "+newestMajor+" --force")
	s.WaitWritesOn(w, waitVersion(s, newestMajor))
	for _, m := range s.Members { // the default changed in version 19
		s.WaitQuery(m, "SELECT setting = boot_val FROM pg_settings WHERE name = 'max_locks_per_transaction'", "true")
	}
	s.CheckLedger(harness.NoLoss, 0, w, nil)
	checkStandbyData(s)
}

// Version 15 has an extension and a column format that later versions lack.
func TestMajorUpgrade_RefusesReturnsAndSucceeds(t *testing.T) {
	t.Parallel()
	s := newUpgradeScenario(t, "15", "19", cluster.Options{Parameters: map[string]any{
		"max_prepared_transactions": 2, "shared_preload_libraries": "pg_stat_statements",
	}})
	s.MustPghactl("switchover", "--force", "--candidate", s.Others(s.WaitStable())[0].Name) // to leave timeline 1
	primary := s.WaitStable()
	for _, statement := range []string{"CREATE DATABASE shop", "CREATE EXTENSION pg_trgm", "CREATE EXTENSION adminpack"} {
		s.SQL(primary, statement)
	}
	w, pid := s.NewWriter(cluster.WriterOptions{DSN: s.DirectDSN(), Hz: 10}), primary.PostmasterPID()

	upgradeFails(s.Scenario, "--to 14", "older than the cluster's PostgreSQL 15")
	upgradeFails(s.Scenario, "--to 15", "already runs PostgreSQL 15")
	upgradeFails(s.Scenario, "--to 20 --force", "nothing was changed", "could not find PostgreSQL 20")
	s.SQL(primary, "DO $$ BEGIN PERFORM pg_create_physical_replication_slot('feed'); END $$")
	s.SQL(primary, "BEGIN; CREATE TABLE pending (); PREPARE TRANSACTION 'order-1'")
	upgradeFails(s.Scenario, "--to 19 --check", "a, b, c: extension not available in PostgreSQL 19: adminpack", `"order-1"`, "feed")
	s.SQL(primary, "ROLLBACK PREPARED 'order-1'")
	s.SQL(primary, "DROP EXTENSION adminpack")
	s.SQL(primary, "CREATE TABLE privileges (item aclitem)")
	upgradeFails(s.Scenario, "--to 19 --check", "pg_upgrade failed", "aclitem")
	s.SQL(primary, "DROP TABLE privileges")
	upgradeSucceeds(s.Scenario, "--to 19 --check")
	if primary.PostmasterPID() != pid {
		t.Fatal("a check restarted the primary")
	}

	// The wrapper fails after the real pg_upgrade has linked the tables, so the error quotes its final report.
	failure := filepath.Join(s.dir, "linked.fail")
	s.Must(os.WriteFile(failure, nil, 0o644))
	upgradeFails(s.Scenario, "--to 19 --force", "stays on PostgreSQL 15", "pg_upgrade failed: ", "Upgrade Complete")
	s.Must(os.Remove(failure))
	s.WaitWritesOn(w, waitVersion(s.Scenario, "15"))

	preventReuse(s.Scenario)
	s.hold("clone")
	upgradeSucceeds(s.Scenario, "--to 19 --force --no-wait")
	s.waitHeld("clone")
	s.CheckCommitsBlock(primary)
	last := s.Others(primary)[1]
	if version, _ := os.ReadFile(filepath.Join(last.DataDir(), "PG_VERSION")); string(version) != "15\n" ||
		last.Code(s.Ctx, "/replica") == http.StatusOK {
		t.Errorf("%s must keep its data, out of service, until another standby streams; PG_VERSION: %q", last.Name, version)
	}
	list, _ := s.Pghactl("list")
	t.Logf("pghactl list:\n%s", list)
	s.release("clone")
	waitVersion(s.Scenario, "19")
	s.WaitUnprotected()
	for _, m := range s.Members {
		if m.Reported(cluster.JobStarted("rewind")) {
			t.Errorf("%s was rewound, although the failed attempt kept the primary", m.Name)
		}
	}

	// Restarted agents keep the new programs, although bin_dir still names the old ones.
	s.Must(primary.Stop(s.Ctx))
	s.Must(primary.Start())
	s.WaitWritesOn(w, waitVersion(s.Scenario, "19"))
	s.CheckLedger(harness.NoLoss, 0, w, nil)
	checkStandbyData(s.Scenario)
}

func TestMajorUpgrade_AgentKilledAtEveryStep(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	interruptEveryStep(t, previousMajor, newestMajor, cluster.Synchronous, func(s *upgradeScenario, leader *cluster.Member, step string, _ bool) {
		s.Must(leader.Kill9(s.Ctx, cluster.Agent))
		s.release(step)
		s.Must(leader.Start())
	})
}

func TestMajorUpgrade_HostLostAtEveryStep(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	interruptEveryStep(t, "14", "18", cluster.Quorum, func(s *upgradeScenario, leader *cluster.Member, step string, onlyCopy bool) {
		s.Must(leader.Crash(s.Ctx))
		s.release(step)
		if onlyCopy {
			s.Must(s.Holds(s.Ctx, s.Options.TTL+5*time.Second, "no member of the old version leads", func(ctx context.Context) (bool, string) {
				i := slices.IndexFunc(s.Members, func(m *cluster.Member) bool { return m.Code(ctx, "/leader") == http.StatusOK })
				return i < 0, fmt.Sprint("leader: member ", i)
			}))
		} else {
			next, err := s.WaitPrimary(s.Ctx, upgradeTimeout, leader)
			s.Must(err)
			if version := s.SQL(next, "SHOW server_version_num"); !strings.HasPrefix(version, s.from) {
				s.Errorf("%s took over with version %s, want %s", next.Name, version, s.from)
			}
		}
		s.Must(leader.PowerOn(s.Ctx))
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
	w := s.NewWriter(cluster.WriterOptions{DSN: s.DirectDSN(), Hz: 10})
	for _, step := range []string{"check", "rehearsal", "stop", "moved", "schema", "linked", "verify"} {
		t.Logf("interrupting at %q", step)
		leader, args := s.WaitStable(), "--to "+to+" --force --no-wait"
		s.hold(step)
		upgradeSucceeds(s.Scenario, args)
		s.waitHeld(step)
		s.requireAt(leader, step)
		if step == "check" || step == "rehearsal" { // a resumed operation would upgrade, which leaves no steps to interrupt
			s.Must(os.WriteFile(filepath.Join(s.dir, "check.fail"), nil, 0o644))
		}
		interrupt(s, leader, step, false)
		s.WaitWritesOn(w, waitVersion(s.Scenario, from))
		s.Must(os.RemoveAll(filepath.Join(s.dir, "check.fail")))
	}
	leader, steps := s.WaitStable(), []string{"promote", "analyze", "clone"}
	preventReuse(s.Scenario)
	s.hold(steps...)
	s.hold("preflight") // or the clone would be interrupted together with "analyze"
	upgradeSucceeds(s.Scenario, "--to "+to+" --force --no-wait")
	for _, step := range steps {
		t.Logf("interrupting at %q", step)
		if step == "clone" {
			s.WaitOutput("commits are blocked", "list")
			s.MustPghactl("allow-unprotected", "--force")
			s.WaitWritesOn(w, leader)
			s.release("preflight")
		}
		s.waitHeld(step)
		s.requireAt(leader, step)
		interrupt(s, leader, step, true)
	}
	s.WaitWritesOn(w, waitVersion(s.Scenario, to))
	s.CheckLedger(harness.NoLoss, 0, w, nil)
	checkStandbyData(s.Scenario)
}

// The only member has no standby to return to. Its WAL and a tablespace are outside the data directory.
func TestMajorUpgrade_SingleMemberCanceledThenDeclared(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	volume := pgtest.Dir(t)
	o := cluster.Options{Names: harness.OnlyPrimary(), Config: func(_ string, config map[string]any) {
		bootstrap := config["bootstrap"].(map[string]any)
		bootstrap["initdb"] = []any{map[string]any{"waldir": filepath.Join(volume, "wal")}}
	}}
	s := newUpgradeScenario(t, previousMajor, newestMajor, o)
	m, tablespace := s.Members[0], pgtest.Dir(t)
	s.SQL(m, "CREATE TABLESPACE fast LOCATION '"+tablespace+"'")
	s.SQL(m, "CREATE TABLE orders TABLESPACE fast AS SELECT generate_series(1, 1000) AS id")
	check := func(version string) {
		t.Helper()
		waitVersion(s.Scenario, version)
		if got := s.SQL(m, "SELECT count(*)::text FROM orders"); got != "1000" {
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
	upgradeSucceeds(s.Scenario, "--to "+newestMajor+" --force --no-wait")
	s.waitHeld("linked")
	s.MustPghactl("operations", "cancel", "1")
	check(previousMajor)
	s.release("linked")

	s.Patch(map[string]any{"pgha": map[string]any{"postgres_version": 19}})
	s.WaitProblem(m, "the upgrade failed: an operator canceled it")
	upgradeSucceeds(s.Scenario, "--to "+newestMajor+" --force")
	check(newestMajor)
	s.Patch(map[string]any{"pgha": map[string]any{"postgres_version": 17}})
	s.WaitProblem(m, "a downgrade is not possible")
}

// With two members, the only standby must preserve its old data.
func TestMajorUpgrade_DeclaredVersionContinuesBackups(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.NewBackupScenario(t, cluster.Options{Names: []string{"a", "b"}, PostgresBin: majorBin(t, previousMajor)}, nil)
	s.WaitBackups(1)
	w := s.NewWriter(cluster.WriterOptions{DSN: s.DirectDSN(), Hz: 10})
	s.Patch(map[string]any{"pgha": map[string]any{"postgres_version": 19}})
	primary := waitVersion(s.Scenario, newestMajor)
	s.WaitOverview("a backup of version 19", func(o backupclient.Overview) bool {
		return len(o.Repos) > 0 && slices.ContainsFunc(o.Repos[0].Backups, func(b backupapi.Backup) bool { return b.Major == 19 })
	})
	s.ArchiveNow(primary)
	// No other standby could stream first, so the only one must have kept the old version.
	kept, _ := filepath.Glob(filepath.Join(s.Others(primary)[0].StateDir(), "preserved", "*-replaced", "PG_VERSION"))
	if len(kept) != 1 {
		t.Errorf("preserved data of the old version: %q, want one directory", kept)
	}
	s.CheckLedger(harness.NoLoss, 0, w, nil)
	checkStandbyData(s.Scenario)
}

func TestMajorUpgrade_UnloggedNeedsConsent(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := newUpgradeScenario(t, previousMajor, newestMajor, cluster.Options{Names: harness.OnlyPrimary()})
	const upgrade = "--to " + newestMajor
	m := s.Members[0]
	s.hold("stop")
	upgradeSucceeds(s.Scenario, upgrade+" --force --no-wait")
	s.waitHeld("stop")
	s.SQL(m, "CREATE UNLOGGED TABLE cache AS SELECT 1 AS id; CREATE UNLOGGED SEQUENCE tickets")
	s.release("stop")
	waitLogged(s.Scenario, m, "public.cache", "was created after the check")
	s.WaitQuery(waitVersion(s.Scenario, previousMajor), "SELECT count(*) FROM cache", "1")

	upgradeFails(s.Scenario, upgrade+" --check", `TABLE "public.cache"`, `SEQUENCE "public.tickets"`, "--discard-unlogged")
	upgradeFails(s.Scenario, upgrade+" --force", "nothing was changed", "public.cache")
	s.SQL(m, "ALTER TABLE cache SET LOGGED")
	upgradeSucceeds(s.Scenario, upgrade+" --force --discard-unlogged")
	s.WaitQuery(waitVersion(s.Scenario, newestMajor), "SELECT count(*) FROM cache", "1")
}

func TestMajorUpgrade_KeepsLogicalSlot(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := newUpgradeScenario(t, previousMajor, newestMajor, cluster.Options{
		Names: harness.OnlyPrimary(), Parameters: map[string]any{"wal_level": "logical", "autovacuum": false},
	})
	const consume = "SELECT count(*) FROM pg_logical_slot_get_changes('feed', NULL, NULL) WHERE data LIKE '%orders: INSERT%'"
	const upgrade = "--to " + newestMajor + " --force"
	m := s.Members[0]
	s.SQL(m, "SELECT pg_create_logical_replication_slot('feed', 'test_decoding')")
	s.SQL(m, "CREATE TABLE orders AS SELECT 1 AS id")
	upgradeFails(s.Scenario, upgrade, "stays on PostgreSQL "+previousMajor, "logical replication slots")
	s.WaitQuery(waitVersion(s.Scenario, previousMajor), consume, "1")
	if out := upgradeSucceeds(s.Scenario, upgrade); !strings.Contains(out, "unread changes: feed") {
		t.Error("no warning names the slot")
	}
	s.SQL(waitVersion(s.Scenario, newestMajor), "INSERT INTO orders VALUES (2)")
	s.WaitQuery(m, consume, "1")
}

// pg_upgrade --check starts the old data if no server runs on it. That would be a primary without a fencer.
func TestMajorUpgrade_CheckNeverStartsStoppedPrimary(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := newUpgradeScenario(t, previousMajor, newestMajor, cluster.Options{Names: harness.OnlyPrimary()})
	m := s.Members[0]
	control := func() string {
		return pgtest.Run(t, filepath.Join(majorBin(t, previousMajor), "pg_controldata"), m.DataDir())
	}
	s.hold("check")
	upgradeSucceeds(s.Scenario, "--to "+newestMajor+" --force --no-wait")
	s.waitHeld("check")
	s.MustPghactl("pause", "--wait")
	s.Must(syscall.Kill(m.PostmasterPID(), syscall.SIGINT))
	waitPath(s.Scenario, filepath.Join(m.DataDir(), "postmaster.pid"), false)
	before := control()
	s.release("check")
	waitOperations(s.Scenario)
	if after := control(); after != before || !m.Logged("pg_upgrade failed") {
		t.Errorf("the check has started the stopped data:\n%s\nbefore:\n%s", after, before)
	}
}
