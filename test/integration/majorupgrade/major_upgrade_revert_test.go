//go:build integration && upgrades

package majorupgrade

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

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/feature/majorupgrade"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// upgradeJSON runs pghactl upgrade with -o json, and decodes the result that follows its progress messages.
func upgradeJSON(s *harness.Scenario, args string, result any) {
	s.Helper()
	out := upgradeSucceeds(s, args+" -o json")
	s.Must(json.NewDecoder(strings.NewReader(out[max(0, strings.Index(out, "{")):])).Decode(result))
}

// waitKept waits until the other two members run the new version, and kept is stopped with the old one. It returns the
// primary.
func waitKept(s *harness.Scenario, kept *cluster.Member) (primary *cluster.Member) {
	s.Helper()
	const query = "SELECT left(current_setting('server_version_num'), 2) FROM pg_stat_replication WHERE state = 'streaming'"
	s.Must(s.WaitFor(s.Ctx, upgradeTimeout, "the new version beside "+kept.Name, func(ctx context.Context) (bool, string) {
		for _, primary = range s.Others(kept) {
			if got, _ := primary.SQL(ctx, query); got == newestMajor && primary.Code(ctx, "/primary") == http.StatusOK {
				list, _ := s.Pghactl("list")
				stopped := strings.Contains(list, "[member_kept]")
				return stopped && kept.Code(ctx, "/readiness") == http.StatusOK, list
			}
		}
		return false, "no primary has a standby"
	}))
	waitOperations(s)
	if version, _ := os.ReadFile(filepath.Join(kept.DataDir(), "PG_VERSION")); string(version) != previousMajor+"\n" {
		s.Fatalf("%s has the version %q", kept.Name, version)
	}
	return primary
}

func waitLogged(s *harness.Scenario, m *cluster.Member, texts ...string) {
	s.Helper()
	s.Must(s.WaitLog(s.Ctx, m, upgradeTimeout, texts...))
}

func waitEvent(s *harness.Scenario, m *cluster.Member, e cluster.Event) {
	s.Helper()
	s.Must(s.WaitEvent(s.Ctx, m, upgradeTimeout, e))
}

func TestMajorUpgrade_RehearsalNamesEveryObject(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{Names: harness.OnlyPrimary(), PostgresBin: majorBin(t, "15")})
	m := s.WaitStable()
	pid, want := m.PostmasterPID(), []string{`VIEW "mon.top" in database "postgres"`, "checkpoints_timed", `ROLE "tester"`}
	s.SQL(m, `CREATE DATABASE "host=x 'y"`)
	s.SQL(m, "CREATE SCHEMA mon; CREATE ROLE tester; ALTER ROLE tester SET force_parallel_mode = on; CREATE EXTENSION pg_trgm")
	s.SQL(m, "CREATE TABLE documents AS SELECT lo_create(0) AS body")
	for i := range 100 { // more than fit into the record of an operation
		s.SQL(m, fmt.Sprintf("CREATE VIEW mon.writer%d AS SELECT * FROM pg_stat_bgwriter; GRANT SELECT ON mon.writer%[1]d TO PUBLIC", i))
		want = append(want, fmt.Sprintf(`VIEW "mon.writer%d"`, i))
	}
	s.SQL(m, "CREATE VIEW mon.top AS SELECT * FROM mon.writer0")
	upgradeFails(s, "--to 19 --check", append(want, "and 101 more")...)
	s.SQL(m, "DROP ROLE tester")
	upgradeFails(s, "--to 19 --force", "nothing was changed", `VIEW "mon.writer`)
	s.SQL(m, "DROP SCHEMA mon CASCADE")
	upgradeFails(s, "--to 19 --check --keep-standby", "needs 3 members")
	if out := upgradeSucceeds(s, "--to 19 --check"); !strings.Contains(out, "writes stop for about") || m.PostmasterPID() != pid {
		t.Error("the check predicts no outage, or the primary was restarted")
	}
	waitVersion(s, "15")
}

