package postgres

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestWraparound_NamesBlockerAndRemedy(t *testing.T) {
	t.Parallel()
	n := newPrimary(t, "a")
	parameters := n.parameters()
	parameters["wal_level"], parameters["autovacuum_naptime"] = "logical", "1" // only autovacuum freezes template0
	n.must(n.restartWith(parameters))
	n.sql("SELECT pg_create_logical_replication_slot('forgotten', 'pgoutput')")
	want := func(code problem.Code, severity problem.Severity, words string) (found problem.Problem) {
		t.Helper()
		pgtest.Wait(t, fmt.Sprintf("problem %q with %q", code, words), func() (bool, string) {
			_, _ = n.Status.Observe(t.Context()) // a failure shows below
			all, err := n.Checks.WriteProblems(t.Context(), nil)
			found = append(slices.Concat(all.Writes, all.Partial), problem.Problem{})[0]
			return err == nil && found.Code == code && found.Severity == severity &&
				strings.Contains(found.String(), words), fmt.Sprintf("%+v, %v", all, err)
		})
		t.Log(found)
		return found
	}
	var none problem.Problem
	want(none.Code, none.Severity, "")

	n.pm.Stop()
	const next, perFile = wraparoundStopAge - 2000, 1 << 20
	pgtest.Run(t, n.bin("pg_resetwal"), "-x", strconv.Itoa(next), n.opt.DataDir)
	status := n.Data.Path("pg_xact", fmt.Sprintf("%04X", next/perFile))
	n.must(os.WriteFile(status, make([]byte, perFile/4), 0o600))
	pgtest.Chown(t, status)
	n.launch()
	want(problem.WraparoundNear, problem.Critical, "within 1 million transaction IDs; replication slot forgotten holds")

	_, err := pgtest.Query(t.Context(), n.dsn(),
		"DO $$ BEGIN FOR i IN 1..5000 LOOP PERFORM pg_current_xact_id(); COMMIT; END LOOP; END $$")
	if err == nil || !strings.Contains(err.Error(), "not accepting commands") {
		t.Fatalf("test precondition failed: writes are not rejected: %v", err)
	}
	p := want(problem.TransactionIDExhausted, problem.Critical, "replication slot forgotten")
	_, statement, _ := strings.Cut(p.Remedy, "or run ")
	statement, _, _ = strings.Cut(statement, ";")
	n.sql(statement)
	n.sql("VACUUM")
	pgtest.Run(t, n.bin("psql"), n.dsn()+" dbname=template1", "-c", "VACUUM")
	want(none.Code, none.Severity, "")
}

// A transaction cannot stay open across pg_resetwal, so this test lowers the age instead.
func TestVacuumBlockerQuery_NamesOldestFirst(t *testing.T) {
	t.Parallel()
	server := pgtest.Start(t, "max_prepared_transactions=1")
	var conns [2]*pgx.Conn
	for i := range conns {
		conn, err := pgx.Connect(t.Context(), server.DSN())
		if err != nil {
			t.Fatal(err)
		}
		defer closeConn(conn)
		conns[i] = conn
	}
	const advance = "DO $$ BEGIN FOR i IN 1..100 LOOP PERFORM pg_current_xact_id(); COMMIT; END LOOP; END $$"
	server.SQL(t, "BEGIN; SELECT pg_current_xact_id(); PREPARE TRANSACTION 'Bob''s'")
	server.SQL(t, advance)
	if _, err := conns[1].Exec(t.Context(), "BEGIN; SELECT pg_current_xact_id()"); err != nil {
		t.Fatal(err)
	}
	server.SQL(t, advance)
	for _, want := range []string{
		"prepared transaction 'Bob''s'", fmt.Sprint("the client backend with PID ", conns[1].PgConn().PID()), "",
	} {
		var blocker, remedy string
		pgtest.Wait(t, "blocker "+want, func() (bool, string) {
			blocker, remedy = "", ""
			err := conns[0].QueryRow(t.Context(), vacuumBlockerQuery, 50).Scan(&blocker, &remedy)
			return blocker == want && (err == nil || errors.Is(err, pgx.ErrNoRows)), fmt.Sprint(blocker, err)
		})
		if _, statement, found := strings.Cut(remedy, " or "); found {
			server.SQL(t, strings.TrimPrefix(statement, "run "))
		}
	}
}

func TestWraparoundProblem_GradesAge(t *testing.T) {
	t.Parallel()
	for age, want := range map[int]string{
		wraparoundWarningAge + 1:  "warning 1200 million",
		wraparoundCriticalAge + 1: "critical 700 million",
		2_100_000_000:             "critical 50 million",
	} {
		p := wraparoundProblem("shop", "transaction", age)
		severity, left, _ := strings.Cut(want, " ")
		if string(p.Severity) != severity || !strings.Contains(p.Summary, left) {
			t.Errorf("age %d: got %+v, want %s", age, p, want)
		}
	}
}

func TestOldSnapshots_ReportsTransactionThatHoldsBackVacuum(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	b := newStandby(t, "b", a)
	b.sql("ALTER SYSTEM SET hot_standby_feedback = on")
	b.sql("SELECT pg_reload_conf()")
	report, err := pgx.Connect(t.Context(), b.dsn())
	b.must(err)
	defer report.Close(t.Context())
	_, err = report.Exec(t.Context(), "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
	b.must(err)
	want := func(held time.Duration, reported bool) {
		t.Helper()
		pgtest.Wait(t, fmt.Sprint("reported = ", reported), func() (bool, string) {
			b.observe()
			found, err := b.Checks.OldSnapshots(t.Context(), held)
			text := fmt.Sprint(found, err)
			return err == nil && strings.Contains(text, fmt.Sprint("PID ", report.PgConn().PID())) == reported, text
		})
	}
	want(0, false) // the primary has no dead rows yet
	a.sql("DO 'BEGIN FOR i IN 1..1100 LOOP SET LOCAL synchronous_commit = off; PERFORM txid_current(); COMMIT; END LOOP; END'")
	want(0, true)
	want(time.Hour, false)
	b.must(report.Close(t.Context()))
	want(0, false)
}
