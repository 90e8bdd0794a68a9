//go:build integration && upgrades

package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/majorupgrade"
	"github.com/pgha/pgha/test/cluster"
)

// upgradeJSON runs pghactl upgrade with -o json, and decodes the result that follows its progress messages.
func (s *scenario) upgradeJSON(args string, result any) {
	s.Helper()
	out := s.upgradeSucceeds(args + " -o json")
	s.must(json.NewDecoder(strings.NewReader(out[max(0, strings.Index(out, "{")):])).Decode(result))
}

// waitKept waits until the other two members run the new version, and kept is stopped with the old one. It returns the
// primary.
func (s *scenario) waitKept(kept *cluster.Member) (primary *cluster.Member) {
	s.Helper()
	const query = "SELECT left(current_setting('server_version_num'), 2) FROM pg_stat_replication WHERE state = 'streaming'"
	s.must(s.WaitFor(s.ctx, upgradeTimeout, "the new version beside "+kept.Name, func(ctx context.Context) (bool, string) {
		for _, primary = range s.Others(kept) {
			if got, _ := primary.SQL(ctx, query); got == newestMajor && primary.Code(ctx, "/primary") == http.StatusOK {
				list, _ := s.Pghactl("list")
				stopped := strings.Contains(list, "[member_kept]")
				return stopped && kept.Code(ctx, "/readiness") == http.StatusOK, list
			}
		}
		return false, "no primary has a standby"
	}))
	s.waitOperations()
	if version, _ := os.ReadFile(filepath.Join(kept.DataDir(), "PG_VERSION")); string(version) != previousMajor+"\n" {
		s.Fatalf("%s has the version %q", kept.Name, version)
	}
	return primary
}

func (s *scenario) waitLogged(m *cluster.Member, texts ...string) {
	s.Helper()
	s.must(s.WaitLog(s.ctx, m, upgradeTimeout, texts...))
}

func (s *scenario) waitEvent(m *cluster.Member, e cluster.Event) {
	s.Helper()
	s.must(s.WaitEvent(s.ctx, m, upgradeTimeout, e))
}

func TestMajorUpgrade_RehearsalNamesEveryObject(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Names: onlyPrimary(), PostgresBin: majorBin(t, "15")})
	m := s.waitStable()
	pid, want := m.PostmasterPID(), []string{`VIEW "mon.top" in database "postgres"`, "checkpoints_timed", `ROLE "tester"`}
	s.sql(m, `CREATE DATABASE "host=x 'y"`)
	s.sql(m, "CREATE SCHEMA mon; CREATE ROLE tester; ALTER ROLE tester SET force_parallel_mode = on; CREATE EXTENSION pg_trgm")
	s.sql(m, "CREATE TABLE documents AS SELECT lo_create(0) AS body")
	for i := range 100 { // more than fit into the record of an operation
		s.sql(m, fmt.Sprintf("CREATE VIEW mon.writer%d AS SELECT * FROM pg_stat_bgwriter; GRANT SELECT ON mon.writer%[1]d TO PUBLIC", i))
		want = append(want, fmt.Sprintf(`VIEW "mon.writer%d"`, i))
	}
	s.sql(m, "CREATE VIEW mon.top AS SELECT * FROM mon.writer0")
	s.upgradeFails("--to 19 --check", append(want, "and 101 more")...)
	s.sql(m, "DROP ROLE tester")
	s.upgradeFails("--to 19 --force", "nothing was changed", `VIEW "mon.writer`)
	s.sql(m, "DROP SCHEMA mon CASCADE")
	s.upgradeFails("--to 19 --check --keep-standby", "needs 3 members")
	if out := s.upgradeSucceeds("--to 19 --check"); !strings.Contains(out, "writes stop for about") || m.PostmasterPID() != pid {
		t.Error("the check predicts no outage, or the primary was restarted")
	}
	s.waitVersion("15")
}

