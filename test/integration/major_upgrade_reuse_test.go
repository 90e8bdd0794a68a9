//go:build integration && upgrades

package integration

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
)

const reuseVerified = "verified the files reused in the major upgrade"

// preventReuse makes the next upgrade clone the standbys.
func (s *scenario) preventReuse() {
	s.patch(map[string]any{"postgresql": map[string]any{"parameters": map[string]any{"full_page_writes": "off"}}})
	s.waitQuery(s.waitStable(), "SELECT current_setting('full_page_writes')", "off")
}

// createReuseData creates tables with every kind of index. Nothing writes to the table quiet afterwards.
func (s *scenario) createReuseData(primary *cluster.Member) {
	workload, err := os.ReadFile("../../internal/feature/majorupgrade/reuse/testdata/workload.sql")
	s.must(err)
	for statement := range strings.Lines(string(workload)) {
		s.sql(primary, statement)
	}
	s.sql(primary, "CREATE TABLE quiet AS TABLE idle")
	s.sql(primary, "VACUUM (FREEZE) quiet")
	s.waitReplayed(primary)
}

func (s *scenario) waitReplayed(primary *cluster.Member) {
	s.Helper()
	end := s.sql(primary, "CHECKPOINT; SELECT pg_current_wal_flush_lsn()")
	for _, m := range s.Others(primary) {
		s.waitQuery(m, "SELECT pg_last_wal_replay_lsn() >= '"+end+"'", "true")
	}
}

func (s *scenario) relationFile(m *cluster.Member, name string) string {
	return filepath.Join(m.DataDir(), s.sql(m, "SELECT pg_relation_filepath('"+name+"')"))
}

// pinRelation returns a function that reports whether the relation still has the file that it has now. The file stays
// open, so that no other one can get its inode.
func (s *scenario) pinRelation(m *cluster.Member, name string) (same func() bool) {
	f, err := os.Open(s.relationFile(m, name))
	s.must(err)
	s.Cleanup(func() { _ = f.Close() })
	before, err := f.Stat()
	s.must(err)
	return func() bool {
		after, err := os.Stat(s.relationFile(m, name))
		s.must(err)
		return os.SameFile(before, after)
	}
}

// moveOutside replaces a directory of a member's data with a symbolic link, and returns its new location.
func (s *scenario) moveOutside(m *cluster.Member, dir string) string {
	location := filepath.Join(m.Volume(), filepath.Base(dir))
	s.must(os.Symlink(location, location))
	s.must(unix.Renameat2(unix.AT_FDCWD, location, unix.AT_FDCWD, filepath.Join(m.DataDir(), dir), unix.RENAME_EXCHANGE))
	return location
}

func (s *scenario) waitPath(path string, present bool) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, upgradeTimeout, fmt.Sprintf("%s to exist: %t", path, present), func(context.Context) (bool, string) {
		_, err := os.Stat(path)
		return (err == nil) == present, fmt.Sprint(err)
	}))
}

