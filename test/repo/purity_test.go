package repo

import (
	"go/ast"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// isCore reports whether path is part of the decision core, which must be pure.
func isCore(path string) bool {
	core := []string{"internal/election", "internal/election/lease", "internal/base/pgstate", "internal/base/scaled"}
	return isCode(path) && slices.Contains(core, filepath.Dir(path))
}

func TestCore_ImportsOnlyPurePackages(t *testing.T) {
	pure := []string{
		"cmp", "errors", "fmt", "maps", "math", "slices", "strconv", "strings", "time",
		"github.com/pgha/pgha/internal/election",
		"github.com/pgha/pgha/internal/base/pgstate", "github.com/pgha/pgha/internal/base/scaled",
	}
	for _, path := range files(t, isCore) {
		_, f := parse(t, path)
		for _, imp := range f.Imports {
			if name := strings.Trim(imp.Path.Value, `"`); !slices.Contains(pure, name) {
				t.Errorf("%s imports %s: the core must not have side effects", path, name)
			}
		}
	}
}

func TestCore_IsDeterministic(t *testing.T) {
	clock := []string{"Now", "Since", "Until", "After", "AfterFunc", "Tick", "Sleep", "NewTimer", "NewTicker"}
	for _, path := range files(t, isCore) {
		set, f := parse(t, path)
		ast.Inspect(f, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.GoStmt:
				t.Errorf("%s: the core must not start goroutines", set.Position(n.Pos()))
			case *ast.ChanType:
				t.Errorf("%s: the core must not use channels", set.Position(n.Pos()))
			case *ast.StructType:
				for _, field := range n.Fields.List {
					ast.Inspect(field.Type, func(m ast.Node) bool {
						if _, ok := m.(*ast.MapType); ok {
							t.Errorf("%s: map field in the core: iteration order is random", set.Position(m.Pos()))
						}
						return true
					})
				}
			case *ast.SelectorExpr:
				if x, ok := n.X.(*ast.Ident); ok && x.Name == "time" && slices.Contains(clock, n.Sel.Name) {
					t.Errorf("%s: time.%s in the core: use View.Now", set.Position(n.Pos()), n.Sel.Name)
				}
			}
			return true
		})
	}
}
