//go:build integration && backups

package integration

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/test/cluster"
)

func TestBackup_RestoreToEachTarget(t *testing.T) {
	t.Parallel()
	s := newRestoreScenario(t, cluster.Options{})
	primary := s.waitStable()
	s.sql(primary, "INSERT INTO orders VALUES (1)")
	s.sql(primary, "SELECT pg_create_restore_point('after one')::text")
	xid := s.sql(primary, "INSERT INTO orders VALUES (2) RETURNING pg_current_xact_id()::text")
	s.sql(primary, "INSERT INTO orders VALUES (3)")
	lsn := s.sql(primary, "SELECT pg_current_wal_insert_lsn()::text")
	s.sql(primary, "INSERT INTO orders VALUES (4)")
	beforeDrop := s.serverTime(primary)
	s.sql(primary, "DROP TABLE orders")
	s.sql(primary, "CREATE TABLE orders AS SELECT 5 AS id")

	w, start := s.startWriter(cluster.WriterOptions{Hz: 10, StatementTimeout: shortTimeout}), cluster.Mono()
	for _, c := range []struct {
		args []string
		want string
	}{
		{[]string{"--to-time", beforeDrop}, "1 2 3 4"},
		{[]string{"--to-name", "after one"}, "1"},
		{[]string{"--to-xid", xid}, "1 2"},
		{[]string{"--to-lsn", lsn, "--exclusive"}, "1 2 3"},
		{[]string{"--to-latest"}, "5"},
	} {
		s.restore(c.args...)
		restored := s.waitRestore(election.RestoreReady)
		s.checkOrders(restored, c.want)
		s.checkOutOfService(restored)
		if voters := s.sql(primary, "SHOW synchronous_standby_names"); strings.Contains(voters, restored.Name) {
			t.Errorf("commits may wait for the restored member %s: %s", restored.Name, voters)
		}
		s.restore("abandon")
		s.waitOrders("5")
	}
	s.checkSameServer(w, start)
	s.checkNoFailedWrites(w)
	s.verify(noLoss, start, w, nil)
}

// Each mistake is the first transaction after the target, so PostgreSQL alone would replay all of it but the commit.
func TestBackup_RestoreUndoesEachMistake(t *testing.T) {
	t.Parallel()
	s := newRestoreScenario(t, cluster.Options{Parameters: map[string]any{"allow_in_place_tablespaces": "on"}})
	primary := s.waitStable()
	const table = "CREATE TABLE %s AS SELECT generate_series(1, 3) AS id"
	type mistake struct{ prepare, statement, database, query, before string }
	mistakes := []mistake{
		{prepare: fmt.Sprintf(table, "a"), statement: "DROP TABLE a", query: "SELECT sum(id) FROM a"},
		{prepare: fmt.Sprintf(table, "b"), statement: "TRUNCATE b", query: "SELECT sum(id) FROM b"},
		{prepare: fmt.Sprintf(table, "c"), statement: "DELETE FROM c", query: "SELECT sum(id) FROM c"},
		{prepare: fmt.Sprintf(table, "d"), statement: "ALTER TABLE d ALTER id TYPE bigint USING 0", query: "SELECT sum(id) FROM d"},
		{prepare: "CREATE SCHEMA s; " + fmt.Sprintf(table, "s.e"), statement: "DROP SCHEMA s CASCADE", query: "SELECT sum(id) FROM s.e"},
		{prepare: "CREATE DATABASE shop", statement: "DROP DATABASE shop", database: "shop", query: "SELECT 6"},
		{
			// A location in the data directory lets all members on this host have the tablespace.
			prepare: "CREATE TABLESPACE spare LOCATION ''", statement: "DROP TABLESPACE spare",
			query: "SELECT 6 FROM pg_tablespace, pg_ls_dir('pg_tblspc/' || oid) WHERE spcname = 'spare'",
		},
	}
	for i, m := range mistakes {
		s.sql(primary, m.prepare)
		mistakes[i].before = s.serverTime(primary)
		s.sql(primary, m.statement)
	}
	for _, m := range mistakes {
		s.restore("--to-time", m.before)
		ctx, cancel := context.WithTimeout(s.ctx, shortTimeout)
		got, err := queryAs(ctx, databaseDSN(s.waitRestore(election.RestoreReady), cmp.Or(m.database, "postgres")), m.query)
		if cancel(); err != nil || got != "6" {
			t.Errorf("restored to before %s: got %q, error %v; want 6", m.statement, got, err)
		}
		s.restore("abandon")
		s.waitStable()
	}
}

