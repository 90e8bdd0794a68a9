//go:build integration && upgrades

package majorupgrade

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/feature/majorupgrade/reuse"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

const reuseVerified = "verified the files reused in the major upgrade"

// preventReuse makes the next upgrade clone the standbys.
func preventReuse(s *harness.Scenario) {
	s.Patch(map[string]any{"postgresql": map[string]any{"parameters": map[string]any{"full_page_writes": "off"}}})
	s.WaitQuery(s.WaitStable(), "SELECT current_setting('full_page_writes')", "off")
}

// createReuseData creates tables with every kind of index. Nothing writes to the table quiet afterwards.
func createReuseData(s *harness.Scenario, primary *cluster.Member) {
	workload, err := os.ReadFile("../../../internal/feature/majorupgrade/reuse/testdata/workload.sql")
	s.Must(err)
	for statement := range strings.Lines(string(workload)) {
		s.SQL(primary, statement)
	}
	s.SQL(primary, "CREATE TABLE quiet AS TABLE idle")
	s.SQL(primary, "VACUUM (FREEZE) quiet")
	waitReplayed(s, primary)
}

func waitReplayed(s *harness.Scenario, primary *cluster.Member) {
	s.Helper()
	end := s.SQL(primary, "CHECKPOINT; SELECT pg_current_wal_flush_lsn()")
	for _, m := range s.Others(primary) {
		s.WaitQuery(m, "SELECT pg_last_wal_replay_lsn() >= '"+end+"'", "true")
	}
}

func relationFile(s *harness.Scenario, m *cluster.Member, name string) string {
	return filepath.Join(m.DataDir(), s.SQL(m, "SELECT pg_relation_filepath('"+name+"')"))
}

// pinRelation returns a function that reports whether the relation still has the file that it has now. The file stays
// open, so that no other one can get its inode.
func pinRelation(s *harness.Scenario, m *cluster.Member, name string) (same func() bool) {
	f, err := os.Open(relationFile(s, m, name))
	s.Must(err)
	s.Cleanup(func() { _ = f.Close() })
	before, err := f.Stat()
	s.Must(err)
	return func() bool {
		after, err := os.Stat(relationFile(s, m, name))
		s.Must(err)
		return os.SameFile(before, after)
	}
}

// moveOutside replaces a directory of a member's data with a symbolic link, and returns its new location.
func moveOutside(s *harness.Scenario, m *cluster.Member, dir string) string {
	location := filepath.Join(m.Volume(), filepath.Base(dir))
	s.Must(os.Symlink(location, location))
	s.Must(unix.Renameat2(unix.AT_FDCWD, location, unix.AT_FDCWD, filepath.Join(m.DataDir(), dir), unix.RENAME_EXCHANGE))
	return location
}

func waitPath(s *harness.Scenario, path string, present bool) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, upgradeTimeout, fmt.Sprintf("%s to exist: %t", path, present), func(context.Context) (bool, string) {
		_, err := os.Stat(path)
		return (err == nil) == present, fmt.Sprint(err)
	}))
}

// checkStandbyData runs amcheck on each standby, and compares all of its tables with the primary's.
func checkStandbyData(s *harness.Scenario) {
	s.Helper()
	const relations = " FROM pg_class c WHERE relpersistence = 'p' AND "
	const tables = `SELECT string_agg(relname || ' ' || query_to_xml(format(
		'SELECT count(*), sum(hashtextextended(t::text, 0)) FROM %s t', oid::regclass), false, true, ''), '' ORDER BY oid)` +
		relations + "relkind IN ('r', 'm') AND (oid >= 16384 OR relname LIKE 'pg_largeobject%')"
	primary := s.WaitStable()
	s.SQL(primary, "CREATE EXTENSION IF NOT EXISTS amcheck")
	waitReplayed(s, primary)
	want := s.SQL(primary, tables)
	for _, m := range s.Others(primary) {
		if got := s.SQL(m, tables); got != want || !strings.Contains(got, "<sum>") {
			s.Errorf("the tables of %s differ from the primary's:\n%s\nwant:\n%s", m.Name, got, want)
		}
		s.SQL(m, "SELECT bt_index_check(oid, true)"+relations+"relkind = 'i' AND relam = (SELECT oid FROM pg_am WHERE amname = 'btree')")
		if found := s.SQL(m, "SELECT verify_heapam(oid, check_toast => true)"+relations+"relkind IN ('r', 'm', 't')"); found != "" {
			s.Errorf("amcheck on %s: %s", m.Name, found)
		}
	}
}

