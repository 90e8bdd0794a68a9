//go:build integration

package settings

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

func loginDSN(m *cluster.Member, role, password, database string) string {
	return fmt.Sprintf("postgresql://%s:%s@%s/%s", role, password, m.PG(), database)
}

func TestApply_RolesAndDatabases(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	s.Step("converges and reports drift", func(s *harness.Scenario) { s.ApplyConverges() })
	s.Step("bad input changes nothing", func(s *harness.Scenario) { applyRefuses(s) })
	s.Step("init_sql is atomic", func(s *harness.Scenario) { applyScripts(s) })
	s.Step("opens only a database that it has created", func(s *harness.Scenario) { applyToClosedDatabases(s) })
	s.Step("init_sql cannot regain the superuser", func(s *harness.Scenario) { s.ApplyHostileScripts() })
	s.Step("an extension runs no planted code", func(s *harness.Scenario) { applyOverPlantedCode(s) })
	s.Step("drops only what is unused", func(s *harness.Scenario) { applyDrops(s) })
}

// Without TLS the members do not share passwords, and a leader that lacks one must keep it. Two members show that.
func TestApply_OnHostsWithoutTLS(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{NoTLS: true, Names: []string{"a", "b"}})
	s.WriteDeclaration("shop.sql", "CREATE TABLE items AS SELECT 1")
	s.ExpectCtl(0, s.ApplyArgs(harness.ShopDeclaration))
	old := s.WaitStable()
	next, password := s.Others(old)[0], harness.Credential(old, "shop", "password")
	s.ExpectCtl(1, []string{"rotate-password", "replicator", "--force"}, "without TLS; nothing was changed")
	s.ExpectCtl(0, []string{"switchover", "--force"})
	s.WaitStable()
	s.ExpectCtl(0, s.ApplyArgs(harness.ShopDeclaration), "Nothing to do", "does not have the password of role shop")
	s.WaitQueryAs(func() string { return loginDSN(next, "shop", password, "shop") }, "SELECT count(*) FROM items", "1")
	s.ExpectCtl(0, []string{"rotate-password", "shop", "--force"})
	s.ExpectCtl(0, s.ApplyArgs(harness.ShopDeclaration))
	s.WaitQueryAs(func() string { return harness.Credential(next, "shop", "uri") }, "SELECT count(*) FROM items", "1")
}

func applyRefuses(s *harness.Scenario) {
	const valid = "roles:\n  - {name: innocent}\n"
	for text, want := range map[string]string{
		"  - {name: innocent}":                       "duplicate role",
		"  - {name: x, colour: red}":                 "roles[1].colour: unknown key",
		"  - {name: replicator}":                     "the members use this role",
		"  - {name: pgha_pooler}":                    `roles[1].name: "pgha_pooler": pgha manages this role`,
		"  - {name: x, in: [nobody]}":                `roles[1].in: "nobody": no such role`,
		"databases: [{name: d, owner: nobody}]":      `databases[0].owner: "nobody": no such role`,
		"databases: [{name: d, extensions: [nope]}]": `"nope": the primary does not have this extension`,
		"settings: {ttl: 30}":                        "use pghactl edit-config",
	} {
		s.ExpectCtl(1, s.ApplyArgs(valid+text), want, "cluster.yaml:3)", "nothing was changed")
	}
	s.WaitQuery(s.WaitStable(), "SELECT count(*) FROM pg_roles WHERE rolname = 'innocent'", "0")
}

