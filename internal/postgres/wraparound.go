package postgres

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/base/problem"
)

// Ages of the oldest unfrozen ID. The first two are those of the alerts.
const (
	wraparoundWarningAge  = 1_000_000_000
	wraparoundCriticalAge = 1_500_000_000
	// wraparoundStopAge is slightly less than the age at which PostgreSQL assigns no more IDs, 2^31 - 3 million.
	wraparoundStopAge = 2_144_483_000
)

// oldestDatabaseQuery returns the oldest database that is past the age $1, and well past the age at which autovacuum is
// configured to freeze it. Like PostgreSQL, it ignores invalid IDs and databases whose DROP was interrupted.
const oldestDatabaseQuery = `SELECT quote_ident(d.datname), d.datallowconn, a.kind, a.age
 FROM pg_database d, LATERAL (VALUES
  ('transaction', age(d.datfrozenxid), current_setting('autovacuum_freeze_max_age')::int),
  ('multixact', mxid_age(d.datminmxid), current_setting('autovacuum_multixact_freeze_max_age')::int)) a(kind, age, due)
 WHERE a.age > greatest($1::int, a.due + 50000000) AND a.age < 2147483647 AND d.datconnlimit <> -2
 ORDER BY a.age DESC, d.datallowconn DESC, 1 LIMIT 1`

// vacuumBlockerQuery describes what needs the oldest transaction ID, if that is older than $1, and how to remove it.
// A running VACUUM has an xmin too, but holds nothing back. Every recent snapshot has the xmin of the oldest open
// transaction, so the transaction itself comes first.
const vacuumBlockerQuery = `SELECT what, remedy FROM (
 SELECT greatest(age(xmin), age(catalog_xmin)), 2, 'replication slot ' || slot_name, CASE slot_type
   WHEN 'logical' THEN format('let its consumer catch up, or run SELECT pg_drop_replication_slot(%L)', slot_name)
   ELSE 'end the old transaction or logical slot on the standby that uses it, or drop the slot if it is unused' END
  FROM pg_replication_slots
 UNION ALL SELECT age(transaction), 0, format('prepared transaction %L', gid),
   format('in database %I, run COMMIT PREPARED or ROLLBACK PREPARED %L', database, gid)
  FROM pg_prepared_xacts
 UNION ALL SELECT greatest(age(backend_xid), age(backend_xmin)),
   CASE WHEN age(backend_xmin) > coalesce(age(backend_xid), 0) THEN 1 ELSE 0 END,
   format('the %s with PID %s', backend_type, pid),
   CASE backend_type WHEN 'walsender' THEN 'end the old transaction on the standby that it serves'
   ELSE format('end its transaction, or run SELECT pg_terminate_backend(%s)', pid) END
  FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum)
 ) b(age, place, what, remedy) WHERE age > $1 ORDER BY age DESC, place, what LIMIT 1`

// wraparound returns the problem of a primary that is running out of transaction IDs or multixact IDs, and otherwise
// the zero value.
func (c *Checks) wraparound(ctx context.Context) (problem.Problem, error) {
	o := &c.status.obs
	if err := o.lock(ctx); err != nil {
		return problem.Problem{}, err
	}
	defer o.unlock()
	if o.conn == nil {
		return problem.Problem{}, ErrNotRunning
	}
	var database, kind, blocker, remedy string
	var age int
	var connectable bool
	err := o.conn.QueryRow(ctx, oldestDatabaseQuery, wraparoundWarningAge).Scan(&database, &connectable, &kind, &age)
	if err == nil && kind == "transaction" {
		// VACUUM removes most of the age in spite of a younger blocker.
		err = o.conn.QueryRow(ctx, vacuumBlockerQuery, age/2).Scan(&blocker, &remedy)
	}
	if err != nil && !errors.Is(err, pgx.ErrNoRows) {
		o.drop()
		return problem.Problem{}, fmt.Errorf("could not check for transaction ID wraparound: %w", err)
	}
	if age == 0 {
		return problem.Problem{}, nil
	}
	p := wraparoundProblem(database, kind, age)
	if blocker != "" {
		p.Summary += "; " + blocker + " holds back VACUUM"
		remedy += "; then "
	}
	if !connectable {
		return p.WithRemedy("%swait for autovacuum, because this database accepts no connections", remedy), nil
	}
	return p.WithRemedy("%srun vacuumdb --all on the primary", remedy), nil
}

// oldSnapshotQuery returns the oldest transaction whose snapshot this standby reports to the primary, if it has lasted
// for $1 while the primary has run $2 transactions. The dumps of pgha end without help.
const oldSnapshotQuery = `SELECT pid FROM pg_stat_activity
 WHERE current_setting('hot_standby_feedback')::bool AND backend_type = 'client backend'
  AND application_name NOT LIKE 'pgha-dump%' AND xact_start < now() - $1::interval AND age(backend_xmin) > $2
 ORDER BY xact_start LIMIT 1`

// OldSnapshots reports a transaction on a standby that has kept the primary's vacuum from working for at least the
// given time. On a primary with few writes, that does no harm and is not reported.
func (c *Checks) OldSnapshots(ctx context.Context, held time.Duration) (problems []problem.Problem, err error) {
	const transactions = 1000
	var pid int
	err = c.status.withConn(ctx, func(conn *pgx.Conn) error {
		rows, _ := conn.Query(ctx, oldSnapshotQuery, held, transactions)
		_, err := pgx.ForEachRow(rows, []any{&pid}, func() error { return nil })
		return err
	})
	if pid == 0 {
		return nil, err
	}
	return []problem.Problem{problem.New(problem.VacuumHeldBack,
		"the transaction with PID %d has been open on this standby for more than %.0f minutes", pid, held.Minutes()).
		WithEffect("vacuum on the primary cannot remove dead rows, so tables grow").
		WithRemedy("let it finish, or %sSELECT pg_terminate_backend(%d);", problem.InPsql, pid)}, err
}

func wraparoundProblem(database, kind string, age int) problem.Problem {
	left := wraparoundStopAge - age
	if left <= 0 {
		return problem.New(problem.TransactionIDExhausted,
			"writes fail: PostgreSQL assigns no more %s IDs, to prevent wraparound in database %s", kind, database)
	}
	// The number is rounded up, so that the summary does not change at every check.
	unit := 1_000_000
	for left > 10*unit && unit < 100_000_000 {
		unit *= 10
	}
	p := problem.New(problem.WraparoundNear,
		"database %s is close to wraparound: writes will fail within %d million %s IDs",
		database, (left+unit-1)/unit*unit/1_000_000, kind).WithField("ids_left", float64(left))
	if age > wraparoundCriticalAge {
		p.Severity = problem.Critical
	}
	return p
}
