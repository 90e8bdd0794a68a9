package repo

import (
	"go/ast"
	"go/constant"
	"go/parser"
	"go/token"
	"go/types"
	"regexp"
	"strings"
	"testing"
)

const quickStartPage = "getting-started/hosts.md"

// TestDocs_CommandsAreExecuted requires that test/packaging executes each line in the sh blocks of these pages.
func TestDocs_CommandsAreExecuted(t *testing.T) {
	executed := executedCommands(t)
	blocks, comment := regexp.MustCompile("(?s)```(?:sh|bash|shell)\n(.*?)```"), regexp.MustCompile(`(^|\s)#.*`)
	for _, page := range []string{quickStartPage, "how-to/troubleshooting.md", "how-to/disaster-recovery.md"} {
		for _, block := range blocks.FindAllStringSubmatch(string(read(t, "docs/"+page)), -1) {
			for line := range strings.Lines(block[1]) {
				command := strings.TrimSpace(comment.ReplaceAllString(line, ""))
				if command != "" && !executed[[2]string{page, command}] {
					t.Errorf("docs/%s: no test executes %q: run it in test/packaging with documentedIn", page, command)
				}
			}
		}
	}
	for key := range executed { // otherwise only a long test would find this
		line := regexp.MustCompile(`(?m)^ *` + regexp.QuoteMeta(key[1]) + `( +#.*)?$`)
		if !line.Match(read(t, "docs/"+key[0])) {
			t.Errorf("docs/%s lacks the command %q, which test/packaging executes", key[0], key[1])
		}
	}
}

// executedCommands returns the constant page and command of each call of documented, documentedIn or documentedOn in
// test/packaging whose result is used.
func executedCommands(t *testing.T) map[[2]string]bool {
	set, info := token.NewFileSet(), &types.Info{Types: map[ast.Expr]types.TypeAndValue{}}
	var sources []*ast.File
	for _, path := range files(t, regexp.MustCompile(`^test/packaging/\w+\.go$`).MatchString) {
		f, err := parser.ParseFile(set, path, read(t, path), 0)
		if err != nil {
			t.Fatal(err)
		}
		sources = append(sources, f)
	}
	// The constants are evaluated even though the imports fail.
	_, _ = (&types.Config{Error: func(error) {}}).Check("packaging", set, sources, info)

	executed, helper := map[[2]string]bool{}, regexp.MustCompile(`(^|\.)documented(In|On)?$`)
	for _, f := range sources {
		ast.PreorderStack(f, nil, func(n ast.Node, parents []ast.Node) bool {
			call, ok := n.(*ast.CallExpr)
			if !ok || !helper.MatchString(types.ExprString(call.Fun)) {
				return true
			}
			texts := []string{quickStartPage}
			for _, arg := range call.Args[1:] {
				if value := info.Types[arg].Value; value != nil {
					texts = append(texts, constant.StringVal(value))
				}
			}
			if _, unused := parents[len(parents)-1].(*ast.ExprStmt); !unused && len(texts) == len(call.Args) {
				executed[[2]string(texts[len(texts)-2:])] = true
			}
			return true
		})
	}
	return executed
}
