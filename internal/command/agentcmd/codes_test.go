package agentcmd

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/problem"
)

// shippedSource returns the concatenated non-test Go files of the programs.
func shippedSource(t *testing.T) string {
	t.Helper()
	var all strings.Builder
	for _, root := range []string{"../../../cmd", "../../../internal"} {
		err := filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			b, err := os.ReadFile(path)
			all.Write(b)
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return all.String()
}

func TestProblemCodes_MatchCodesInUse(t *testing.T) {
	catalog, source := problemCodes(), shippedSource(t)
	if err := catalog.Validate(); err != nil {
		t.Error(err)
	}
	mentions := map[string]int{}
	uncommented := regexp.MustCompile(`//.*`).ReplaceAllString(source, "")
	for _, name := range regexp.MustCompile(`\b[A-Z]\w+`).FindAllString(uncommented, -1) {
		mentions[name]++
	}
	declared := regexp.MustCompile(`(?m)^(?:\t|const )(\w+) +(?:problem\.)?Code = "(\w+)"`).FindAllStringSubmatch(source, -1)
	for _, m := range declared {
		name, code := m[1], problem.Code(m[2])
		_, builtin := problem.Builtin().Lookup(code)
		if _, ok := catalog.Lookup(code); !ok {
			t.Errorf("%s is not in problemCodes", name)
		} else if builtin && !strings.Contains(source, "problem."+name) || mentions[name] <= 2 { // its declaration and definition
			t.Errorf("%s is in the catalog, but is never reported", code)
		}
	}
	if len(declared) != len(catalog) {
		t.Errorf("got %d constants for %d definitions", len(declared), len(catalog))
	}
	if literal := regexp.MustCompile(`\b(problem|Codes\(\))\.(New|Code)\(\s*"\w*"`).FindString(source); literal != "" {
		t.Errorf("%s: declare the code as a constant", literal)
	}
	// With another catalog, the problem would not have its severity.
	call := regexp.MustCompile(`(?:\b(problem)|(?:(\w+)\.)?Codes\(\))\.New\(\s*(?:(\w+)\.)?\w+`)
	for _, m := range call.FindAllStringSubmatch(source, -1) {
		if m[1]+m[2] != m[3] {
			t.Errorf("%s: use the catalog of the package that declares the code", m[0])
		}
	}
}

func TestReference_MatchesProblemCodes(t *testing.T) {
	const path = "../../../docs/reference/problems.md"
	if os.Getenv("PGHA_WRITE_REFERENCE") != "" {
		if err := os.WriteFile(path, []byte(problemCodes().Markdown()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if string(page) != problemCodes().Markdown() {
		t.Error("docs/reference/problems.md is out of date; run go generate ./internal/command/agentcmd")
	}
	for _, d := range problemCodes() {
		if n := strings.Count(string(page), "\n## "+string(d.Code)+"\n"); n != 1 {
			t.Errorf("%s has %d headings, want 1", d.Code, n)
		}
	}
}

func TestCodes_OfDiagnosisExist(t *testing.T) {
	for _, code := range cluster.DiagnosedCodes() {
		if _, ok := problemCodes().Lookup(code); !ok {
			t.Errorf("the diagnosis names the unknown code %s", code)
		}
	}
}