func TestBackup_RestoreAcceptedTwiceAndUndone(t *testing.T) {
	t.Parallel()
	s := newRestoreScenario(t, cluster.Options{})
	primary := s.waitStable()
	s.sql(primary, "INSERT INTO orders VALUES (1)")
	first := s.serverTime(primary)
	s.sql(primary, "INSERT INTO orders VALUES (2)")
	s.archiveNow(primary) // so that the second restore stops in an earlier segment than the first
	s.sql(primary, "INSERT INTO orders VALUES (3)")
	second := s.serverTime(primary)
	s.sql(primary, "DROP TABLE orders")
	s.sql(primary, "CREATE TABLE orders AS SELECT 4 AS id")

	s.restore("--to-time", second)
	restored := s.waitRestore(election.RestoreReady)
	s.sql(primary, "INSERT INTO orders VALUES (5)") // after the plan, and archived only after the shutdown
	s.must(s.serverProcess(primary, "archiver").Signal(syscall.SIGSTOP))
	s.restore("accept")
	if primary = s.waitOrders("1 2 3"); primary != restored {
		t.Fatalf("got primary %s, want the restored member %s", primary.Name, restored.Name)
	}
	for _, m := range s.Others(primary) {
		if !m.Reported(cluster.JobCompleted("rewind")) {
			t.Errorf("%s was not rewound:\n%s", m.Name, s.Dump(s.ctx))
		}
	}
	if out, err := s.Pghactl("list"); err != nil || strings.Contains(out, "restart") {
		t.Errorf("the recovery target has left a pending restart: %v\n%s", err, out)
	}
	s.sql(primary, "INSERT INTO orders VALUES (6)")
	s.waitUnprotected()

	s.restore("--to-time", first, "--timeline", "2", "--accept")
	s.sql(s.waitOrders("1"), "INSERT INTO orders VALUES (7)")

	s.restore("--to-latest", "--timeline", "1", "--accept")
	primary = s.waitOrders("4 5")

	// The cluster must be as available as before.
	s.sql(primary, "INSERT INTO orders VALUES (8)")
	s.must(s.WaitVoters(s.ctx, 2, recoveryTimeout))
	s.must(primary.Crash(s.ctx))
	successor, err := s.WaitPrimary(s.ctx, recoveryTimeout, primary)
	s.must(err)
	s.checkOrders(successor, "4 5 8")
}

func TestBackup_RestoredMemberIsNeverElected(t *testing.T) {
	t.Parallel()
	// The restored member must be the only candidate, with a working store, for twice the TTL.
	s := newRestoreScenario(t, cluster.Options{Names: oneStandby(), Etcd: cluster.EtcdExternal, TTL: 5 * time.Second})
	primary := s.waitStable()
	s.sql(primary, "INSERT INTO orders VALUES (1)")
	target := s.serverTime(primary)
	s.sql(primary, "INSERT INTO orders VALUES (2)")
	s.restore("--to-time", target)
	restored := s.waitRestore(election.RestoreReady)

	// Resuming replay makes PostgreSQL promote itself. The agent must restore it again, and archive nothing.
	s.MarkLogs()
	s.sql(restored, "SELECT pg_wal_replay_resume()::text")
	s.must(s.WaitLog(s.ctx, restored, recoveryTimeout, "restoring a backup"))
	s.waitValue(restored, "SELECT pg_get_wal_replay_pause_state()", "paused")
	s.checkOrders(s.waitRestore(election.RestoreReady), "1")
	if listing := s.pgbackrest(primary, "repo-ls", "--recurse", "archive"); strings.Contains(listing, ".history") {
		t.Errorf("the archive has a timeline of the restored member:\n%s", listing)
	}

	s.must(primary.Crash(s.ctx))
	if out, err := s.Pghactl("failover", "--candidate", restored.Name, "--force"); err == nil {
		t.Errorf("a failover to the restored member succeeded:\n%s", out)
	}
	s.must(s.Holds(s.ctx, 2*s.Options.TTL, "the restored member stays a standby", func(ctx context.Context) (bool, string) {
		code := restored.Code(ctx, "/leader")
		return code != http.StatusOK, fmt.Sprint("/leader returned ", code)
	}))
	s.checkOutOfService(restored)

	// An operator may still accept it without a leader. The old leader then follows it.
	s.restore("accept")
	s.must(primary.PowerOn(s.ctx))
	if got := s.waitOrders("1"); got != restored {
		t.Errorf("got primary %s, want the restored member %s", got.Name, restored.Name)
	}
}

