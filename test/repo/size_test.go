package repo

import (
	"bytes"
	"go/ast"
	"testing"
)

const (
	maxFileLines     = 600
	maxFunctionLines = 90
)

// sizeExceptions maps the files and functions that may exceed a limit to the reason. Keep this list short.
var sizeExceptions = map[string]string{
	"internal/election/rules.go": "the order of the rules defines their priority, so they stay in one table",
}

func TestSource_WithinSizeLimits(t *testing.T) {
	used := make(map[string]bool)
	checkSize := func(name string, lines, limit int) {
		if lines <= limit {
			return
		}
		if sizeExceptions[name] != "" {
			used[name] = true
			return
		}
		t.Errorf("%s has %d lines, the limit is %d", name, lines, limit)
	}
	for _, path := range files(t, isCode) {
		checkSize(path, bytes.Count(read(t, path), []byte("\n")), maxFileLines)
		set, f := parse(t, path)
		// An exempt file is a table, so its function literals must stay short.
		ast.Inspect(f, func(n ast.Node) bool {
			lit, ok := n.(*ast.FuncLit)
			if ok && sizeExceptions[path] != "" && set.Position(lit.End()).Line-set.Position(lit.Pos()).Line > 8 {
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
	for name := range sizeExceptions {
		if !used[name] {
			t.Errorf("%s is within the limit: remove it from sizeExceptions", name)
		}
	}
}
