package doctor

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/postgres"
)

// extensionsQuery returns each extension, and whether statements fail without it: it has an event trigger, which runs
// for all DDL, or a table outside of it has a column, index, default, constraint or trigger that uses it.
const extensionsQuery = `SELECT e.extname::text, EXISTS (
	SELECT FROM pg_depend m WHERE m.refclassid = 'pg_extension'::regclass AND m.refobjid = e.oid AND m.deptype = 'e' AND (
		m.classid = 'pg_event_trigger'::regclass OR EXISTS (
			SELECT FROM pg_depend d, LATERAL (SELECT CASE d.classid
				WHEN 'pg_class'::regclass THEN coalesce((SELECT indrelid FROM pg_index WHERE indexrelid = d.objid), d.objid)
				WHEN 'pg_attrdef'::regclass THEN (SELECT adrelid FROM pg_attrdef WHERE oid = d.objid)
				WHEN 'pg_constraint'::regclass THEN (SELECT conrelid FROM pg_constraint WHERE oid = d.objid)
				WHEN 'pg_trigger'::regclass THEN (SELECT tgrelid FROM pg_trigger WHERE oid = d.objid) END) t (relid)
			WHERE d.refclassid = m.classid AND d.refobjid = m.objid AND d.deptype = 'n' AND t.relid IS NOT NULL
				AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = t.relid AND deptype = 'e'))))
	FROM pg_extension e`

// sourceObjectsQuery returns the libraries of C functions with their extension, if any, and the unlogged tables.
const sourceObjectsQuery = `SELECT
	(SELECT coalesce(json_object_agg(probin, extension), '{}') FROM (
		SELECT DISTINCT p.probin, coalesce(e.extname, '') extension FROM pg_proc p
			LEFT JOIN pg_depend d ON d.classid = 'pg_proc'::regclass AND d.objid = p.oid AND d.deptype = 'e'
			LEFT JOIN pg_extension e ON e.oid = d.refobjid
		WHERE p.prolang = (SELECT oid FROM pg_language WHERE lanname = 'c')) libraries),
	ARRAY(SELECT oid::regclass::text FROM pg_class WHERE relpersistence = 'u' AND relkind = 'r' ORDER BY 1)`

// indexCollationsQuery returns the provider, the locale and the recorded version of each collation that an index uses.
// The rows are read as JSON, because the columns depend on the version. PostgreSQL 14 records no version for the
// default collation, but all collations of the C library have the same one.
const indexCollationsQuery = `SELECT provider, locale, version FROM (
		SELECT 100::oid, coalesce(j->>'datlocprovider', 'c'), coalesce(j->>'datlocale', j->>'daticulocale', j->>'datcollate'),
			coalesce(j->>'datcollversion', (SELECT max(collversion) FROM pg_collation
				WHERE collprovider = 'c' AND j->>'datcollate' !~ '^(C|POSIX)(\.|$)'))
		FROM pg_database d, to_jsonb(d) j WHERE datname = current_database()
		UNION ALL
		SELECT c.oid, j->>'collprovider', coalesce(j->>'colllocale', j->>'colliculocale', j->>'collcollate'), c.collversion
		FROM pg_collation c, to_jsonb(c) j WHERE c.oid <> 100) c (id, provider, locale, version)
	WHERE provider IN ('c', 'i') AND version IS NOT NULL
		AND id IN (SELECT unnest(indcollation::oid[]) FROM pg_index WHERE indexrelid >= 16384)`

// checkDatabases includes template1, from which later databases inherit their extensions.
func (e *sourceExam) checkDatabases(ctx context.Context) error {
	var databases []string
	err := e.source.QueryRow(ctx,
		"SELECT ARRAY(SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1)").Scan(&databases)
	if err != nil {
		return err
	}
	var order findings
	affected := map[string][]string{} // the databases of each finding, so that it is reported once
	for _, database := range databases {
		found, err := e.checkDatabase(ctx, database)
		if err != nil {
			return fmt.Errorf("database %s: %w", database, err)
		}
		for _, f := range found {
			if affected[f.Summary] == nil {
				order = append(order, f)
			}
			affected[f.Summary] = append(affected[f.Summary], database)
		}
	}
	for _, f := range order {
		e.add(f.Severity, f.Code, f.Summary+" (database "+summarize(slices.Compact(affected[f.Summary]))+")", f.Remedy)
	}
	return nil
}

func (e *sourceExam) checkDatabase(ctx context.Context, database string) (findings, error) {
	cfg := e.Superuser.Copy()
	cfg.Database = database
	conn, err := postgres.Connect(ctx, cfg)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx) //nolint:errcheck // read-only
	found, err := e.checkObjects(ctx, conn)
	if err != nil {
		return nil, err
	}
	var provider, locale, recorded string
	rows, _ := conn.Query(ctx, indexCollationsQuery) // ForEachRow returns the error
	_, err = pgx.ForEachRow(rows, []any{&provider, &locale, &recorded}, func() error {
		actual, err := e.local.collationVersion(ctx, provider == "i", locale)
		switch {
		case err != nil:
			return err
		case actual == "":
			found.add(problem.Critical, "locale", "an index uses the locale "+locale+", which this image lacks",
				"build the image with EXTRA_PACKAGES=locales-all")
		case actual != recorded:
			found.add(problem.Critical, "collation",
				fmt.Sprintf("indexes were built with version %s of collation %s, but this image has %s, so queries may miss rows",
					recorded, locale, actual),
				"run CREATE EXTENSION amcheck on the source and pg_amcheck on the standby cluster; after the promotion, "+
					"REINDEX the indexes that fail and refresh the collation version. To proceed, use --ignore collation")
		}
		return nil
	})
	return found, err
}

// checkObjects reports the extensions and libraries that this installation lacks, and the unlogged tables.
func (e *sourceExam) checkObjects(ctx context.Context, conn *pgx.Conn) (found findings, err error) {
	var name string
	var needed bool
	var missing []string
	rows, _ := conn.Query(ctx, extensionsQuery) // ForEachRow returns the error
	_, err = pgx.ForEachRow(rows, []any{&name, &needed}, func() error {
		if slices.Contains(e.local.extensions, name) {
			return nil
		}
		drop := "DROP EXTENSION " + pgx.Identifier{name}.Sanitize()
		lacks := "this image lacks the extension " + name
		if needed {
			found.add(problem.Critical, "extension", lacks+", which tables or DDL statements need",
				"add it to the image, or run on the source: "+drop)
		} else {
			found.add(problem.Warning, "extension", lacks+", which no table depends on",
				"if you use it, add it to the image; otherwise run "+drop+" before or after the move")
		}
		missing = append(missing, name)
		return nil
	})
	if err != nil {
		return nil, err
	}
	var libraries map[string]string
	var unlogged []string
	if err := conn.QueryRow(ctx, sourceObjectsQuery).Scan(&libraries, &unlogged); err != nil {
		return nil, err
	}
	for _, library := range slices.Sorted(maps.Keys(libraries)) {
		if !e.local.hasLibrary(library) && !slices.Contains(missing, libraries[library]) {
			found.add(problem.Critical, "library", "functions use the library "+library+", which this image lacks",
				"add it to the image, or update or drop its extension on the source")
		}
	}
	if len(unlogged) > 0 {
		found.add(problem.Critical, "unlogged", "unlogged tables are empty after the move: "+summarize(unlogged),
			"to keep their rows, run ALTER TABLE … SET LOGGED on the source; otherwise add --ignore unlogged")
	}
	return found, nil
}
