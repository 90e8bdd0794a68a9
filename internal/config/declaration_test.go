package config

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func parseTestDeclaration(text string) (*Declaration, error) {
	return ParseDeclaration("c.yml", []byte(text), func(name string) ([]byte, error) {
		if name != "shop.sql" {
			return nil, fs.ErrNotExist
		}
		return []byte("CREATE TABLE t ();"), nil
	})
}

func TestParseDeclaration_Valid(t *testing.T) {
	d, err := parseTestDeclaration(`
roles:     [{name: shop, login: true, password: generate}, {name: report, in: []}, {name: old, state: absent}]
databases: [{name: shop, owner: shop, extensions: [pg_trgm], init_sql: shop.sql}, {name: b, init_sql: SELECT 1}]`)
	if err != nil {
		t.Fatal(err)
	}
	if d.Role("shop").In != nil || d.Role("report").In == nil || !d.Role("old").Absent() ||
		d.Database("shop").InitSQL != "CREATE TABLE t ();" || d.Database("b").InitSQL != "SELECT 1" {
		t.Errorf("got %+v", d)
	}
}

func TestParseDeclaration_ReportsLineValueAndRemedy(t *testing.T) {
	for text, want := range map[string]string{
		"rolse: []":                                                           "rolse: unknown key: did you mean roles? (c.yml:1)",
		"roles:\n- name: a\n  logni: true":                                    "roles[0].logni: unknown key: did you mean login? (c.yml:3)",
		"roles: []\nroles: []":                                                "given twice",
		"roles:\n- name: a\n- name: a":                                        `roles[1].name: "a": duplicate role, first declared in roles[0]: merge the two entries (c.yml:3)`,
		"databases: [{name: a}, {name: a}]":                                   "duplicate database",
		"roles:\n- login: true":                                               "roles[0]: missing: expected the key name (c.yml:2)",
		"roles: [{name: a, password: hunter2}]":                               "roles[0].password: expected generate",
		"roles: [{name: a, state: gone}]":                                     `"gone": expected present or absent`,
		"roles: [{name: a, state: absent, login: true}]":                      "keep only name and state",
		"roles:\n- name: pgha_pooler":                                         `roles[0].name: "pgha_pooler": pgha manages this role for the poolers (pgha.poolers): remove the entry, or choose another name (c.yml:2)`,
		"roles: [{name: pgha_monitor, state: absent}]":                        `"pgha_monitor": pgha's monitoring setup manages this role`,
		"roles: [{name: pg_x}]":                                               "reserves this name",
		"roles: [{name: ../x, password: generate}]":                           "names a directory",
		"roles: [{name: " + strings.Repeat("x", 64) + "}]":                    "1 to 63 bytes",
		"databases: [{name: postgres, state: absent}]":                        "needs this database",
		"databases: [{name: a, init_sql: nope.sql}]":                          `"nope.sql": could not read the file`,
		"databases: [{name: a, init_sql: NOPE.SQL}]":                          `"NOPE.SQL": could not read the file`,
		"settings:\n  loop_wiat: 3":                                           "move this section to pgha.declared",
		"roles: [{name: a, state: absent}]\ndatabases: [{name: d, owner: a}]": `"a": that role is declared absent: choose another owner (c.yml:2)`,
	} {
		if _, err := parseTestDeclaration(text); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}

func TestLoad_DeclarationIsPartOfTheFingerprint(t *testing.T) {
	path := filepath.Join(t.TempDir(), "cluster.yml")
	load := func(text string) *Config {
		t.Helper()
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		c, err := Load("testdata/good/minimal.yml", []string{"PGHA_DECLARATION=" + path, "PGHA_DECLARED={ttl: 40}"})
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	first := load("roles: [{name: a}]").Pgha
	if len(first.Declared) != 1 || first.DeclaredID == "" || !first.Objects.HasObjects() {
		t.Errorf("got %+v", first)
	}
	if id := load("\nroles: [{name: a}]").Pgha.DeclaredID; id != first.DeclaredID {
		t.Error("the layout of the file changed the fingerprint")
	}
	if id := load("roles: [{name: b}]").Pgha.DeclaredID; id == first.DeclaredID {
		t.Error("another role did not change the fingerprint")
	}
	for declared, removes := range map[string]bool{"": false, "{}": true} {
		path := filepath.Join(t.TempDir(), "empty.yml")
		err := os.WriteFile(path, nil, 0o600)
		c, loadErr := Load("testdata/good/minimal.yml", []string{"PGHA_DECLARATION=" + path, "PGHA_DECLARED=" + declared})
		if err != nil || loadErr != nil || (c.Pgha.Declared != nil) != removes {
			t.Errorf("pgha.declared %q: errors %v and %v, or the wrong effect on declared settings", declared, err, loadErr)
		}
	}
	if c := load("roles: [{nme: a}]"); len(c.Mistakes) != 1 || c.Pgha.DeclaredID != "" || c.Pgha.Objects != nil {
		t.Errorf("an invalid declaration: mistakes %v, section %+v", c.Mistakes, c.Pgha)
	}
}