// checkStandbyData runs amcheck on each standby, and compares all of its tables with the primary's.
func (s *scenario) checkStandbyData() {
	s.Helper()
	const relations = " FROM pg_class c WHERE relpersistence = 'p' AND "
	const tables = `SELECT string_agg(relname || ' ' || query_to_xml(format(
		'SELECT count(*), sum(hashtextextended(t::text, 0)) FROM %s t', oid::regclass), false, true, ''), '' ORDER BY oid)` +
		relations + "relkind IN ('r', 'm') AND (oid >= 16384 OR relname LIKE 'pg_largeobject%')"
	primary := s.waitStable()
	s.sql(primary, "CREATE EXTENSION IF NOT EXISTS amcheck")
	s.waitReplayed(primary)
	want := s.sql(primary, tables)
	for _, m := range s.Others(primary) {
		if got := s.sql(m, tables); got != want || !strings.Contains(got, "<sum>") {
			s.Errorf("the tables of %s differ from the primary's:\n%s\nwant:\n%s", m.Name, got, want)
		}
		s.sql(m, "SELECT bt_index_check(oid, true)"+relations+"relkind = 'i' AND relam = (SELECT oid FROM pg_am WHERE amname = 'btree')")
		if found := s.sql(m, "SELECT verify_heapam(oid, check_toast => true)"+relations+"relkind IN ('r', 'm', 't')"); found != "" {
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
			s.mustPghactl("switchover", "--force")
			primary := s.waitStable()
			s.sql(primary, "CREATE TABLESPACE fast LOCATION ''")
			s.sql(primary, "CREATE TABLE orders TABLESPACE fast AS SELECT generate_series(1, 1000) AS id")
			s.createReuseData(primary)
			pins, tablespace := map[string]func() bool{}, "pg_tblspc/"+s.sql(primary, "SELECT max(oid) FROM pg_tablespace")
			for _, m := range s.Members {
				s.moveOutside(m, tablespace)
				for _, name := range []string{"mixed", "mixed_pkey", "orders", "totals", "pg_largeobject"} {
					pins[name+" on "+m.Name] = s.pinRelation(m, name)
				}
			}
			w := s.startWriter(cluster.WriterOptions{DSN: s.DirectDSN(), Hz: 20})
			s.must(w.WaitAcks(s.ctx, 5, shortTimeout))

			if out := s.upgradeSucceeds("--to " + c.to + " --force --discard-unlogged"); !strings.Contains(out, "public.cache") {
				t.Error("no warning names the unlogged table")
			}
			s.sql(primary, "UPDATE mixed SET n = 7 WHERE id % 500 = 0; DROP TABLE copied")
			s.waitWritesOn(w, s.waitVersion(c.to))
			for _, m := range s.Others(primary) {
				s.waitPath(filepath.Join(m.StateDir(), "reuse.json"), false)
				if dirs, _ := filepath.Glob(filepath.Join(m.DataDir(), tablespace, "*")); len(dirs) != 1 || !m.Logged(reuseVerified) {
					t.Fatalf("%s has not verified its files, or its tablespace has %q\n%s", m.Name, dirs, s.Dump(s.ctx))
				}
			}
			s.waitPath(filepath.Join(primary.DataDir(), reuse.ImagePath), false)
			s.verify(noLoss, 0, w, nil)
			s.checkStandbyData()

			s.mustPghactl("switchover", "--force")
			s.sql(s.waitStable(), "INSERT INTO cache VALUES (1); INSERT INTO orders VALUES (nextval('numbers'))")
			for name, same := range pins {
				if !same() {
					t.Errorf("the file of %s was not reused", name)
				}
			}
		})
	}
}

// flipBit damages a row of the table quiet, and returns its file.
func (s *scenario) flipBit(m *cluster.Member) string {
	file := s.relationFile(m, "quiet")
	data, err := os.ReadFile(file)
	s.must(err)
	data[len(data)-10] ^= 1
	s.must(os.WriteFile(file, data, 0o600))
	return file
}

func TestMajorUpgrade_ReuseSurvivesDamagedLeader(t *testing.T) {
	t.Parallel()
	s := newUpgradeScenario(t, previousMajor, newestMajor, cluster.Options{})
	primary := s.waitStable()
	s.createReuseData(primary)
	s.flipBit(primary)
	s.upgradeSucceeds("--to " + newestMajor + " --force --discard-unlogged")
	for _, m := range s.Others(primary) {
		s.waitLogged(m, "so "+primary.Name+" is probably damaged")
	}
	candidate := s.Others(primary)[0].Name
	s.ctlFails("not verified yet", "switchover", "--force", "--candidate", candidate)
	s.mustPghactl("failover", "--force", "--candidate", candidate)
	_, err := s.WaitPrimary(s.ctx, promoteTimeout, primary) // the former one may fail /replica because of its damage
	s.must(err)
	s.mustPghactl("reinit", primary.Name, "--force", "--wait")
	for _, m := range s.Others(primary) {
		if s.waitLogged(m, reuseVerified); m.Reported(cluster.Rule("member.reuse_mismatch")) {
			t.Errorf("%s has replaced its intact files", m.Name)
		}
	}
	s.checkStandbyData()
}

// One standby has a flipped bit, and the other has received the shutdown checkpoint but never replays it.
func TestMajorUpgrade_ReuseClonesOnDoubt(t *testing.T) {
	t.Parallel()
	s := newUpgradeScenario(t, "15", newestMajor, cluster.Options{})
	primary := s.waitStable()
	damaged, lagging := s.Others(primary)[0], s.Others(primary)[1]
	s.createReuseData(primary)
	s.sql(damaged, "CHECKPOINT")
	file := s.flipBit(damaged)
	w := s.startWriter(cluster.WriterOptions{DSN: s.DirectDSN(), Hz: 10})

	s.hold("stop")
	s.upgradeSucceeds("--to " + newestMajor + " --force --discard-unlogged --no-wait")
	s.waitHeld("stop")
	s.sql(lagging, "SELECT pg_wal_replay_pause()")
	s.release("stop")
	s.waitEvent(damaged, cluster.Rule("member.reuse_mismatch").With(filepath.Base(file), "has different content"))
	s.waitLogged(lagging, "did not stop at the shutdown checkpoint")
	s.waitWritesOn(w, s.waitVersion(newestMajor))
	s.waitPath(filepath.Join(damaged.StateDir(), "reuse.json"), false)
	if kept, _ := filepath.Glob(filepath.Join(damaged.StateDir(), "preserved", "*-replaced")); len(kept) != 1 {
		t.Errorf("preserved data: %q, want the data that failed verification", kept)
	}
	s.verify(noLoss, 0, w, nil)
	s.checkStandbyData()
}

