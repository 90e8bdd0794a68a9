// Package repo enforces repository-wide rules: the purity of the decision core, the length of functions, and the
// consistency of the documentation with the code.
package repo

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// files returns the matching slash-separated paths, relative to the repository root. It fails the test if none match.
func files(t *testing.T, match func(path string) bool) []string {
	t.Helper()
	var out []string
	root := os.DirFS("../..")
	err := fs.WalkDir(root, ".", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && slices.Contains([]string{".git", "bin", "dist", "node_modules"}, d.Name()):
			return fs.SkipDir
		case !d.IsDir() && match(path):
			out = append(out, path)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if len(out) == 0 {
		t.Fatal("no file matches: the test's path filter is out of date")
	}
	return out
}

// isCode reports whether path is a Go file other than a test.
func isCode(path string) bool {
	return strings.HasSuffix(path, ".go") && !strings.HasSuffix(path, "_test.go")
}

// isShipped reports whether path is code of the programs, or a helper of their tests.
func isShipped(path string) bool {
	return isCode(path) && (strings.HasPrefix(path, "internal/") || strings.HasPrefix(path, "cmd/"))
}

func read(t *testing.T, path string) []byte {
	t.Helper()
	b, err := os.ReadFile(filepath.Join("../..", path))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func parse(t *testing.T, path string) (*token.FileSet, *ast.File) {
	t.Helper()
	set := token.NewFileSet()
	f, err := parser.ParseFile(set, path, read(t, path), parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	return set, f
}

func isMarkdown(path string) bool { return strings.HasSuffix(path, ".md") }

// testNames returns the names of all tests in the repository.
func testNames(t *testing.T) map[string]bool {
	t.Helper()
	names, test := map[string]bool{}, regexp.MustCompile(`(?m)^func (Test\w+)\(`)
	for _, file := range files(t, func(path string) bool { return strings.HasSuffix(path, "_test.go") }) {
		for _, m := range test.FindAllSubmatch(read(t, file), -1) {
			names[string(m[1])] = true
		}
	}
	return names
}

// called returns the name of the method or imported function that c calls, or "".
func called(c *ast.CallExpr) string {
	if sel, ok := c.Fun.(*ast.SelectorExpr); ok {
		return sel.Sel.Name
	}
	return ""
}
