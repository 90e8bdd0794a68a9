package postgres

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/postgres/conf"
)

// minFreeSpace is the default size of a WAL segment, which PostgreSQL must be able to create at any time.
const minFreeSpace = 16 << 20

// WriteProblems lists the reasons why clients cannot write to a primary that is running.
type WriteProblems struct {
	// Writes holds the problems that make all writes fail or block.
	Writes []problem.Problem
	// Partial holds the problems that affect only some clients, or none yet.
	Partial []problem.Problem
	// Waits lists the commits that are waiting for a synchronous standby. Pass it to the next call.
	Waits []CommitWait
}

// CommitWait identifies a commit that is waiting for a synchronous standby.
type CommitWait struct {
	PID   int
	Query time.Time // start of the statement
}

// WriteProblems checks whether clients can write. A commit counts as blocked if it is also in before, the result of the
// previous call. Disk problems are returned even if the query fails.
func (c *Checks) WriteProblems(ctx context.Context, before []CommitWait) (WriteProblems, error) {
	out, err := c.serverWriteProblems(ctx, before)
	if err != nil {
		return out, err
	}
	switch p, err := c.wraparound(ctx); {
	case err != nil:
		return out, err
	case p.Code == problem.TransactionIDExhausted:
		out.Writes = append(out.Writes, p)
	case p.Code != "":
		out.Partial = append(out.Partial, p)
	}
	settings := c.status.readUserSettings(ctx)
	if databases := readOnlyDatabases(settings.roles); databases != "" {
		out.Partial = append(out.Partial, problem.New(problem.ReadOnlyDefault,
			"default_transaction_read_only is on for the database %s, so writes there fail unless a client overrides it",
			databases).
			WithSeverity(problem.Warning).
			WithRemedy("ALTER DATABASE … RESET default_transaction_read_only"))
	}
	return out, nil
}

// serverWriteProblems finds the problems that affect all databases.
func (c *Checks) serverWriteProblems(ctx context.Context, before []CommitWait) (WriteProblems, error) {
	out := WriteProblems{Writes: c.FullDisks()}
	o := &c.status.obs
	if err := o.lock(ctx); err != nil {
		return out, err
	}
	defer o.unlock()
	if o.conn == nil {
		return out, ErrNotRunning
	}
	var everywhere *settingLine
	var names string
	var pids []int32
	var begun []time.Time
	err := o.conn.QueryRow(ctx, writeProblemsQuery, applicationName).Scan(&everywhere, &names, &pids, &begun)
	if err != nil {
		o.drop()
		return out, fmt.Errorf("could not check whether clients can write: %w", err)
	}
	if everywhere != nil && conf.SameValue(everywhere.Value, "on", "bool", "") {
		remedy := "unless the member's own file sets it, run: pghactl edit-config -p default_transaction_read_only=off"
		if filepath.Base(everywhere.File) == "postgresql.auto.conf" {
			remedy = problem.InPsql + "ALTER SYSTEM RESET default_transaction_read_only; SELECT pg_reload_conf();"
		}
		out.Writes = append(out.Writes, problem.New(problem.ReadOnlyDefault,
			"default_transaction_read_only is on, so writes fail unless a client overrides it").
			WithRemedy("%s", remedy))
	}
	n := 0
	for i := range pids {
		w := CommitWait{int(pids[i]), begun[i]}
		out.Waits = append(out.Waits, w)
		if slices.ContainsFunc(before, func(b CommitWait) bool { return b.PID == w.PID && b.Query.Equal(w.Query) }) {
			n++
		}
	}
	if n > 0 {
		out.Writes = append(out.Writes, problem.New(problem.CommitsBlocked,
			"%d commits wait for a standby that does not confirm them: synchronous_standby_names is %q", n, names).
			WithEffect("commits are blocked").WithRemedy("bring that standby back").
			WithField("waiting_commits", float64(n)))
	}
	return out, nil
}

// writeProblemsQuery reads settings from the files, because the agent's session overrides them. It scans
// pg_stat_activity only once, so that the PIDs and the start times describe the same commits.
const writeProblemsQuery = `SELECT
 (SELECT json_build_object('value', f.setting, 'file', f.sourcefile) FROM pg_file_settings f
   WHERE lower(f.name) = 'default_transaction_read_only' ORDER BY f.seqno DESC LIMIT 1),
 current_setting('synchronous_standby_names'), w.pids, w.begun
 FROM (SELECT coalesce(array_agg(a.pid), '{}') AS pids, coalesce(array_agg(a.query_start), '{}') AS begun
   FROM ` + busyProcesses + ` a
   WHERE a.wait_event = 'SyncRep' AND a.application_name <> $1 AND a.query_start IS NOT NULL) w`

// FullDisks returns a problem for each file system of the server that is full or read-only.
func (c *Checks) FullDisks() (out []problem.Problem) {
	dirs := []string{c.opt.DataDir, c.Data.Path("pg_wal")}
	spaces, _ := filepath.Glob(c.Data.Path("pg_tblspc", "*")) // the pattern is valid
	seen := map[uint64]bool{}
	for _, dir := range append(dirs, spaces...) {
		var st, beside unix.Stat_t
		if unix.Stat(dir, &st) != nil || seen[st.Dev] {
			continue
		}
		seen[st.Dev] = true
		p, found := checkWritable(dir)
		if !found {
			continue
		}
		if old, _ := c.Data.ListPreserved(); len(old) > 0 && unix.Stat(old[0].Path, &beside) == nil &&
			beside.Dev == st.Dev {
			p.Remedy += "; " + old[0].Path +
				" is preserved old data that PostgreSQL does not need, and can be moved away"
		}
		out = append(out, p)
	}
	return out
}

// checkWritable returns a problem if the file system of dir is known to be full or read-only.
func checkWritable(dir string) (p problem.Problem, found bool) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return p, false
	}
	free := int64(st.Bavail) * st.Bsize
	switch {
	case st.Flags&unix.ST_RDONLY != 0:
		return problem.New(problem.DiskReadOnly, "the file system of %s is read-only: no write succeeds", dir).
			WithRemedy("check the kernel log (dmesg); if this is the primary, run pghactl switchover"), true
	case st.Files > 0 && st.Ffree == 0:
		return problem.New(problem.DiskFull,
			"the file system of %s has no inodes left: PostgreSQL shuts down when it cannot create a file", dir).
			WithRemedy("delete small files there, but nothing in pg_wal").
			WithField("free_inodes", 0).WithField("free_bytes", float64(free)), true
	case free < minFreeSpace:
		return problem.New(problem.DiskFull,
			"the file system of %s is full (%d MB are free)", dir, free>>20).
			WithEffect("PostgreSQL shuts down when it needs a new WAL file").
			WithRemedy("free some space or enlarge the volume, but delete nothing in pg_wal").
			WithField("free_bytes", float64(free)), true
	}
	return p, false
}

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