func TestMajorUpgrade_ReuseInterruptedAtEveryStep(t *testing.T) {
	t.Parallel()
	s := newUpgradeScenario(t, previousMajor, newestMajor, cluster.Options{})
	primary := s.waitStable()
	first, last := s.Others(primary)[0], s.Others(primary)[1]
	s.createReuseData(primary)
	firstSame, lastSame := s.pinRelation(first, "mixed"), s.pinRelation(last, "mixed")
	w := s.startWriter(cluster.WriterOptions{DSN: s.DirectDSN(), Hz: 10})
	// A process that opens a FIFO blocks.
	block := func(path string) { s.must(unix.Mkfifo(path, 0o600)); pgtest.Chown(t, path) }

	t.Log("the leader's agent is killed while it writes the image")
	s.hold("verify")
	s.upgradeSucceeds("--to " + newestMajor + " --force --discard-unlogged --no-wait")
	s.waitHeld("verify")
	converted := filepath.Join(primary.StateDir(), "upgrade", "new")
	block(filepath.Join(converted, "base", "1", "fifo"))
	s.release("verify")
	s.waitPath(filepath.Join(converted, reuse.ImagePath), true)
	s.must(primary.Kill9(s.ctx, cluster.Agent))
	s.must(primary.Start())
	if s.waitVersion(previousMajor) != primary {
		s.mustPghactl("switchover", "--force", "--candidate", primary.Name)
		s.waitStable()
	}

	// The installation cannot delete a directory of root, and the verification cannot read a file without permissions.
	obstacle, unreadable := filepath.Join(s.moveOutside(first, "pg_wal"), "xlogtemp.0"), s.relationFile(first, "quiet")
	image := filepath.Join(primary.DataDir(), reuse.ImagePath)
	s.hold("promote")
	s.upgradeSucceeds("--to " + newestMajor + " --force --discard-unlogged --no-wait")
	s.waitHeld("promote")
	s.waitPath(filepath.Join(first.DataDir(), "postmaster.pid"), false)
	s.must(os.MkdirAll(filepath.Join(obstacle, "file"), 0o755))
	s.must(os.Chmod(unreadable, 0o200))
	s.must(os.Rename(image, image+".real"))
	block(image)
	s.release("promote")

	t.Log("the standby's agent is killed while it reads the image")
	const reading = " FROM pg_stat_activity WHERE state = 'active' AND query LIKE 'SELECT pg_catalog.pg_read_binary_file%'"
	s.waitQuery(primary, "SELECT count(*)"+reading, "1")
	s.must(first.Kill9(s.ctx, cluster.Agent))
	s.must(os.Link(image, image+".fifo"))
	s.must(os.Rename(image+".real", image))
	s.must(os.WriteFile(image+".fifo", nil, 0o600)) // ends the session that was left behind
	s.must(os.Remove(image + ".fifo"))
	s.must(first.Start())
	s.waitEvent(first, cluster.Rule("upgrade.end").With("not reused"))

	t.Log("its host is lost during the installation")
	s.waitLogged(first, "could not install the converted data")
	s.must(first.Crash(s.ctx))
	if version, _ := os.ReadFile(filepath.Join(last.DataDir(), "PG_VERSION")); string(version) != previousMajor+"\n" {
		t.Errorf("%s must keep the old version until another standby streams; PG_VERSION: %q", last.Name, version)
	}
	s.must(os.RemoveAll(obstacle))
	s.must(first.PowerOn(s.ctx))

	t.Log("its agent is killed during the verification, which it completes as the leader")
	s.waitEvent(first, cluster.Problem("reused_files_unverified"))
	s.waitVersion(newestMajor)
	s.must(first.Kill9(s.ctx, cluster.Agent))
	s.must(first.Start())
	s.waitProblem(first, "could not verify the files reused")
	s.waitStable()
	list, _ := s.Pghactl("list")
	t.Logf("pghactl list:\n%s", list)
	s.mustPghactl("failover", "--force", "--candidate", first.Name)
	s.must(os.Chmod(unreadable, 0o600))
	s.waitLogged(first, reuseVerified)
	if s.waitWritesOn(w, s.waitStable()); !firstSame() || !lastSame() {
		t.Fatalf("a standby was cloned\n%s", s.Dump(s.ctx))
	}
	s.waitLogged(last, reuseVerified)
	s.verify(noLoss, 0, w, nil)
	s.checkStandbyData()
}
