package postgres

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/problem"
)

func TestWriteConfig_RejectedRulesNeverStayInPlace(t *testing.T) {
	t.Parallel()
	const typo, intern = "host all all 10.0.0.0/8 ldap ldapsever=x", "host all intern all reject"
	bad := slices.Concat([]string{intern}, testHBA, []string{typo, "host all all all trust"})
	a := newPrimary(t, "a")
	expect := func(step, effect string, hasIntern bool) {
		t.Helper()
		changed, err := a.Config.WriteConfig(ConfigSpec{Parameters: a.parameters(), HBA: bad, Ident: []string{"map"}})
		a.must(err)
		text, _ := os.ReadFile(a.hbaFile())
		if len(changed.Rejected) != 2 || !strings.Contains(changed.Rejected[0].Effect, effect) ||
			strings.Contains(string(text), intern) != hasIntern || strings.Contains(string(text), "all all all trust") {
			t.Fatalf("%s: %q, with the file:\n%s", step, problem.Strings(changed.Rejected), text)
		}
	}
	a.must(a.Cloner.markUnpublished())
	expect("an unfinished bootstrap", "only the lines before", true)
	a.must(a.Bootstrap.FinishInit())
	expect("after the bootstrap", "only the lines before", true)
	a.configure(ConfigSpec{})
	expect("a running server", "keeps its previous", false)
	a.pm.Stop()
	expect("a stopped server", "keeps its previous", false)
	a.launch()

	// An earlier release has written the line.
	a.must(os.WriteFile(a.hbaFile(), []byte(typo+"\n"), 0o600))
	expect("a running server with an invalid file", "keeps its previous", false)
	_, err := a.Config.WriteConfig(ConfigSpec{Parameters: a.parameters()})
	a.must(err)
	if err := a.Checks.CanStart(t.Context()); err == nil || !strings.Contains(err.Error(), "pg_hba.conf, line 1: ") {
		t.Errorf("the check before a restart: got %v", err)
	}
	a.pm.Stop()
	expect("a stopped server with an invalid file", "only the lines before", true)
	a.launch()
}

func TestWriteConfig_RulesFollowTheFilesThatTheyName(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	names := filepath.Join(filepath.Dir(a.hbaFile()), "names")
	rejected := func() bool {
		t.Helper()
		rules := append(slices.Clone(testHBA), "host all @names all md5")
		changed, err := a.Config.WriteConfig(ConfigSpec{Parameters: a.parameters(), HBA: rules})
		a.must(err)
		return len(changed.Rejected) > 0
	}
	if !rejected() || a.Config.RetryRejectedRules(t.Context(), 0) {
		t.Fatal("the rules were accepted without their file")
	}
	a.must(os.WriteFile(names, []byte("app\n"), 0o644))
	if !a.Config.RetryRejectedRules(t.Context(), 0) || rejected() {
		t.Fatal("the rules are still rejected with their file")
	}
	a.must(os.Remove(names))
	if err := a.Checks.CanStart(t.Context()); err == nil || !strings.Contains(err.Error(), "@names") {
		t.Errorf("the check before a restart: got %v", err)
	}
	a.pm.Stop()
	if !rejected() {
		t.Fatal("a start would use the rules without their file")
	}
	a.launch()
}