func TestMajorUpgrade_RevertContinuesBackupsThenFinish(t *testing.T) {
	t.Parallel()
	o := cluster.Options{PostgresBin: majorBin(t, previousMajor), Parameters: map[string]any{"autovacuum": false}}
	s := newBackupScenario(t, o, nil)
	waitBackup := func(major string) {
		t.Helper()
		s.waitOverview("a new backup of version "+major, func(o backup.Overview) bool {
			if len(o.Repos) == 0 || len(o.Repos[0].Backups) == 0 {
				return false
			}
			return fmt.Sprint(o.Repos[0].Backups[len(o.Repos[0].Backups)-1].Major) == major
		})
		s.waitOperations()
	}
	waitBackup(previousMajor)
	primary := s.waitSettled()
	kept := s.Others(primary)[1]
	s.sql(primary, "CREATE TABLE orders AS SELECT 'before' AS note")
	s.upgradeFails("revert --force", "has not been upgraded")
	s.patch(map[string]any{"pgha": map[string]any{"postgres_version": 19, "upgrade_keep_standby": true}})
	primary = s.waitKept(kept)
	waitBackup(newestMajor)
	s.waitQuery(primary, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = '"+kept.Name+"'", "0")
	if out, err := s.Pghactl("reinit", kept.Name, "--force"); err == nil || !strings.Contains(out, "upgrade finish") {
		t.Errorf("reinit of the kept standby: %v\n%s", err, out)
	}
	list, _ := s.Pghactl("list")
	t.Logf("pghactl list:\n%s", list)

	var before, after majorupgrade.RevertResult
	s.upgradeJSON("revert --check", &before)
	for _, end := range []string{"COMMIT", "ROLLBACK", "COMMIT"} {
		s.sql(primary, "BEGIN; INSERT INTO orders VALUES ('discarded'); "+end)
	}
	s.upgradeJSON("revert --check", &after)
	if a, b := before.Discarded.Count, after.Discarded.Count; a == nil || b == nil || *b-*a != 2 {
		t.Error("the count of discarded commits has not grown by 2")
	}
	if out := s.upgradeSucceeds("revert --force"); !strings.Contains(out, "WAL position") {
		t.Error("the new version was not shut down cleanly")
	}
	s.sql(s.waitVersion(previousMajor), "INSERT INTO orders VALUES ('later')")
	if found, _ := filepath.Glob(filepath.Join(primary.StateDir(), "preserved", "*", "PG_VERSION")); len(found) == 0 {
		t.Errorf("%s has not preserved the discarded data", primary.Name)
	}
	s.waitProblem(kept, "that upgrade was reverted")
	s.upgradeFails("finish --force", "already been reverted")
	waitBackup(previousMajor)
	s.archiveNow(kept)
	s.mustPghactl("backup", "verify")

	s.upgradeSucceeds("--to 19 --force --keep-member " + primary.Name)
	s.waitKept(primary)
	s.must(primary.Crash(s.ctx))
	s.upgradeSucceeds("finish --force")
	s.upgradeFails("revert --force", "the upgrade is finished")
	s.must(primary.PowerOn(s.ctx))
	s.waitVersion(newestMajor)
	waitBackup(newestMajor)
	for _, m := range s.Members {
		s.waitQuery(m, "SELECT string_agg(note, ',' ORDER BY note) FROM orders", "before,later")
	}
	s.checkStandbyData()
}

// A direct client commits after every count that a running server could give.
func TestMajorUpgrade_RevertCountsLastCommits(t *testing.T) {
	t.Parallel()
	s := newUpgradeScenario(t, previousMajor, newestMajor, cluster.Options{Parameters: map[string]any{"autovacuum": false}})
	primary := s.waitStable()
	s.sql(primary, "CREATE TABLE orders (id int)")
	s.upgradeSucceeds("--to " + newestMajor + " --force --keep-standby")
	var before majorupgrade.RevertResult
	s.upgradeJSON("revert --check", &before)
	s.hold("stop")
	result := make(chan string, 1)
	go func() { result <- fmt.Sprint(s.Pghactl("upgrade", "revert", "--force")) }()
	s.waitHeld("stop")
	for _, end := range []string{"COMMIT", "ROLLBACK", "COMMIT"} {
		s.sql(primary, "BEGIN; INSERT INTO orders VALUES (1); "+end)
	}
	s.release("stop")
	// The agent commits too, so only the number of transactions that did not commit is known.
	out := <-result
	t.Log(out)
	d, last := before.Discarded, strings.LastIndex(out, "commits:")
	var count, next int64
	_, err := fmt.Sscanf(out[max(last, 0):], "commits: %d below transaction ID %d, and no others", &count, &next)
	if known := int64(d.NextXID); err != nil || next < known+3 || count != *d.Count+next-known-1 {
		t.Errorf("want one rollback and at least two commits after %d commits below %d (error: %v)\n%s",
			*d.Count, known, err, s.Dump(s.ctx))
	}
}

func TestMajorUpgrade_RevertInterruptedAtEveryStep(t *testing.T) {
	t.Parallel()
	s := newUpgradeScenario(t, previousMajor, newestMajor, cluster.Options{})
	primary := s.waitStable()
	kept := s.Others(primary)[0]
	s.sql(primary, "CREATE TABLE orders AS SELECT 'before' AS note")
	s.upgradeSucceeds("--to " + newestMajor + " --force --keep-member " + kept.Name)
	s.sql(primary, "INSERT INTO orders VALUES ('discarded')")
	w, pid := s.startWriter(cluster.WriterOptions{DSN: s.DirectDSN(), Hz: 10}), primary.PostmasterPID()

	t.Log("the kept data does not start, and its host is lost")
	needed := filepath.Join(kept.DataDir(), "pg_twophase")
	s.must(os.Chmod(needed, 0))
	s.upgradeSucceeds("revert --force --no-wait")
	s.waitLogged(kept, "pg_twophase")
	s.must(kept.Crash(s.ctx))
	s.must(os.Chmod(needed, 0o700))
	s.must(kept.PowerOn(s.ctx))
	s.waitLogged(kept, "nothing was discarded")
	if s.waitKept(kept).PostmasterPID() != pid {
		t.Fatal("the new version was stopped before the old one had started")
	}

	t.Log("the kept standby's agent is killed while the new version stops")
	s.hold("stop")
	s.upgradeSucceeds("revert --force --no-wait")
	s.waitHeld("stop")
	s.waitEvent(primary, cluster.Rule("upgrade.step_down"))
	s.waitQuery(kept, "SELECT pg_is_in_recovery()", "true")
	if kept.Code(s.ctx, "/replica") == http.StatusOK {
		t.Error("the old version passes the health check")
	}
	s.must(kept.Kill9(s.ctx, cluster.Agent))
	s.must(kept.Start())
	s.waitOperations()
	s.release("stop")
	s.must(s.WaitFor(s.ctx, upgradeTimeout, "the leader's shutdown", func(context.Context) (bool, string) {
		return primary.PostmasterPID() != pid, "it is running"
	}))
	primary = s.waitKept(kept)
	s.waitWritesOn(w, primary)
	lost, err := s.Verify(s.ctx, primary, w.Ledger)
	if s.checkSingleWriter("client", w.Stop()); err != nil || len(lost) > 0 {
		t.Fatalf("the reverts that were rolled back have lost the rows %v: %v", lost, err)
	}

	t.Log("the leader's host is lost while it stops, and the kept standby's before its promotion")
	s.hold("stop", "promote")
	s.upgradeSucceeds("revert --force --no-wait")
	s.waitHeld("stop")
	// The remaining standby would replace the leader by its vote, which ends a revert without discarding anything.
	voter := slices.DeleteFunc(s.Others(kept), func(m *cluster.Member) bool { return m == primary })[0]
	s.must(voter.Freeze(s.ctx, cluster.Agent))
	s.must(primary.Crash(s.ctx))
	s.release("stop")
	s.waitHeld("promote")
	s.must(kept.Crash(s.ctx))
	s.must(voter.Thaw(s.ctx))
	s.release("promote")
	s.must(primary.PowerOn(s.ctx))
	// Two hosts were down, and the lease starts again when the store returns.
	s.must(s.Etcd.Members[slices.Index(s.Members, primary)].WaitReady(s.ctx))
	s.must(s.Holds(s.ctx, s.Options.TTL+5*time.Second, "the new version accepts no writes", func(ctx context.Context) (bool, string) {
		return !slices.ContainsFunc(s.Others(kept), func(m *cluster.Member) bool {
			got, _ := m.SQL(ctx, "SELECT pg_is_in_recovery()::text")
			return got == "false"
		}), "a primary is running"
	}))
	s.hold("clone")
	s.must(kept.PowerOn(s.ctx))

	t.Log("a host is lost while it clones the old version")
	s.waitHeld("clone")
	s.requireAt(kept, "clone")
	first := s.Others(kept)[0]
	s.must(first.Crash(s.ctx))
	s.release("clone")
	s.must(first.PowerOn(s.ctx))
	s.waitVersion(previousMajor)
	s.checkStandbyData()
	for _, m := range s.Members {
		s.waitQuery(m, "SELECT string_agg(note, ',') FROM orders", "before")
	}
}
