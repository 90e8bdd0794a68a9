package repo

import (
	"go/ast"
	"testing"
)

const maxFunctionLines = 90

func TestSource_FunctionsAreShort(t *testing.T) {
	for _, path := range files(t, isCode) {
		set, f := parse(t, path)
		for _, d := range f.Decls {
			fn, ok := d.(*ast.FuncDecl)
			if !ok {
				continue
			}
			if lines := set.Position(fn.End()).Line - set.Position(fn.Pos()).Line + 1; lines > maxFunctionLines {
				t.Errorf("%s: %s has %d lines, the limit is %d", path, fn.Name.Name, lines, maxFunctionLines)
			}
		}
	}
}
