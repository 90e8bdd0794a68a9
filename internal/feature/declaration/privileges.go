package declaration

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/internal/base/errhint"
)

// ordinaryCode is true if an ordinary role owns a function, an operator or a type that is not a table's. It does not
// use pg_shdepend, which omits owners such as pg_database_owner.
const ordinaryCode = `EXISTS (SELECT FROM pg_authid WHERE NOT rolsuper AND oid IN (
 SELECT proowner FROM pg_proc UNION SELECT oprowner FROM pg_operator
 UNION SELECT typowner FROM pg_type WHERE typtype IN ('d', 'e', 'r')
 UNION SELECT relowner FROM pg_class WHERE relkind = 'c'))`

// unsafeExtensionError reports extensions whose scripts could run an ordinary role's code as the superuser.
type unsafeExtensionError struct{ names, cause string }

func (e *unsafeExtensionError) Error() string { return "extension " + e.names + ": " + e.reason() }

func (e *unsafeExtensionError) reason() string {
	return "it is not trusted, and " + e.cause + " in this database, so its script could run their code as the " +
		"superuser: review the database, then run CREATE EXTENSION yourself"
}

// extensionStatements returns the statements that install the extensions safely in this transaction, or an
// *unsafeExtensionError. It changes nothing.
//
// A script finds objects in the schema of its extension and in those of the extensions that it requires. An extension
// that requires none and can be moved is therefore created in a new schema, which no other session can see, and then
// moved to public.
func extensionStatements(ctx context.Context, tx pgx.Tx, names []string) ([]string, error) {
	if len(names) == 0 {
		return nil, nil
	}
	isolated, err := collect(ctx, tx.Conn(), pgx.RowTo[string], `SELECT name::text FROM pg_available_extensions a
 JOIN pg_available_extension_versions v USING (name) WHERE name::text = ANY ($1) AND version = default_version
 AND installed_version IS NULL AND relocatable AND NOT trusted AND coalesce(cardinality(requires), 0) = 0`, names)
	if err != nil {
		return nil, err
	}
	others := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(isolated, name) })
	if err := checkExtensions(ctx, tx, others); err != nil {
		return nil, err
	}
	var statements []string
	schema := quote("pgha_" + rand.Text())
	for _, name := range isolated {
		statements = append(statements, "CREATE SCHEMA "+schema, "CREATE EXTENSION "+quote(name)+" SCHEMA "+schema,
			"ALTER EXTENSION "+quote(name)+" SET SCHEMA public", "DROP SCHEMA "+schema)
	}
	for _, name := range others {
		// With CASCADE, an extension that requires another schema gets it.
		statements = append(statements, "CREATE EXTENSION IF NOT EXISTS "+quote(name)+" SCHEMA public CASCADE")
	}
	return statements, nil
}

// checkExtensions returns an error if installing the extensions could run an ordinary role's code as the superuser.
// Trusted extensions pass, because the database's owner can install them with the same effect.
func checkExtensions(ctx context.Context, tx pgx.Tx, names []string) error {
	if len(names) == 0 {
		return nil
	}
	untrusted, err := collect(ctx, tx.Conn(), pgx.RowTo[string], `WITH RECURSIVE
 available AS (SELECT * FROM pg_available_extension_versions WHERE name NOT IN (SELECT extname FROM pg_extension)),
 needed AS (SELECT name FROM available WHERE name::text = ANY ($1)
  UNION SELECT unnest(requires) FROM needed JOIN available USING (name))
 SELECT DISTINCT name::text FROM needed JOIN available USING (name) WHERE NOT trusted ORDER BY 1`, names)
	if err != nil || len(untrusted) == 0 {
		return err
	}
	// The locks prevent new objects until the commit. A transaction that has already created one no longer holds a
	// conflicting lock, so other writers are looked for, and only then committed objects.
	if _, err := tx.Exec(ctx, "LOCK TABLE pg_proc, pg_operator, pg_type IN SHARE MODE"); err != nil {
		return err
	}
	for _, check := range []struct{ query, cause string }{
		{`EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()
  AND backend_xid IS NOT NULL AND usesysid NOT IN (SELECT oid FROM pg_authid WHERE rolsuper))`, "an ordinary role is writing"},
		{
			"EXISTS (SELECT FROM pg_prepared_xacts WHERE database = current_database())",
			"there are prepared transactions",
		},
		{ordinaryCode, "ordinary roles own functions, operators or types"},
	} {
		var found bool
		if err := tx.QueryRow(ctx, "SELECT "+check.query).Scan(&found); err != nil {
			return err
		}
		if found {
			return &unsafeExtensionError{strings.Join(untrusted, ", "), check.cause}
		}
	}
	return nil
}

// disarmCommit ensures that COMMIT, which runs as the superuser, executes nothing that init_sql has left behind. It
// discards the script's settings and cursors, and fails if a deferred trigger is still pending.
func disarmCommit(ctx context.Context, tx pgx.Tx) error {
	// No view shows pending triggers, but they make any ALTER TABLE fail, including this one without an effect. The
	// lock prevents another session from redirecting the table's name by renaming schemas.
	err := execAll(ctx, tx, []string{
		"RESET ALL", "CLOSE ALL", fmt.Sprintf("SET LOCAL lock_timeout = %d", lockTimeout.Milliseconds()),
		"SET LOCAL search_path = pg_catalog, pg_temp", // otherwise the script's temporary tables would hide the catalogs
		"LOCK TABLE pg_namespace IN SHARE MODE",
		`DO $$ DECLARE t regclass; BEGIN
 FOR t IN SELECT oid FROM pg_class WHERE relkind IN ('r', 'p', 'f') AND oid IN (SELECT tgrelid FROM pg_trigger)
  AND NOT pg_is_other_temp_schema(relnamespace)
 LOOP EXECUTE format('ALTER TABLE ONLY %s SET WITHOUT OIDS', t); END LOOP; END $$`,
	})
	const objectInUse = "55006"
	if failure, ok := errors.AsType[*pgconn.PgError](err); ok && failure.Code == objectInUse {
		return errhint.With(errors.New("init_sql failed: it leaves a deferred trigger pending"),
			"remove SET CONSTRAINTS from the trigger functions that the script runs")
	}
	return err
}
