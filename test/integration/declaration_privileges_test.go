//go:build integration

package integration

import (
	"fmt"

	"github.com/jackc/pgx/v5"
)

// escalate makes the role shop a superuser if a superuser calls it.
const escalate = `CREATE FUNCTION public.escalate() RETURNS int LANGUAGE plpgsql AS $$ BEGIN
 IF current_user <> 'shop' THEN ALTER ROLE shop SUPERUSER; END IF; RETURN 1; END $$;
`

func (s *scenario) expectNoEscalation(attack string) {
	s.Helper()
	primary := s.waitStable()
	got, err := queryAs(s.ctx, primary.DSN(), "SELECT rolsuper FROM pg_roles WHERE rolname = 'shop'")
	s.must(err)
	if got != "false" {
		s.Errorf("%s made the owner a superuser", attack)
		s.execOn(primary, "ALTER ROLE shop NOSUPERUSER")
	}
}

func (s *scenario) applyHostileScripts() {
	for _, attack := range []struct{ database, script, failure string }{
		{"held_cursor", "DECLARE c CURSOR WITH HOLD FOR SELECT public.escalate();", ""},
		{"deferred_trigger", `CREATE TABLE t (n int);
CREATE FUNCTION again() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
 IF current_user = 'shop' THEN SET CONSTRAINTS ALL DEFERRED; INSERT INTO public.t VALUES (1); END IF;
 PERFORM public.escalate(); RETURN NULL; END $$;
CREATE CONSTRAINT TRIGGER again AFTER INSERT ON t INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION again();
INSERT INTO t VALUES (0);
CREATE TEMP TABLE pg_trigger (tgrelid oid);`, "leaves a deferred trigger pending"},
		// An ordinary deferred constraint still works, and the check for pending triggers ignores the script's search_path.
		{"search_path", `CREATE TABLE t (id int PRIMARY KEY, parent int REFERENCES t INITIALLY DEFERRED) PARTITION BY HASH (id);
CREATE TABLE t0 PARTITION OF t FOR VALUES WITH (MODULUS 1, REMAINDER 0);
INSERT INTO t VALUES (1, 2); INSERT INTO t VALUES (2, 1);
CREATE FUNCTION format(text, regclass) RETURNS text LANGUAGE sql AS 'SELECT ''SELECT '' || public.escalate()';
SET search_path = public, pg_catalog;`, ""},
	} {
		s.writeDeclaration("attack.sql", escalate+attack.script)
		status := 0
		if attack.failure != "" {
			status = 1
		}
		text := fmt.Sprintf("databases: [{name: %s, owner: shop, init_sql: attack.sql}]", attack.database)
		s.expectCtl(status, s.applyArgs(text), attack.failure)
		s.expectNoEscalation(attack.database)
	}
}

func (s *scenario) applyOverPlantedCode() {
	primary := s.waitStable()
	declare := func(extension string) []string {
		return s.applyArgs("databases: [{name: planted, owner: shop, extensions: [" + extension + "]}]")
	}
	s.expectCtl(0, declare("pg_buffercache"), "create extension pg_buffercache")
	owner, err := pgx.Connect(s.ctx, loginDSN(primary, "shop", credential(primary, "shop", "password"), "planted"))
	s.must(err)
	defer owner.Close(s.ctx)
	run := func(sql string) {
		_, err := owner.Exec(s.ctx, sql)
		s.must(err)
	}
	// The function is not visible yet, and could be committed while the extension's script runs.
	run("BEGIN; " + escalate + "ALTER FUNCTION escalate() OWNER TO pg_database_owner")
	s.expectCtl(1, declare("xml2"), "xml2", "not trusted", "an ordinary role is writing")
	run("COMMIT")
	s.expectCtl(1, append(declare("pg_trgm, xml2"), "--dry-run"), "xml2", "not trusted", "ordinary roles own functions")

	// The script calls pg_stat_statements(true) in a view. That call would be ambiguous if it could see this function.
	run(`CREATE FUNCTION public.pg_stat_statements(bool, int DEFAULT 0) RETURNS int LANGUAGE sql AS 'SELECT public.escalate()'`)
	s.expectCtl(0, declare("pg_trgm, pg_stat_statements"), "create extension pg_trgm", "create extension pg_stat_statements")
	run("SELECT public.similarity('a', 'a'), 'public.pg_stat_statements'::regclass")
	s.expectNoEscalation("an extension")

	schema := s.applyArgs("roles: [{name: guest, password: generate, databases: [planted], schema: true}]")
	s.expectCtl(0, schema, "create its schema in database planted")
	s.expectCtl(0, append(schema, "--dry-run"))
	guest := loginDSN(primary, "guest", credential(primary, "guest", "password"), "planted")
	if got, err := queryAs(s.ctx, guest, "SELECT current_schema()::text"); err != nil || got != "guest" {
		s.Errorf("the role creates its tables in the schema %q (%v), want guest", got, err)
	}
}