func TestMajorUpgrade_RevertContinuesBackupsThenFinish(t *testing.T) {
	t.Parallel()
	o := cluster.Options{PostgresBin: majorBin(t, previousMajor), Parameters: map[string]any{"autovacuum": false}}
	s := harness.NewBackupScenario(t, o, nil)
	waitBackup := func(major string) {
		t.Helper()
		s.WaitOverview("a new backup of version "+major, func(o backupclient.Overview) bool {
			if len(o.Repos) == 0 || len(o.Repos[0].Backups) == 0 {
				return false
			}
			return fmt.Sprint(o.Repos[0].Backups[len(o.Repos[0].Backups)-1].Major) == major
		})
		waitOperations(s.Scenario)
	}
	waitBackup(previousMajor)
	primary := waitSettled(s.Scenario)
	kept := s.Others(primary)[1]
	s.SQL(primary, "CREATE TABLE orders AS SELECT 'before' AS note")
	upgradeFails(s.Scenario, "revert --force", "has not been upgraded")
	s.Patch(map[string]any{"pgha": map[string]any{"postgres_version": 19, "upgrade_keep_standby": true}})
	primary = waitKept(s.Scenario, kept)
	waitBackup(newestMajor)
	s.WaitQuery(primary, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = '"+kept.Name+"'", "0")
	if out, err := s.Pghactl("reinit", kept.Name, "--force"); err == nil || !strings.Contains(out, "upgrade finish") {
		t.Errorf("reinit of the kept standby: %v\n%s", err, out)
	}
	list, _ := s.Pghactl("list")
	t.Logf("pghactl list:\n%s", list)

	var before, after majorupgrade.RevertResult
	upgradeJSON(s.Scenario, "revert --check", &before)
	for _, end := range []string{"COMMIT", "ROLLBACK", "COMMIT"} {
		s.SQL(primary, "BEGIN; INSERT INTO orders VALUES ('discarded'); "+end)
	}
	upgradeJSON(s.Scenario, "revert --check", &after)
	if a, b := before.Discarded.Count, after.Discarded.Count; a == nil || b == nil || *b-*a != 2 {
		t.Error("the count of discarded commits has not grown by 2")
	}
	if out := upgradeSucceeds(s.Scenario, "revert --force"); !strings.Contains(out, "WAL position") {
		t.Error("the new version was not shut down cleanly")
	}
	s.SQL(waitVersion(s.Scenario, previousMajor), "INSERT INTO orders VALUES ('later')")
	if found, _ := filepath.Glob(filepath.Join(primary.StateDir(), "preserved", "*", "PG_VERSION")); len(found) == 0 {
		t.Errorf("%s has not preserved the discarded data", primary.Name)
	}
	s.WaitProblem(kept, "that upgrade was reverted")
	upgradeFails(s.Scenario, "finish --force", "already been reverted")
	waitBackup(previousMajor)
	s.ArchiveNow(kept)
	s.MustPghactl("backup", "verify")

	upgradeSucceeds(s.Scenario, "--to 19 --force --keep-member "+primary.Name)
	waitKept(s.Scenario, primary)
	s.Must(primary.Crash(s.Ctx))
	upgradeSucceeds(s.Scenario, "finish --force")
	upgradeFails(s.Scenario, "revert --force", "the upgrade is finished")
	s.Must(primary.PowerOn(s.Ctx))
	waitVersion(s.Scenario, newestMajor)
	waitBackup(newestMajor)
	for _, m := range s.Members {
		s.WaitQuery(m, "SELECT string_agg(note, ',' ORDER BY note) FROM orders", "before,later")
	}
	checkStandbyData(s.Scenario)
}

// A direct client commits after every count that a running server could give.
func TestMajorUpgrade_RevertCountsLastCommits(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := newUpgradeScenario(t, previousMajor, newestMajor, cluster.Options{Parameters: map[string]any{"autovacuum": false}})
	primary := s.WaitStable()
	s.SQL(primary, "CREATE TABLE orders (id int)")
	upgradeSucceeds(s.Scenario, "--to "+newestMajor+" --force --keep-standby")
	var before majorupgrade.RevertResult
	upgradeJSON(s.Scenario, "revert --check", &before)
	s.hold("stop")
	result := make(chan string, 1)
	go func() { result <- fmt.Sprint(s.Pghactl("upgrade", "revert", "--force")) }()
	s.waitHeld("stop")
	for _, end := range []string{"COMMIT", "ROLLBACK", "COMMIT"} {
		s.SQL(primary, "BEGIN; INSERT INTO orders VALUES (1); "+end)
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
			*d.Count, known, err, s.Dump(s.Ctx))
	}
}

