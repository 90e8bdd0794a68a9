package postgres

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/problem"
)

func TestEditedRules_ReportedAndSavedBeforeTheyAreDiscarded(t *testing.T) {
	t.Parallel()
	n := newNode(t, "a")
	n.initDB()
	const (
		local = "local all all peer"
		added = "host all app all ident map=secret"
	)
	path, rules := n.Config.hbaFile(), []string{local, "host all all all reject"}
	write := func(lines ...string) string {
		changed, err := n.Config.WriteConfig(ConfigSpec{Parameters: n.parameters(), HBA: lines})
		if err != nil {
			t.Fatal(err)
		}
		return strings.Join(problem.Strings(changed.Discarded), "\n")
	}
	edit := func(old, replacement string) {
		t.Helper()
		text, _ := os.ReadFile(path)
		if err := os.WriteFile(path, []byte(strings.Replace(string(text), old, replacement, 1)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	expect := func(step, got, want string) {
		t.Helper()
		if !strings.Contains(got, want) || want == "" && got != "" || strings.Contains(got, "secret") {
			t.Errorf("%s: got %q, want %q", step, got, want)
		}
	}
	edited := func() string { return strings.Join(problem.Strings(n.Config.EditedRules()), "\n") }

	expect("the file of initdb", write(rules...), "")
	edit(local, "# a comment\n\nlocal  all  all  peer")
	if _, err := n.Config.WithholdWAL(true); err != nil {
		t.Fatal(err)
	}
	expect("no rule has changed", edited(), "")
	expect("a changed setting", write(local), "")
	edit(local, "")
	expect("a removed line", edited(), "rules were removed")
	expect("a restored line", write(local)+edited(), "")

	edit(local, local+"\n"+added)
	expect("an added line", edited(), "the settings lack line 6")
	expect("the remedy", write(local, added)+edited(), "")
	expect("a changed setting", write(local), "")

	edit(local, local+"\n"+added)
	expect("a discarded line", write(local), "was discarded (line 6)")
	expect("afterwards", edited(), "")
	if kept, err := os.ReadFile(filepath.Join(n.Config.opt.StateDir, "pg_hba.conf.replaced")); !strings.Contains(string(kept), added) {
		t.Errorf("the copy has %q, %v", kept, err)
	}

	restartAgent := func() { n.Config.written = nil }
	edit(local, local+"\n"+added)
	restartAgent()
	expect("an edit before a start", write(rules...), "was discarded (line 6)")
	restartAgent()
	expect("a setting that changed before a start", write(local), "")

	edit(local, rules[1])
	if err := os.Chtimes(n.Data.Path("PG_VERSION"), time.Time{}, time.Unix(1, 0)); err != nil {
		t.Fatal(err)
	}
	expect("the file of a clone", edited()+write(local), "")
}
