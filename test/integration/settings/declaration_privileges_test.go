//go:build integration

package settings

import (
	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/test/integration/harness"
)

func applyOverPlantedCode(s *harness.Scenario) {
	primary := s.WaitStable()
	declare := func(extension string) []string {
		return s.ApplyArgs("databases: [{name: planted, owner: shop, extensions: [" + extension + "]}]")
	}
	s.ExpectCtl(0, declare("pg_buffercache"), "create extension pg_buffercache")
	owner, err := pgx.Connect(s.Ctx, loginDSN(primary, "shop", harness.Credential(primary, "shop", "password"), "planted"))
	s.Must(err)
	defer owner.Close(s.Ctx)
	run := func(sql string) {
		_, err := owner.Exec(s.Ctx, sql)
		s.Must(err)
	}
	// The function is not visible yet, and could be committed while the extension's script runs.
	run("BEGIN; " + harness.Escalate + "ALTER FUNCTION escalate() OWNER TO pg_database_owner")
	s.ExpectCtl(1, declare("xml2"), "xml2", "not trusted", "an ordinary role is writing")
	run("COMMIT")
	s.ExpectCtl(1, append(declare("pg_trgm, xml2"), "--dry-run"), "xml2", "not trusted", "ordinary roles own functions")

	// The script calls pg_stat_statements(true) in a view. That call would be ambiguous if it could see this function.
	run(`CREATE FUNCTION public.pg_stat_statements(bool, int DEFAULT 0) RETURNS int LANGUAGE sql AS 'SELECT public.escalate()'`)
	s.ExpectCtl(0, declare("pg_trgm, pg_stat_statements"), "create extension pg_trgm", "create extension pg_stat_statements")
	run("SELECT public.similarity('a', 'a'), 'public.pg_stat_statements'::regclass")
	s.ExpectNoEscalation("an extension")

	schema := s.ApplyArgs("roles: [{name: guest, password: generate, databases: [planted], schema: true}]")
	s.ExpectCtl(0, schema, "create its schema in database planted")
	s.ExpectCtl(0, append(schema, "--dry-run"))
	guest := loginDSN(primary, "guest", harness.Credential(primary, "guest", "password"), "planted")
	if got, err := harness.QueryAs(s.Ctx, guest, "SELECT current_schema()::text"); err != nil || got != "guest" {
		s.Errorf("the role creates its tables in the schema %q (%v), want guest", got, err)
	}
}