func TestBackup_RestoreInPlace(t *testing.T) {
	t.Parallel()
	s := newRestoreScenario(t, cluster.Options{Names: onlyPrimary(), TTL: expiringTTL})
	only := s.waitStable()
	s.sql(only, "INSERT INTO orders VALUES (1)")
	target := s.serverTime(only)
	s.sql(only, "INSERT INTO orders VALUES (2)")

	s.checkRestoreFails("name it with --member a", "--to-time", target)
	s.restore("--to-time", target, "--member", only.Name)
	s.checkOrders(only, "1")
	s.checkOutOfService(only)
	s.restore("abandon")
	s.waitOrders("1 2")

	// A target that does not exist is noticed only after the data has been overwritten.
	s.checkRestoreFails("could not find restore point", "--to-name", "missing", "--member", only.Name)
	s.restore("abandon")
	s.waitOrders("1 2")

	s.restore("--to-time", target, "--accept", "--member", only.Name)
	s.sql(s.waitOrders("1"), "INSERT INTO orders VALUES (3)")

	// The member loses its volume, including the state directory.
	s.archiveNow(only)
	s.must(only.Crash(s.ctx))
	s.must(errors.Join(os.RemoveAll(only.DataDir()), os.RemoveAll(only.StateDir()), only.PowerOn(s.ctx)))
	s.restoreEmptyMember()
	s.waitOrders("1 3")
}

// The archive of a lost primary usually ends within a record, so replay never reaches the end of the last segment.
func TestBackup_RestoreEndsInIncompleteRecord(t *testing.T) {
	t.Parallel()
	for name, size := range map[string]int{"small": 64 << 10, "larger than a segment": 2 * walSegmentSize} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := cluster.Options{Names: onlyPrimary(), TTL: expiringTTL, Parameters: neverIdleRecovery()}
			s := newRestoreScenario(t, o)
			only := s.waitStable()
			s.archiveNow(only)
			const emit = "SELECT pg_logical_emit_message(true, 'cut', repeat('x', %d))"
			s.sql(only, fmt.Sprintf(emit, walSegmentSize-96<<10))
			s.sql(only, "INSERT INTO orders VALUES (1)")
			before := s.sql(only, "SELECT pg_walfile_name(pg_current_wal_insert_lsn())")
			end := s.sql(only, fmt.Sprintf(emit, size))
			last := s.sql(only, fmt.Sprintf("SELECT pg_walfile_name('%s'::pg_lsn - %d)", end, walSegmentSize))
			if last < before {
				t.Fatalf("the record ends in segment %s, where it begins", before)
			}
			s.sql(only, "INSERT INTO orders VALUES (2)")
			s.waitArchived(last)

			s.must(only.Crash(s.ctx))
			s.must(errors.Join(os.RemoveAll(only.DataDir()), os.RemoveAll(only.StateDir()), only.PowerOn(s.ctx)))
			s.restoreEmptyMember()
			s.waitOrders("1")
		})
	}
}

// restoreEmptyMember restores the latest state on the only member of a cluster, which has lost its data.
func (s *scenario) restoreEmptyMember() {
	s.Helper()
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "a plan for the empty member", func(context.Context) (bool, string) {
		out, err := s.Pghactl("restore", "--to-latest", "--dry-run")
		return err == nil, out
	}))
	s.restore("--to-latest", "--accept")
}

