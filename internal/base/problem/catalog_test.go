package problem

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// declaredCodes returns the values of this package's Code constants, by name.
func declaredCodes(t *testing.T) map[string]Code {
	t.Helper()
	paths, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	codes := map[string]Code{}
	for _, path := range paths {
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(file, func(n ast.Node) bool {
			if spec, ok := n.(*ast.ValueSpec); ok && fmt.Sprint(spec.Type) == "Code" {
				codes[spec.Names[0].Name] = Code(strings.Trim(spec.Values[0].(*ast.BasicLit).Value, `"`))
			}
			return true
		})
	}
	return codes
}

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

func TestBuiltin_MatchesCodesInUse(t *testing.T) {
	declared, source := declaredCodes(t), shippedSource(t)
	used := map[Code]bool{}
	for _, m := range regexp.MustCompile(`\bproblem\.(\w+)`).FindAllStringSubmatch(source, -1) {
		if code, ok := declared[m[1]]; ok {
			used[code] = true
		}
	}
	for name, code := range declared {
		if _, ok := Builtin().Lookup(code); !ok {
			t.Errorf("%s is not in the catalog", name)
		}
	}
	for _, d := range Builtin() {
		if !used[d.Code] {
			t.Errorf("%s is in the catalog, but is never reported", d.Code)
		}
	}
	if literal := regexp.MustCompile(`\bproblem\.(New|Code)\(\s*"\w*"`).FindString(source); literal != "" {
		t.Errorf("%s: declare the code in package problem", literal)
	}
}

func TestNew_UsesDefaultSeverity(t *testing.T) {
	for want, codes := range map[Severity][]Code{
		Critical: {NoLeader, DiskReadOnly, DiskFull, TransactionIDExhausted, PrimaryReadOnly, CommitsBlocked},
		Warning:  {ConfigFileInvalidKey, DynamicConfigInvalidKey, DatabaseReadOnly, "not_in_the_catalog"},
		Info:     {Paused, PendingRestart},
	} {
		for _, code := range codes {
			if got := New(code, "summary").Severity; got != want {
				t.Errorf("%s: got severity %q, want %q", code, got, want)
			}
		}
	}
}

func TestReferencePage_IsCurrent(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/problems.md")
	if err != nil {
		t.Fatal(err)
	}
	if string(page) != Builtin().Markdown() {
		t.Error("docs/reference/problems.md is out of date; run go generate ./internal/base/problem")
	}
	for _, d := range Builtin() {
		if n := strings.Count(string(page), "\n## "+string(d.Code)+"\n"); n != 1 {
			t.Errorf("%s has %d headings, want 1", d.Code, n)
		}
	}
}