// Each member has the tablespace in another location, and the old version has left timeline 1.
func TestMajorUpgrade_ReusesStandbyFiles(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		from, to string
		mode     cluster.Mode
	}{{"14", "18", cluster.Synchronous}, {previousMajor, newestMajor, cluster.Quorum}} {
		t.Run(c.from+"-"+c.to, func(t *testing.T) {
			t.Parallel()
			o := cluster.Options{Parameters: map[string]any{"allow_in_place_tablespaces": "on"}}
			o.Mode = c.mode
			s := newUpgradeScenario(t, c.from, c.to, o)
			s.MustPghactl("switchover", "--force")
			primary := s.WaitStable()
			s.SQL(primary, "CREATE TABLESPACE fast LOCATION ''")
			s.SQL(primary, "CREATE TABLE orders TABLESPACE fast AS SELECT generate_series(1, 1000) AS id")
			createReuseData(s.Scenario, primary)
			pins, tablespace := map[string]func() bool{}, "pg_tblspc/"+s.SQL(primary, "SELECT max(oid) FROM pg_tablespace")
			for _, m := range s.Members {
				moveOutside(s.Scenario, m, tablespace)
				for _, name := range []string{"mixed", "mixed_pkey", "orders", "totals", "pg_largeobject"} {
					pins[name+" on "+m.Name] = pinRelation(s.Scenario, m, name)
				}
			}
			w := s.NewWriter(cluster.WriterOptions{DSN: s.DirectDSN(), Hz: 20})
			s.Must(w.WaitAcks(s.Ctx, 5, harness.ShortTimeout))

			if out := upgradeSucceeds(s.Scenario, "--to "+c.to+" --force --discard-unlogged"); !strings.Contains(out, "public.cache") {
				t.Error("no warning names the unlogged table")
			}
			s.SQL(primary, "UPDATE mixed SET n = 7 WHERE id % 500 = 0; DROP TABLE copied")
			s.WaitWritesOn(w, waitVersion(s.Scenario, c.to))
			for _, m := range s.Others(primary) {
				waitPath(s.Scenario, filepath.Join(m.StateDir(), "reuse.json"), false)
				if dirs, _ := filepath.Glob(filepath.Join(m.DataDir(), tablespace, "*")); len(dirs) != 1 || !m.Logged(reuseVerified) {
					t.Fatalf("%s has not verified its files, or its tablespace has %q\n%s", m.Name, dirs, s.Dump(s.Ctx))
				}
			}
			waitPath(s.Scenario, filepath.Join(primary.DataDir(), reuse.ImagePath), false)
			s.CheckLedger(harness.NoLoss, 0, w, nil)
			checkStandbyData(s.Scenario)

			s.MustPghactl("switchover", "--force")
			s.SQL(s.WaitStable(), "INSERT INTO cache VALUES (1); INSERT INTO orders VALUES (nextval('numbers'))")
			for name, same := range pins {
				if !same() {
					t.Errorf("the file of %s was not reused", name)
				}
			}
		})
	}
}

// flipBit damages a row of the table quiet, and returns its file.
func flipBit(s *harness.Scenario, m *cluster.Member) string {
	file := relationFile(s, m, "quiet")
	data, err := os.ReadFile(file)
	s.Must(err)
	data[len(data)-10] ^= 1
	s.Must(os.WriteFile(file, data, 0o600))
	return file
}

func TestMajorUpgrade_ReuseSurvivesDamagedLeader(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := newUpgradeScenario(t, previousMajor, newestMajor, cluster.Options{})
	primary := s.WaitStable()
	createReuseData(s.Scenario, primary)
	flipBit(s.Scenario, primary)
	upgradeSucceeds(s.Scenario, "--to "+newestMajor+" --force --discard-unlogged")
	for _, m := range s.Others(primary) {
		waitLogged(s.Scenario, m, "so "+primary.Name+" is probably damaged")
	}
	candidate := s.Others(primary)[0].Name
	s.CtlFails("not verified yet", "switchover", "--force", "--candidate", candidate)
	s.MustPghactl("failover", "--force", "--candidate", candidate)
	_, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, primary) // the former one may fail /replica because of its damage
	s.Must(err)
	s.MustPghactl("reinit", primary.Name, "--force", "--wait")
	for _, m := range s.Others(primary) {
		if waitLogged(s.Scenario, m, reuseVerified); m.Reported(cluster.Rule("member.reuse_mismatch")) {
			t.Errorf("%s has replaced its intact files", m.Name)
		}
	}
	checkStandbyData(s.Scenario)
}

// One standby has a flipped bit, and the other has received the shutdown checkpoint but never replays it.
func TestMajorUpgrade_ReuseClonesOnDoubt(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := newUpgradeScenario(t, "15", newestMajor, cluster.Options{})
	primary := s.WaitStable()
	damaged, lagging := s.Others(primary)[0], s.Others(primary)[1]
	createReuseData(s.Scenario, primary)
	s.SQL(damaged, "CHECKPOINT")
	file := flipBit(s.Scenario, damaged)
	w := s.NewWriter(cluster.WriterOptions{DSN: s.DirectDSN(), Hz: 10})

	s.hold("stop")
	upgradeSucceeds(s.Scenario, "--to "+newestMajor+" --force --discard-unlogged --no-wait")
	s.waitHeld("stop")
	s.SQL(lagging, "SELECT pg_wal_replay_pause()")
	s.release("stop")
	waitEvent(s.Scenario, damaged, cluster.Rule("member.reuse_mismatch").With(filepath.Base(file), "has different content"))
	waitLogged(s.Scenario, lagging, "did not stop at the shutdown checkpoint")
	s.WaitWritesOn(w, waitVersion(s.Scenario, newestMajor))
	waitPath(s.Scenario, filepath.Join(damaged.StateDir(), "reuse.json"), false)
	if kept, _ := filepath.Glob(filepath.Join(damaged.StateDir(), "preserved", "*-replaced")); len(kept) != 1 {
		t.Errorf("preserved data: %q, want the data that failed verification", kept)
	}
	s.CheckLedger(harness.NoLoss, 0, w, nil)
	checkStandbyData(s.Scenario)
}