func applyScripts(s *harness.Scenario) {
	primary := s.WaitStable()
	declare := func(script string) []string {
		s.WriteDeclaration("blog.sql", "CREATE TABLE posts ();\n"+script)
		return s.ApplyArgs("databases: [{name: blog, owner: shop, init_sql: blog.sql}]")
	}
	asOwner := func() string {
		return loginDSN(primary, "shop", harness.Credential(primary, "shop", "password"), "blog")
	}
	s.ExpectCtl(1, declare("SELEKT 1;"), "init_sql failed at line 2", "closed to clients")
	s.ExpectCtl(1, declare("COMMIT; SELECT 1/0;"), "transaction commands")
	s.ExpectCtl(1, declare("RESET ROLE; ALTER ROLE shop SUPERUSER;"), "init_sql failed")
	if _, err := harness.QueryAs(s.Ctx, asOwner(), "SELECT 1"); err == nil || !strings.Contains(err.Error(), "too many connections") {
		s.Errorf("connecting to the incomplete database: %v", err)
	}
	// A table that was left by a failed attempt would make this one fail or be skipped.
	s.ExpectCtl(0, declare("INSERT INTO posts DEFAULT VALUES;"), "run init_sql", "allow connections")
	s.ExpectCtl(0, declare("INSERT INTO posts DEFAULT VALUES; -- edited"), "Nothing to do")
	s.WaitQueryAs(asOwner, "SELECT count(*) FROM posts", "1")

	s.ExecOn(primary, "CREATE TABLE precious ()")
	s.ExpectCtl(0, s.ApplyArgs("databases: [{name: postgres, init_sql: DROP TABLE precious}]"), "skip init_sql")
	s.WaitQuery(primary, "SELECT count(*) FROM precious", "0")
}

func applyToClosedDatabases(s *harness.Scenario) {
	primary := s.WaitStable()
	check := func(name, want string) {
		s.Helper()
		s.WaitQuery(primary, "SELECT datallowconn || ' ' || datconnlimit FROM pg_database WHERE datname = '"+name+"'", want)
	}
	s.ExecOn(primary, "CREATE DATABASE closed CONNECTION LIMIT 0")
	closed := s.ApplyArgs("databases: [{name: closed, init_sql: CREATE TABLE t ()}]")
	s.ExpectCtl(0, closed, "Nothing to do")
	check("closed", "true 0")
	s.ExecOn(primary, "ALTER DATABASE closed CONNECTION LIMIT 5")
	s.ExpectCtl(0, closed, "run init_sql")
	check("closed", "true 5")

	// This is the state after a crash that follows pgha's first statement.
	s.ExecOn(primary, "CREATE DATABASE begun TEMPLATE template0 ALLOW_CONNECTIONS false CONNECTION LIMIT 1885825121")
	s.ExpectCtl(0, s.ApplyArgs("roles: [{name: clerk, databases: [begun], schema: true}]\n"+
		"databases: [{name: begun, extensions: [pg_trgm], init_sql: CREATE TABLE t ()}]"), "run init_sql", "allow connections")
	check("begun", "true -1")
}

func applyDrops(s *harness.Scenario) {
	primary := s.WaitStable()
	s.ExpectCtl(0, s.ApplyArgs("roles: [{name: temp, password: generate, databases: [blog]}]\n"+
		"databases: [{name: temp, owner: temp, init_sql: CREATE TABLE t ()}]"))
	const dropRole, dropDatabase = "roles: [{name: temp, state: absent}]\n", "databases: [{name: temp, state: absent}]"
	s.ExpectCtl(1, s.ApplyArgs(dropRole, "--force"), "it owns database temp", "it owns objects in database temp")
	conn, err := pgx.Connect(s.Ctx, harness.Credential(primary, "temp", "uri")+"&dbname=temp")
	s.Must(err)
	s.ExpectCtl(1, s.ApplyArgs(dropRole+dropDatabase, "--force"), "database temp is in use by open sessions")
	s.Must(conn.Close(s.Ctx))
	s.WaitQuery(primary, "SELECT count(*) FROM pg_stat_activity WHERE usename = 'temp'", "0")
	s.ExpectCtl(0, s.ApplyArgs(dropRole+dropDatabase, "--force"), "- role temp", "- database temp")
	s.ExpectCtl(0, s.ApplyArgs(dropRole+dropDatabase), "Nothing to do")
	if harness.Credential(primary, "temp", "password") != "" {
		s.Error("the credentials of the dropped role remain")
	}
}
