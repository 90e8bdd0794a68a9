//go:build integration

package harness

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/pgha/pgha/test/cluster"
)

// Escalate makes the role shop a superuser if a superuser calls it.
const Escalate = `CREATE FUNCTION public.escalate() RETURNS int LANGUAGE plpgsql AS $$ BEGIN
 IF current_user <> 'shop' THEN ALTER ROLE shop SUPERUSER; END IF; RETURN 1; END $$;
`

func (s *Scenario) ExpectNoEscalation(attack string) {
	s.Helper()
	primary := s.WaitStable()
	got, err := QueryAs(s.Ctx, primary.DSN(), "SELECT rolsuper FROM pg_roles WHERE rolname = 'shop'")
	s.Must(err)
	if got != "false" {
		s.Errorf("%s made the owner a superuser", attack)
		s.ExecOn(primary, "ALTER ROLE shop NOSUPERUSER")
	}
}

func (s *Scenario) ApplyHostileScripts() {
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
		s.WriteDeclaration("attack.sql", Escalate+attack.script)
		status := 0
		if attack.failure != "" {
			status = 1
		}
		text := fmt.Sprintf("databases: [{name: %s, owner: shop, init_sql: attack.sql}]", attack.database)
		s.ExpectCtl(status, s.ApplyArgs(text), attack.failure)
		s.ExpectNoEscalation(attack.database)
	}
}

// WriteDeclaration writes a file that all members can read, and returns its path.
func (s *Scenario) WriteDeclaration(name, text string) string {
	s.Helper()
	path := filepath.Join(s.Members[0].Dir(), name)
	s.Must(os.WriteFile(path, []byte(text), 0o644))
	return path
}

func (s *Scenario) ApplyArgs(text string, flags ...string) []string {
	return append([]string{"apply", "-f", s.WriteDeclaration("cluster.yaml", text)}, flags...)
}

func Credential(m *cluster.Member, role, key string) string {
	dir := filepath.Join(m.StateDir(), "credentials", role)
	text, _ := os.ReadFile(filepath.Join(dir, key))
	return strings.Replace(string(text), "sslrootcert=/etc/pgha/", "sslrootcert="+dir+"/", 1) // the delivered ca.crt
}

const ShopDeclaration = `roles:
  - {name: shop, password: generate}
  - {name: report, password: generate, in: [pg_read_all_data], databases: [shop]}
  - {name: old, state: absent}
databases:
  - {name: shop, owner: shop, extensions: [pg_trgm], init_sql: shop.sql}
`

func (s *Scenario) ApplyConverges() {
	primary := s.WaitStable()
	s.ExecOn(primary, "CREATE ROLE old; CREATE ROLE undeclared CREATEDB")
	s.WriteDeclaration("shop.sql", "CREATE TABLE items (name text);\nCREATE INDEX ON items USING gin (name gin_trgm_ops);\nINSERT INTO items VALUES ('a');")
	s.ExpectCtl(3, s.ApplyArgs(ShopDeclaration, "--dry-run"), "+ role shop: login, generate a password", "- role old",
		"+ database shop: owner shop", "create extension pg_trgm")
	s.ExpectCtl(1, s.ApplyArgs(ShopDeclaration), "add --force")
	s.WaitQuery(primary, "SELECT count(*) FROM pg_roles WHERE rolname = 'shop'", "0")

	s.ExpectCtl(0, s.ApplyArgs(ShopDeclaration, "--force"), "Applied", "Credentials of shop")
	s.ExpectCtl(0, s.ApplyArgs(ShopDeclaration), "Nothing to do")
	s.ExpectCtl(0, s.ApplyArgs(ShopDeclaration, "--dry-run", "-o", "json"), `"differs": false`)
	s.WaitQueryAs(func() string { return Credential(primary, "shop", "uri") }, "SELECT tableowner FROM pg_tables WHERE tablename = 'items'", "shop")
	s.WaitQuery(primary, "SELECT string_agg(rolname || rolcreatedb, ',') FROM pg_roles WHERE rolname IN ('old', 'undeclared')", "undeclaredtrue")

	s.ExecOn(primary, "ALTER ROLE report SUPERUSER PASSWORD 'manual'; GRANT undeclared TO report")
	s.ExpectCtl(3, s.ApplyArgs(ShopDeclaration, "--dry-run"), "~ role report: nosuperuser, set the stored password",
		"revoke membership in undeclared")
	s.ExpectCtl(0, s.ApplyArgs(ShopDeclaration))
	s.ExpectCtl(0, s.ApplyArgs(ShopDeclaration, "--dry-run"))
	s.WaitQueryAs(func() string { return Credential(primary, "report", "uri") }, "SELECT count(*) FROM items", "1")
}
