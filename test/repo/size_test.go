package repo

import (
	"bytes"
	"go/ast"
	"strings"
	"testing"
)

const (
	maxFileLines     = 1000
	maxFunctionLines = 90
)

func TestSource_WithinSizeLimits(t *testing.T) {
	checkSize := func(name string, lines, limit int) {
		if lines > limit {
			t.Errorf("%s has %d lines, the limit is %d", name, lines, limit)
		}
	}
	for _, path := range files(t, isCode) {
		checkSize(path, bytes.Count(read(t, path), []byte("\n")), maxFileLines)
		set, f := parse(t, path)
		// The rules are tables, so their function literals must stay short.
		table := strings.HasPrefix(path, "internal/election/rules_")
		ast.Inspect(f, func(n ast.Node) bool {
			lit, ok := n.(*ast.FuncLit)
			if ok && table && set.Position(lit.End()).Line-set.Position(lit.Pos()).Line > 8 {
				t.Errorf("%s: move this literal to a named function in another file", set.Position(lit.Pos()))
			}
			return true
		})
		for _, d := range f.Decls {
			if fn, ok := d.(*ast.FuncDecl); ok && fn.Body != nil {
				lines := set.Position(fn.End()).Line - set.Position(fn.Pos()).Line + 1
				checkSize(path+":"+fn.Name.Name, lines, maxFunctionLines)
			}
		}
	}
}

func TestSource_HasOneAssignmentPerLine(t *testing.T) {
	for _, path := range files(t, isShipped) {
		set, f := parse(t, path)
		ast.Inspect(f, func(n ast.Node) bool {
			if a, ok := n.(*ast.AssignStmt); ok && len(a.Rhs) > 2 {
				t.Errorf("%s: write these %d assignments on separate lines", set.Position(a.Pos()), len(a.Rhs))
			}
			return true
		})
	}
}