func TestBackup_RestoreDeclaredOncePerID(t *testing.T) {
	t.Parallel()
	s := newRestoreScenario(t, cluster.Options{})
	declare := func(id, at string) {
		s.patchDynamicConfig(map[string]any{"pgha": map[string]any{"restore": map[string]any{"id": id, "to_time": at}}})
	}
	waitRefusal := func(id string) {
		s.must(s.WaitFor(s.ctx, recoveryTimeout, "the refusal of "+id, func(context.Context) (bool, string) {
			out, _ := s.Pghactl("list")
			return strings.Contains(out, id) && strings.Contains(out, "future"), out
		}))
	}
	primary := s.waitStable()
	s.sql(primary, "INSERT INTO orders VALUES (1)")
	target := s.serverTime(primary)
	s.sql(primary, "INSERT INTO orders VALUES (2)")

	declare("first", target)
	s.waitRestore(election.RestoreAccepted)
	s.sql(s.waitOrders("1"), "INSERT INTO orders VALUES (3)")
	done := s.restoreStatus()

	declare("mistake", "2999-01-01 00:00:00+00")
	waitRefusal("mistake")
	declare("first", target)
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "the leader to evaluate the used ID", func(context.Context) (bool, string) {
		out, _ := s.Pghactl("list")
		return !strings.Contains(out, "mistake"), out
	}))
	declare("another-mistake", "2999-01-01 00:00:00+00") // its refusal shows that the previous run has ended
	waitRefusal("another-mistake")
	if now := s.restoreStatus(); !now.Plan.Created.Equal(done.Plan.Created) || now.Plan.Declared != "first" {
		t.Errorf("the declaration ran again: got %+v, want %+v", now.Plan, done.Plan)
	}
	s.waitOrders("1 3")
}

func (s *scenario) patchDynamicConfig(body any) {
	s.Helper()
	resp, err := s.waitStable().HTTP(s.ctx, http.MethodPatch, "/config", body)
	if s.must(err); resp.Code != http.StatusOK {
		s.Fatalf("PATCH /config: %v", resp)
	}
}

func TestBackup_RestoreRejectsBadTargets(t *testing.T) {
	t.Parallel()
	s := newRestoreScenario(t, cluster.Options{Names: oneStandby()})
	primary := s.waitStable()
	standby := s.Others(primary)[0]
	link, elsewhere := filepath.Join(standby.DataDir(), "pg_wal"), filepath.Join(standby.Volume(), "wal")
	s.must(standby.Stop(s.ctx))
	s.must(errors.Join(os.Rename(link, elsewhere), os.Symlink(elsewhere, link)))
	owner, err := os.Stat(elsewhere) // pgBackRest, run as postgres, cannot take over a link of root's
	s.must(err)
	s.must(errors.Join(os.Lchown(link, int(owner.Sys().(*syscall.Stat_t).Uid), int(owner.Sys().(*syscall.Stat_t).Gid)), standby.Start()))
	s.waitStable()
	postmaster := standby.PostmasterPID()
	s.sql(primary, "INSERT INTO orders VALUES (1)")
	s.archiveNow(primary)
	s.sql(primary, "INSERT INTO orders VALUES (2)")
	inGap := s.sql(primary, "SELECT pg_current_wal_insert_lsn()::text")
	removed := s.archiveNow(primary)

	s.restore("--to-lsn", inGap, "--dry-run")
	s.checkRestoreFails("UTC offset", "--to-time", "2026-01-05 14:30:00")
	s.checkRestoreFails("in the future", "--to-time", "2999-01-05 14:30:00+00")
	s.checkRestoreFails("no earlier backup", "--to-time", "2001-01-05 14:30:00+00")
	s.checkRestoreFails("has no backup", "--to-latest", "--backup", "nonesuch")
	s.checkRestoreFails("has no timeline", "--to-latest", "--timeline", "9")
	s.checkRestoreFails("not a streaming standby", "--to-latest", "--member", primary.Name)
	s.checkRestoreFails("no restore is in progress", "accept")
	if got := s.restoreStatus().Phase; got != "none" || standby.PostmasterPID() != postmaster {
		t.Errorf("a rejected request or a dry run has changed the cluster: restore %s", got)
	}

	// Whether a transaction exists is known only after replay. The member then returns to service.
	s.checkRestoreFails("could not find the commit of transaction", "--to-xid", "999999")
	s.waitOrders("1 2")
	if target, err := os.Readlink(link); target != elsewhere {
		t.Errorf("pg_wal no longer links to its own directory: got %q, error %v", target, err)
	}

	s.removeArchived(removed)
	s.checkRestoreFails(removed+" is missing", "--to-lsn", inGap)
}