func TestMajorUpgrade_RevertInterruptedAtEveryStep(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := newUpgradeScenario(t, previousMajor, newestMajor, cluster.Options{})
	primary := s.WaitStable()
	kept := s.Others(primary)[0]
	s.SQL(primary, "CREATE TABLE orders AS SELECT 'before' AS note")
	upgradeSucceeds(s.Scenario, "--to "+newestMajor+" --force --keep-member "+kept.Name)
	s.SQL(primary, "INSERT INTO orders VALUES ('discarded')")
	w, pid := s.NewWriter(cluster.WriterOptions{DSN: s.DirectDSN(), Hz: 10}), primary.PostmasterPID()

	t.Log("the kept data does not start, and its host is lost")
	needed := filepath.Join(kept.DataDir(), "pg_twophase")
	s.Must(os.Chmod(needed, 0))
	upgradeSucceeds(s.Scenario, "revert --force --no-wait")
	waitLogged(s.Scenario, kept, "pg_twophase")
	s.Must(kept.Crash(s.Ctx))
	s.Must(os.Chmod(needed, 0o700))
	s.Must(kept.PowerOn(s.Ctx))
	waitLogged(s.Scenario, kept, "nothing was discarded")
	if waitKept(s.Scenario, kept).PostmasterPID() != pid {
		t.Fatal("the new version was stopped before the old one had started")
	}

	t.Log("the kept standby's agent is killed while the new version stops")
	s.hold("stop")
	upgradeSucceeds(s.Scenario, "revert --force --no-wait")
	s.waitHeld("stop")
	waitEvent(s.Scenario, primary, cluster.Rule("upgrade.step_down"))
	s.WaitQuery(kept, "SELECT pg_is_in_recovery()", "true")
	if kept.Code(s.Ctx, "/replica") == http.StatusOK {
		t.Error("the old version passes the health check")
	}
	s.Must(kept.Kill9(s.Ctx, cluster.Agent))
	s.Must(kept.Start())
	waitOperations(s.Scenario)
	s.release("stop")
	s.Must(s.WaitFor(s.Ctx, upgradeTimeout, "the leader's shutdown", func(context.Context) (bool, string) {
		return primary.PostmasterPID() != pid, "it is running"
	}))
	primary = waitKept(s.Scenario, kept)
	s.WaitWritesOn(w, primary)
	lost, err := s.Verify(s.Ctx, primary, w.Ledger)
	if s.CheckSingleWriter("client", w.Stop()); err != nil || len(lost) > 0 {
		t.Fatalf("UNSAFE: the reverts that were rolled back have lost the rows %v: %v", lost, err)
	}

	t.Log("the leader's host is lost while it stops, and the kept standby's before its promotion")
	s.hold("stop", "promote")
	upgradeSucceeds(s.Scenario, "revert --force --no-wait")
	s.waitHeld("stop")
	// The remaining standby would replace the leader by its vote, which ends a revert without discarding anything.
	voter := slices.DeleteFunc(s.Others(kept), func(m *cluster.Member) bool { return m == primary })[0]
	s.Must(voter.Freeze(s.Ctx, cluster.Agent))
	s.Must(primary.Crash(s.Ctx))
	s.release("stop")
	s.waitHeld("promote")
	s.Must(kept.Crash(s.Ctx))
	s.Must(voter.Thaw(s.Ctx))
	s.release("promote")
	s.Must(primary.PowerOn(s.Ctx))
	// Two hosts were down, and the lease starts again when the store returns.
	s.Must(s.Etcd.Members[slices.Index(s.Members, primary)].WaitReady(s.Ctx))
	s.Must(s.Holds(s.Ctx, s.Options.TTL+5*time.Second, "the new version accepts no writes", func(ctx context.Context) (bool, string) {
		return !slices.ContainsFunc(s.Others(kept), func(m *cluster.Member) bool {
			got, _ := m.SQL(ctx, "SELECT pg_is_in_recovery()::text")
			return got == "false"
		}), "a primary is running"
	}))
	s.hold("clone")
	s.Must(kept.PowerOn(s.Ctx))

	t.Log("a host is lost while it clones the old version")
	s.waitHeld("clone")
	s.requireAt(kept, "clone")
	first := s.Others(kept)[0]
	s.Must(first.Crash(s.Ctx))
	s.release("clone")
	s.Must(first.PowerOn(s.Ctx))
	waitVersion(s.Scenario, previousMajor)
	checkStandbyData(s.Scenario)
	for _, m := range s.Members {
		s.WaitQuery(m, "SELECT string_agg(note, ',') FROM orders", "before")
	}
}
