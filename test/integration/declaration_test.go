//go:build integration

package integration

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/test/cluster"
)

// writeDeclaration writes a file that all members can read, and returns its path.
func (s *scenario) writeDeclaration(name, text string) string {
	s.Helper()
	path := filepath.Join(s.Members[0].Dir(), name)
	s.must(os.WriteFile(path, []byte(text), 0o644))
	return path
}

// expectCtl runs pghactl, and checks its exit status and that its output contains all of want.
func (s *scenario) expectCtl(status int, args []string, want ...string) string {
	s.Helper()
	out, err := s.Pghactl(args...)
	got := 0
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		got = exit.ExitCode()
	} else {
		s.must(err)
	}
	s.Logf("pghactl %s\n%s", strings.Join(args, " "), out)
	if got != status {
		s.Fatalf("got exit status %d, want %d", got, status)
	}
	for _, text := range want {
		if !strings.Contains(out, text) {
			s.Errorf("the output does not contain %q", text)
		}
	}
	return out
}

func (s *scenario) applyArgs(text string, flags ...string) []string {
	return append([]string{"apply", "-f", s.writeDeclaration("cluster.yaml", text)}, flags...)
}

func credential(m *cluster.Member, role, key string) string {
	dir := filepath.Join(m.StateDir(), "credentials", role)
	text, _ := os.ReadFile(filepath.Join(dir, key))
	return strings.Replace(string(text), "sslrootcert=/etc/pgha/", "sslrootcert="+dir+"/", 1) // the delivered ca.crt
}

// queryAs returns the first value of a query in a new session.
func queryAs(ctx context.Context, dsn, query string) (value string, err error) {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return "", err
	}
	defer conn.Close(ctx)
	err = conn.QueryRow(ctx, "SELECT ("+query+")::text").Scan(&value)
	return value, err
}

func loginDSN(m *cluster.Member, role, password, database string) string {
	return fmt.Sprintf("postgresql://%s:%s@%s/%s", role, password, m.PG(), database)
}

// waitQueryAs waits until a query returns want. dsn is evaluated for each attempt.
func (s *scenario) waitQueryAs(dsn func() string, query, want string) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, recoveryTimeout, query+" to return "+want, func(ctx context.Context) (bool, string) {
		if dsn() == "" {
			return false, "no credentials"
		}
		got, err := queryAs(ctx, dsn(), query)
		return got == want, fmt.Sprint(got, err)
	}))
}

func (s *scenario) waitQuery(m *cluster.Member, query, want string) {
	s.Helper()
	s.waitQueryAs(m.DSN, query, want)
}

func (s *scenario) execOn(m *cluster.Member, statement string) {
	s.Helper()
	_, err := m.SQLOnce(s.ctx, statement)
	s.must(err)
}

const shopDeclaration = `roles:
  - {name: shop, password: generate}
  - {name: report, password: generate, in: [pg_read_all_data], databases: [shop]}
  - {name: old, state: absent}
databases:
  - {name: shop, owner: shop, extensions: [pg_trgm], init_sql: shop.sql}
`

func TestApply_RolesAndDatabases(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	s.step("converges and reports drift", func(s *scenario) { s.applyConverges() })
	s.step("bad input changes nothing", func(s *scenario) { s.applyRefuses() })
	s.step("init_sql is atomic", func(s *scenario) { s.applyScripts() })
	s.step("opens only a database that it has created", func(s *scenario) { s.applyToClosedDatabases() })
	s.step("init_sql cannot regain the superuser", func(s *scenario) { s.applyHostileScripts() })
	s.step("an extension runs no planted code", func(s *scenario) { s.applyOverPlantedCode() })
	s.step("drops only what is unused", func(s *scenario) { s.applyDrops() })
}

// Without TLS the members do not share passwords, and a leader that lacks one must keep it. Two members show that.
func TestApply_OnHostsWithoutTLS(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{NoTLS: true, Names: []string{"a", "b"}})
	s.writeDeclaration("shop.sql", "CREATE TABLE items AS SELECT 1")
	s.expectCtl(0, s.applyArgs(shopDeclaration))
	old := s.waitStable()
	next, password := s.Others(old)[0], credential(old, "shop", "password")
	s.expectCtl(1, []string{"rotate-password", "replicator", "--force"}, "without TLS; nothing was changed")
	s.expectCtl(0, []string{"switchover", "--force"})
	s.waitStable()
	s.expectCtl(0, s.applyArgs(shopDeclaration), "Nothing to do", "does not have the password of role shop")
	s.waitQueryAs(func() string { return loginDSN(next, "shop", password, "shop") }, "SELECT count(*) FROM items", "1")
	s.expectCtl(0, []string{"rotate-password", "shop", "--force"})
	s.expectCtl(0, s.applyArgs(shopDeclaration))
	s.waitQueryAs(func() string { return credential(next, "shop", "uri") }, "SELECT count(*) FROM items", "1")
}

