package majorupgrade

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/base/safetext"
)

// pg_upgrade and the rehearsal restore the schema as a superuser. Although the tables are empty then, PostgreSQL
// evaluates some expressions, and so gives the author of a function the rights of the user postgres on the leader. The
// later ANALYZE is safe, because it runs as the owner of each table.

// untrustedQuery returns the objects of one database whose restore may run code that an ordinary role has chosen, each
// with that function or operator.
//
// It returns every use of such code except those that a restore is known only to parse: triggers, views, rules,
// policies, plain defaults, and the definitions of other functions and operators. A dump refers to a function by name,
// so an ordinary role's overload also taints a superuser's function. The schemas are not compared, because their
// owners can rename them during a dump.
//
// A constant of a domain, in any object, runs its constraints in full. These must therefore not even call a built-in
// function such as query_to_xml or lo_export, for which pg_depend has no rows.
const untrustedQuery = `WITH trusted AS (SELECT oid FROM pg_roles WHERE rolsuper),
	functions AS (SELECT oid FROM pg_proc WHERE oid >= 16384
		AND proname IN (SELECT proname FROM pg_proc WHERE proowner NOT IN (TABLE trusted))),
	operators AS (SELECT oid FROM pg_operator WHERE oid >= 16384 AND oprname IN (
		SELECT oprname FROM pg_operator WHERE oprowner NOT IN (TABLE trusted) OR oprcode::oid IN (TABLE functions))),
	code (refclassid, refobjid) AS (SELECT 'pg_proc'::regclass::oid, oid FROM functions
		UNION ALL SELECT 'pg_operator'::regclass::oid, oid FROM operators),
	uses AS (SELECT classid, objid, objsubid, refclassid, refobjid FROM pg_depend JOIN code USING (refclassid, refobjid)
		WHERE classid <> ALL ('{pg_trigger, pg_rewrite, pg_policy, pg_proc, pg_operator}'::regclass[]::oid[])
		AND NOT EXISTS (SELECT FROM pg_type t WHERE (t.tableoid, t.oid) = (classid, objid) AND typtype = 'd')
		AND NOT EXISTS (SELECT FROM pg_attrdef d JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum)
			WHERE (d.tableoid, d.oid) = (classid, objid) AND attgenerated = '')
		UNION SELECT c.tableoid, c.oid, 0, p.tableoid, p.oid
		FROM pg_constraint c, regexp_matches(conbin::text, 'funcid ([0-9]+)', 'g') AS m (ids)
			JOIN pg_proc p ON p.oid = ids[1]::oid
		WHERE contypid <> 0 AND c.oid >= 16384 AND provolatile <> 'i')
	SELECT concat_ws(' ', CASE o.type WHEN 'default value' THEN 'generated column' ELSE o.type END,
			regexp_replace(o.identity, '^for ', '')),
		min(concat_ws(' ', f.type, f.identity))
	FROM uses, pg_identify_object(classid, objid, objsubid) o, pg_identify_object(refclassid, refobjid, 0) f
	GROUP BY 1 ORDER BY 1`

// findUntrusted returns the result of untrustedQuery for the database of conn.
func findUntrusted(ctx context.Context, conn *pgx.Conn) ([]FailedObject, error) {
	rows, err := conn.Query(ctx, untrustedQuery)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) (FailedObject, error) {
		var object, code string
		err := row.Scan(&object, &code)
		return FailedObject{conn.Config().Database, safetext.Line(object), "it calls " + safetext.Line(code)}, err
	})
}

// refuseUntrusted returns an error if findUntrusted finds an object.
func refuseUntrusted(ctx context.Context, conn *pgx.Conn) error {
	found, err := findUntrusted(ctx, conn)
	if err != nil || len(found) == 0 {
		return err
	}
	return fmt.Errorf("%s was created after the check, and could run an ordinary role's code as a superuser", found[0])
}

// checkUntrusted reports whether the objects block the upgrade. With the operator's consent they are a warning.
func (f *findings) checkUntrusted(untrusted []FailedObject, params Params) (blocked bool) {
	if len(untrusted) == 0 {
		return false
	}
	report, remedy := f.block, "if you trust the roles that can create objects, run pghactl upgrade with --trust-functions"
	if params.TrustFunctions {
		report, remedy = f.warn, "omit --trust-functions to list the objects"
	}
	report(remedy, "restoring %s%s can run an ordinary role's code as a superuser", untrusted[0], andMore(untrusted))
	return !params.TrustFunctions
}

// withCheckedSnapshot calls dump with the name of a snapshot of the running database in which refuseUntrusted has
// passed. An object that is created later is not part of that dump.
func (l *Local) withCheckedSnapshot(ctx context.Context, database string, dump func(snapshot string) error) error {
	return l.session(ctx, database, func(conn *pgx.Conn) error {
		var snapshot string
		if _, err := conn.Exec(ctx, "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"); err != nil {
			return err
		}
		if err := conn.QueryRow(ctx, "SELECT pg_export_snapshot()").Scan(&snapshot); err != nil {
			return err
		}
		if err := refuseUntrusted(ctx, conn); err != nil {
			return err
		}
		return dump(snapshot)
	})
}

// checkStopped applies refuseUntrusted to the old data, which clients could change until the shutdown.
func (w workspace) checkStopped(ctx context.Context, p plan) error {
	if p.TrustFunctions {
		return nil
	}
	w.begin("checking the schema")
	return w.withServerIn(ctx, w.old(), p.From, func() error {
		var databases []string
		err := w.session(ctx, "template1", func(conn *pgx.Conn) (err error) {
			databases, err = texts(ctx, conn, databasesQuery)
			return err
		})
		return errors.Join(err, eachDatabase(databases, func(database string) error {
			return w.session(ctx, database, func(conn *pgx.Conn) error { return refuseUntrusted(ctx, conn) })
		}))
	})
}
