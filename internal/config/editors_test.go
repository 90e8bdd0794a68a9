package config

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"

	"github.com/pgha/pgha/internal/base/pki"
)

// readTyped writes each kind of file that a member reads, as save returns it, and returns what they mean.
func readTyped(t *testing.T, dir string, save func(string) string) []any {
	t.Helper()
	path := func(name string) string { return filepath.Join(dir, name) }
	for name, text := range map[string]string{
		"pgha.yml":       plainFile,
		"pgha.local.yml": "pgha:\n  declaration: " + path("objects.yml") + "\ntags:\n  note: |\n    ä\n    b\n",
		"objects.yml":    "roles:\n  - name: shop\ndatabases:\n  - {name: shop, owner: shop, init_sql: shop.sql}\n",
		"shop.sql":       "COMMENT ON SCHEMA public IS 'ä\nb';\n",
		"password":       "pässword\n",
		"secret":         "AQ3M7ZK2XW5RT6YB4NC7VD2HJL\n",
	} {
		if err := os.WriteFile(path(name), []byte(save(text)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	c, err := Load(path("pgha.yml"), nil)
	if err != nil || len(c.Mistakes) > 0 {
		t.Fatalf("%v, %v", c, err)
	}
	password, err := Poolers{PasswordFile: path("password")}.ReadPassword()
	if err != nil {
		t.Fatal(err)
	}
	identity, err := pki.Load(pki.Options{SecretFile: path("secret")})
	if err != nil {
		t.Fatal(err)
	}
	return []any{c.Scope, c.Tags, c.Pgha.Objects.Databases, password, identity.Status().CAFingerprint}
}

func TestLoad_EditorsMakeNoDifference(t *testing.T) {
	dir := t.TempDir()
	want := readTyped(t, dir, func(text string) string { return text })
	crlf := strings.NewReplacer("\n", "\r\n").Replace
	for name, save := range map[string]func(string) string{
		"Notepad": func(text string) string { return "\ufeff" + crlf(text) },
		"PowerShell": func(text string) string {
			saved, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(crlf(text))
			return saved
		},
	} {
		if got := readTyped(t, dir, save); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, want %+v", name, got, want)
		}
	}
}

func TestParse_RefusesWhatWouldBeLost(t *testing.T) {
	for text, want := range map[string]string{
		"  log: {level: debug}\n" + strings.TrimSpace(plainFile):  "line 2: text after the end",
		strings.Replace(plainFile, "rep-pass}", "!rep-pass }", 1): "starts with !",
	} {
		if _, err := Parse("file", []byte(text), nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	c, err := Parse("file", []byte(strings.Replace(plainFile, "rep-pass}", "&rep-pass }", 1)), nil)
	if err != nil || !strings.Contains(c.Mistakes.Error(), "replication.password: has no value") {
		t.Errorf("got %v, %v", c, err)
	}
}

func TestPrint_KeepsValuesAsWritten(t *testing.T) {
	const text = "name: 010\nscope: no\ntags:\n    a: \"on\"\n    b: 1.10\n    c: null\n"
	if got, err := Print("", []string{"PGHA_CONFIGURATION=" + text}); err != nil || string(got) != text {
		t.Errorf("got %v:\n%s", err, got)
	}
}