func TestMajorUpgrade_ReuseInterruptedAtEveryStep(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := newUpgradeScenario(t, previousMajor, newestMajor, cluster.Options{})
	primary := s.WaitStable()
	first, last := s.Others(primary)[0], s.Others(primary)[1]
	createReuseData(s.Scenario, primary)
	firstSame, lastSame := pinRelation(s.Scenario, first, "mixed"), pinRelation(s.Scenario, last, "mixed")
	w := s.NewWriter(cluster.WriterOptions{DSN: s.DirectDSN(), Hz: 10})
	// A process that opens a FIFO blocks.
	block := func(path string) { s.Must(unix.Mkfifo(path, 0o600)); pgtest.Chown(t, path) }

	t.Log("the leader's agent is killed while it writes the image")
	s.hold("verify")
	upgradeSucceeds(s.Scenario, "--to "+newestMajor+" --force --discard-unlogged --no-wait")
	s.waitHeld("verify")
	converted := filepath.Join(primary.StateDir(), "upgrade", "new")
	block(filepath.Join(converted, "base", "1", "fifo"))
	s.release("verify")
	waitPath(s.Scenario, filepath.Join(converted, reuse.ImagePath), true)
	s.Must(primary.Kill9(s.Ctx, cluster.Agent))
	s.Must(primary.Start())
	if waitVersion(s.Scenario, previousMajor) != primary {
		s.MustPghactl("switchover", "--force", "--candidate", primary.Name)
		s.WaitStable()
	}

	// The installation cannot delete a directory of root, and the verification cannot read a file without permissions.
	obstacle, unreadable := filepath.Join(moveOutside(s.Scenario, first, "pg_wal"), "xlogtemp.0"), relationFile(s.Scenario, first, "quiet")
	image := filepath.Join(primary.DataDir(), reuse.ImagePath)
	s.hold("promote")
	upgradeSucceeds(s.Scenario, "--to "+newestMajor+" --force --discard-unlogged --no-wait")
	s.waitHeld("promote")
	waitPath(s.Scenario, filepath.Join(first.DataDir(), "postmaster.pid"), false)
	s.Must(os.MkdirAll(filepath.Join(obstacle, "file"), 0o755))
	s.Must(os.Chmod(unreadable, 0o200))
	s.Must(os.Rename(image, image+".real"))
	block(image)
	s.release("promote")

	t.Log("the standby's agent is killed while it reads the image")
	const reading = " FROM pg_stat_activity WHERE state = 'active' AND query LIKE 'SELECT pg_catalog.pg_read_binary_file%'"
	s.WaitQuery(primary, "SELECT count(*)"+reading, "1")
	s.Must(first.Kill9(s.Ctx, cluster.Agent))
	s.Must(os.Link(image, image+".fifo"))
	s.Must(os.Rename(image+".real", image))
	s.Must(os.WriteFile(image+".fifo", nil, 0o600)) // ends the session that was left behind
	s.Must(os.Remove(image + ".fifo"))
	s.Must(first.Start())
	waitEvent(s.Scenario, first, cluster.Rule("upgrade.end").With("not reused"))

	t.Log("its host is lost during the installation")
	waitLogged(s.Scenario, first, "could not install the converted data")
	s.Must(first.Crash(s.Ctx))
	if version, _ := os.ReadFile(filepath.Join(last.DataDir(), "PG_VERSION")); string(version) != previousMajor+"\n" {
		t.Errorf("%s must keep the old version until another standby streams; PG_VERSION: %q", last.Name, version)
	}
	s.Must(os.RemoveAll(obstacle))
	s.Must(first.PowerOn(s.Ctx))

	t.Log("its agent is killed during the verification, which it completes as the leader")
	waitEvent(s.Scenario, first, cluster.Problem("reused_files_unverified"))
	waitVersion(s.Scenario, newestMajor)
	s.Must(first.Kill9(s.Ctx, cluster.Agent))
	s.Must(first.Start())
	s.WaitProblem(first, "could not verify the files reused")
	s.WaitStable()
	list, _ := s.Pghactl("list")
	t.Logf("pghactl list:\n%s", list)
	s.MustPghactl("failover", "--force", "--candidate", first.Name)
	s.Must(os.Chmod(unreadable, 0o600))
	waitLogged(s.Scenario, first, reuseVerified)
	if s.WaitWritesOn(w, s.WaitStable()); !firstSame() || !lastSame() {
		t.Fatalf("a standby was cloned\n%s", s.Dump(s.Ctx))
	}
	waitLogged(s.Scenario, last, reuseVerified)
	s.CheckLedger(harness.NoLoss, 0, w, nil)
	checkStandbyData(s.Scenario)
}
