package majorupgrade

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// trap defines functions that log a warning if a superuser runs them, and leaves the session in the role app.
const trap = `GRANT ALL ON SCHEMA public TO app;
	CREATE FUNCTION theirs(anyelement) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 1';
	SET ROLE app;
	CREATE FUNCTION f(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
		IF current_user <> 'app' THEN RAISE WARNING 'trapped in %.', current_database(); END IF; RETURN 1; END $$;
	CREATE FUNCTION eq(int, int) RETURNS bool IMMUTABLE LANGUAGE sql AS 'SELECT public.f(1) = 1';`

const ordinarySchema = `CREATE EXTENSION citext; CREATE EXTENSION pg_trgm;
	CREATE DOMAIN email AS citext DEFAULT f(1)::text CHECK (VALUE ~ '@' AND length(VALUE) < 99);
	CREATE TYPE span AS RANGE (subtype = float8, subtype_diff = float8mi);
	CREATE OPERATOR === (function = eq, leftarg = int, rightarg = int);
	CREATE TABLE t (id serial PRIMARY KEY, i int DEFAULT f(1) REFERENCES t, e email, s text,
		at timestamptz CHECK (at <= now()), g int GENERATED ALWAYS AS (theirs(i) + 1) STORED);
	CREATE INDEX ON t USING gin (lower(s) gin_trgm_ops) WHERE e <> 'a@b';
	CREATE TABLE p (i int DEFAULT f(1)) PARTITION BY LIST (i); CREATE TABLE p1 PARTITION OF p FOR VALUES IN (f(1));
	CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM f(1); RETURN NEW; END';
	CREATE TRIGGER touch BEFORE UPDATE ON t FOR EACH ROW WHEN (f(1) = 1) EXECUTE FUNCTION touch();
	CREATE CONSTRAINT TRIGGER later AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION touch();
	CREATE POLICY mine ON t USING (f(1) = 1); ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
	CREATE RULE also AS ON DELETE TO t DO ALSO SELECT f(1);
	CREATE VIEW v AS SELECT f(1), 1 === 1 AS same; CREATE MATERIALIZED VIEW m AS SELECT f(1); CREATE INDEX ON m (f);
	CREATE FUNCTION atomic(i int DEFAULT f(1)) RETURNS int RETURN f(1);
	CREATE AGGREGATE total(int) (sfunc = int4pl, stype = int, finalfunc = f)`

// A superuser also restores each schema. That shows that the attacks work, and that the exemptions are safe.
func TestFindUntrusted_ListsWhatARestoreRuns(t *testing.T) {
	// An index is built as the table's owner, but the query that validates a foreign key is planned as the superuser.
	const table = "CREATE TABLE t (i int PRIMARY KEY, j int REFERENCES t); "
	const constant = "; CREATE VIEW v AS SELECT '{1}'::d[]"
	cases := []struct {
		schema, want string
		runs         bool // in every version; the others depend on the version, or on further objects
	}{
		{ordinarySchema, "", false},
		{"CREATE TABLE t (i int GENERATED ALWAYS AS (f(1)) STORED)", "public.t.i", true},
		{table + "CREATE INDEX x ON t ((i + f(1)))", "index public.x", true},
		{table + "CREATE INDEX x ON t (i) WHERE i > f(1)", "index public.x", true},
		{table + "ALTER TABLE t ADD CONSTRAINT x EXCLUDE ((i + f(1)) WITH =)", "index public.x", true},
		{table + "ALTER TABLE t ADD CONSTRAINT x CHECK (i > f(1))", "table constraint x on public.t", false},
		{table + "CREATE STATISTICS x ON (i + f(1)), j FROM t", "statistics object public.x", false},
		{"CREATE TABLE t (i int) PARTITION BY LIST ((i + f(1)))", "table public.t", true},
		{
			table + "CREATE OPERATOR === (function = eq, leftarg = int, rightarg = int); CREATE INDEX x ON t (i) WHERE 1 === 1",
			"index public.x", true,
		},
		{"CREATE DOMAIN d AS int CHECK (f(VALUE) = 1)" + constant, "domain constraint d_check", true},
		{
			"CREATE DOMAIN d AS int CHECK (query_to_xml('SELECT public.f(1)', true, true, '') IS NOT NULL)" + constant,
			"domain constraint d_check", false,
		}, // it needs a build with XML
		{table + `CREATE INDEX x ON t ((i + theirs(1)));
			CREATE FUNCTION theirs(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT public.f(1)'`, "index public.x", true},
		{
			`CREATE TYPE e AS ENUM ('a'); CREATE FUNCTION label(e) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT public.f(1)::text';
			CREATE DOMAIN d AS int CHECK ('a'::e::text <> ''); CREATE CAST (e AS text) WITH FUNCTION label(e)` + constant,
			"cast (public.e AS pg_catalog.text)", false,
		},
		{`CREATE FUNCTION diff(int, int) RETURNS float8 IMMUTABLE LANGUAGE sql AS 'SELECT public.f(1)';
			CREATE TYPE r AS RANGE (subtype = int, subtype_diff = diff)`, "type public.r", false},
	}
	old, restored, dump := pgtest.Start(t), pgtest.Start(t), filepath.Join(pgtest.Dir(t), "dump")
	program := func(name string, args ...string) string {
		return pgtest.Run(t, filepath.Join(pgtest.BinDir(t), name), args...)
	}
	old.SQL(t, "CREATE ROLE app")
	restored.SQL(t, "CREATE ROLE app")
	for i, c := range cases {
		database := fmt.Sprint("case", i)
		old.SQL(t, "CREATE DATABASE "+database+" OWNER app")
		dsn := old.DSN() + " dbname=" + database
		program("psql", "-X", "-d", dsn, "-c", trap+c.schema)
		cfg, err := pgx.ParseConfig(dsn)
		must(t, err)
		conn, err := postgres.Connect(t.Context(), cfg)
		must(t, err)
		found, err := findUntrusted(t.Context(), conn)
		must(t, err)
		must(t, conn.Close(t.Context()))
		if text := fmt.Sprint(found); (len(found) == 0) != (c.want == "") || !strings.Contains(text, c.want) {
			t.Errorf("%s\nfound %s, want %q", c.schema, text, c.want)
		}
		program("pg_dump", "--schema-only", "--format=custom", "--file="+dump, "--dbname="+dsn)
		program("pg_restore", "--create", "--dbname="+restored.DSN(), dump)
		ran := strings.Contains(restored.Log(), "trapped in "+database+".")
		if c.runs && !ran || ran && c.want == "" {
			t.Errorf("%s\nthe restore ran the function: %t", c.schema, ran)
		}
	}
}