func (s *scenario) applyConverges() {
	primary := s.waitStable()
	s.execOn(primary, "CREATE ROLE old; CREATE ROLE undeclared CREATEDB")
	s.writeDeclaration("shop.sql", "CREATE TABLE items (name text);\nCREATE INDEX ON items USING gin (name gin_trgm_ops);\nINSERT INTO items VALUES ('a');")
	s.expectCtl(3, s.applyArgs(shopDeclaration, "--dry-run"), "+ role shop: login, generate a password", "- role old",
		"+ database shop: owner shop", "create extension pg_trgm")
	s.expectCtl(1, s.applyArgs(shopDeclaration), "add --force")
	s.waitQuery(primary, "SELECT count(*) FROM pg_roles WHERE rolname = 'shop'", "0")

	s.expectCtl(0, s.applyArgs(shopDeclaration, "--force"), "Applied", "Credentials of shop")
	s.expectCtl(0, s.applyArgs(shopDeclaration), "Nothing to do")
	s.expectCtl(0, s.applyArgs(shopDeclaration, "--dry-run", "-o", "json"), `"differs": false`)
	s.waitQueryAs(func() string { return credential(primary, "shop", "uri") }, "SELECT tableowner FROM pg_tables WHERE tablename = 'items'", "shop")
	s.waitQuery(primary, "SELECT string_agg(rolname || rolcreatedb, ',') FROM pg_roles WHERE rolname IN ('old', 'undeclared')", "undeclaredtrue")

	s.execOn(primary, "ALTER ROLE report SUPERUSER PASSWORD 'manual'; GRANT undeclared TO report")
	s.expectCtl(3, s.applyArgs(shopDeclaration, "--dry-run"), "~ role report: nosuperuser, set the stored password",
		"revoke membership in undeclared")
	s.expectCtl(0, s.applyArgs(shopDeclaration))
	s.expectCtl(0, s.applyArgs(shopDeclaration, "--dry-run"))
	s.waitQueryAs(func() string { return credential(primary, "report", "uri") }, "SELECT count(*) FROM items", "1")
}

func (s *scenario) applyRefuses() {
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
		s.expectCtl(1, s.applyArgs(valid+text), want, "cluster.yaml:3)", "nothing was changed")
	}
	s.waitQuery(s.waitStable(), "SELECT count(*) FROM pg_roles WHERE rolname = 'innocent'", "0")
}

func (s *scenario) applyScripts() {
	primary := s.waitStable()
	declare := func(script string) []string {
		s.writeDeclaration("blog.sql", "CREATE TABLE posts ();\n"+script)
		return s.applyArgs("databases: [{name: blog, owner: shop, init_sql: blog.sql}]")
	}
	asOwner := func() string { return loginDSN(primary, "shop", credential(primary, "shop", "password"), "blog") }
	s.expectCtl(1, declare("SELEKT 1;"), "init_sql failed at line 2", "closed to clients")
	s.expectCtl(1, declare("COMMIT; SELECT 1/0;"), "transaction commands")
	s.expectCtl(1, declare("RESET ROLE; ALTER ROLE shop SUPERUSER;"), "init_sql failed")
	if _, err := queryAs(s.ctx, asOwner(), "SELECT 1"); err == nil || !strings.Contains(err.Error(), "too many connections") {
		s.Errorf("connecting to the incomplete database: %v", err)
	}
	// A table that was left by a failed attempt would make this one fail or be skipped.
	s.expectCtl(0, declare("INSERT INTO posts DEFAULT VALUES;"), "run init_sql", "allow connections")
	s.expectCtl(0, declare("INSERT INTO posts DEFAULT VALUES; -- edited"), "Nothing to do")
	s.waitQueryAs(asOwner, "SELECT count(*) FROM posts", "1")

	s.execOn(primary, "CREATE TABLE precious ()")
	s.expectCtl(0, s.applyArgs("databases: [{name: postgres, init_sql: DROP TABLE precious}]"), "skip init_sql")
	s.waitQuery(primary, "SELECT count(*) FROM precious", "0")
}

func (s *scenario) applyToClosedDatabases() {
	primary := s.waitStable()
	check := func(name, want string) {
		s.Helper()
		s.waitQuery(primary, "SELECT datallowconn || ' ' || datconnlimit FROM pg_database WHERE datname = '"+name+"'", want)
	}
	s.execOn(primary, "CREATE DATABASE closed CONNECTION LIMIT 0")
	closed := s.applyArgs("databases: [{name: closed, init_sql: CREATE TABLE t ()}]")
	s.expectCtl(0, closed, "Nothing to do")
	check("closed", "true 0")
	s.execOn(primary, "ALTER DATABASE closed CONNECTION LIMIT 5")
	s.expectCtl(0, closed, "run init_sql")
	check("closed", "true 5")

	// This is the state after a crash that follows pgha's first statement.
	s.execOn(primary, "CREATE DATABASE begun TEMPLATE template0 ALLOW_CONNECTIONS false CONNECTION LIMIT 1885825121")
	s.expectCtl(0, s.applyArgs("roles: [{name: clerk, databases: [begun], schema: true}]\n"+
		"databases: [{name: begun, extensions: [pg_trgm], init_sql: CREATE TABLE t ()}]"), "run init_sql", "allow connections")
	check("begun", "true -1")
}

func (s *scenario) applyDrops() {
	primary := s.waitStable()
	s.expectCtl(0, s.applyArgs("roles: [{name: temp, password: generate, databases: [blog]}]\n"+
		"databases: [{name: temp, owner: temp, init_sql: CREATE TABLE t ()}]"))
	const dropRole, dropDatabase = "roles: [{name: temp, state: absent}]\n", "databases: [{name: temp, state: absent}]"
	s.expectCtl(1, s.applyArgs(dropRole, "--force"), "it owns database temp", "it owns objects in database temp")
	conn, err := pgx.Connect(s.ctx, credential(primary, "temp", "uri")+"&dbname=temp")
	s.must(err)
	s.expectCtl(1, s.applyArgs(dropRole+dropDatabase, "--force"), "database temp is in use by open sessions")
	s.must(conn.Close(s.ctx))
	s.waitQuery(primary, "SELECT count(*) FROM pg_stat_activity WHERE usename = 'temp'", "0")
	s.expectCtl(0, s.applyArgs(dropRole+dropDatabase, "--force"), "- role temp", "- database temp")
	s.expectCtl(0, s.applyArgs(dropRole+dropDatabase), "Nothing to do")
	if credential(primary, "temp", "password") != "" {
		s.Error("the credentials of the dropped role remain")
	}
}
