package repo

import (
	"bytes"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"slices"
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

// A reader expects a condition to change no state. Go's idiom of storing a result and checking its error is allowed.
func TestSource_AssignsNoFieldInCondition(t *testing.T) {
	for _, path := range files(t, isShipped) {
		set, f := parse(t, path)
		for n := range ast.Preorder(f) {
			if assignsFieldInCondition(n) {
				t.Errorf("%s: assign the field on a line of its own", set.Position(n.Pos()))
			}
		}
	}
}

func TestAssignsFieldInCondition(t *testing.T) {
	for statement, want := range map[string]bool{
		"if g.open = false; failed {}":     true,
		"if g.n++; g.n > 3 {}":             true,
		"if g.m[k], ok = f(); !ok {}":      true,
		"if g.v, err = f(); err != nil {}": false,
		"switch g.state = f(); {}":         true,
		"if v := g.open; v {}":             false,
		"if err = g.f(); err != nil {}":    false,
	} {
		e, err := parser.ParseExprFrom(token.NewFileSet(), "", "func() {"+statement+"}", 0)
		if err != nil {
			t.Fatal(err)
		}
		if got := assignsFieldInCondition(e.(*ast.FuncLit).Body.List[0]); got != want {
			t.Errorf("%s: got %t, want %t", statement, got, want)
		}
	}
}

func assignsFieldInCondition(n ast.Node) bool {
	var first ast.Stmt
	switch n := n.(type) {
	case *ast.IfStmt:
		first = n.Init
	case *ast.SwitchStmt:
		first = n.Init
	}
	switch first := first.(type) {
	case *ast.AssignStmt:
		storesResult := len(first.Rhs) == 1 && types.ExprString(first.Lhs[len(first.Lhs)-1]) == "err"
		return !storesResult && slices.ContainsFunc(first.Lhs, isField)
	case *ast.IncDecStmt:
		return isField(first.X)
	}
	return false
}

// isField reports whether e is a field, or an element of one.
func isField(e ast.Expr) bool {
	if element, ok := e.(*ast.IndexExpr); ok {
		return isField(element.X)
	}
	_, ok := e.(*ast.SelectorExpr)
	return ok
}
