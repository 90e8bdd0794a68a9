// Package repo enforces repository-wide rules: the purity of the decision core, size limits, and the
// consistency of the documentation with the code.
package repo

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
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
