package repo

import (
	"bytes"
	"go/ast"
	"go/types"
	"maps"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// calls maps the functions in the test files of a package, and its methods by their bare names, to the calls in them.
type calls map[string][]*ast.CallExpr

func callsIn(t *testing.T, dir string) calls {
	t.Helper()
	out := calls{}
	for _, file := range files(t, func(p string) bool { return path.Dir(p) == dir && strings.HasSuffix(p, "_test.go") }) {
		_, f := parse(t, file)
		for _, decl := range f.Decls {
			fn, ok := decl.(*ast.FuncDecl)
			if !ok {
				continue
			}
			for n := range ast.Preorder(fn) {
				if call, ok := n.(*ast.CallExpr); ok {
					out[fn.Name.Name] = append(out[fn.Name.Name], call)
				}
			}
		}
	}
	return out
}

// find returns the first call that matches in the function or in the package's helpers that it calls, or "".
func (c calls) find(function string, pattern *regexp.Regexp) string {
	for queue, i := []string{function}, 0; i < len(queue); i++ {
		for _, call := range c[queue[i]] {
			name := types.ExprString(call.Fun)
			if found := pattern.FindString(types.ExprString(call)); found != "" {
				return found
			}
			if name = name[strings.LastIndex(name, ".")+1:]; !slices.Contains(queue, name) {
				queue = append(queue, name)
			}
		}
	}
	return ""
}

// This finds the usual cases early. The stage go-only of the release check finds all.
func TestGoOnly_SelectsNoTestThatNeedsTheSystem(t *testing.T) {
	t.Parallel()
	needs := regexp.MustCompile(`^(pgtest\.(BinDir|Installed|Main|MountTmpfs|Start)\(|etcdtest\.Start|` +
		`exec\.\w+\(.*"(/usr/sbin/)?(etcd|haproxy|openssl|pgbackrest|pgbouncer|postgres)"[,)])`)
	commands := goTests(t, []string{"test-go"})
	modules := files(t, func(p string) bool { return path.Base(p) == "go.mod" })
	packages := map[string]calls{}
	for _, f := range testFuncs(t) {
		if !slices.ContainsFunc(commands, func(g goTest) bool { return g.runs(t, f, modules) }) {
			continue
		}
		dir := path.Dir(f.file)
		if packages[dir] == nil {
			packages[dir] = callsIn(t, dir)
		}
		if call := packages[dir].find(f.name, needs) + packages[dir].find("TestMain", needs); call != "" {
			t.Errorf("%s: %s calls %s: add it to test/needs-system.txt", f.file, f.name, call)
		}
	}
	if packages["internal/election"] == nil || packages["test/sim"] == nil {
		t.Errorf("make test-go runs only %v", slices.Sorted(maps.Keys(packages)))
	}
	for _, line := range regexp.MustCompile(`(?m)^\./(.*)`).FindAllStringSubmatch(string(read(t, "test/needs-system.txt")), -1) {
		if len(files(t, func(p string) bool { return path.Dir(p) == line[1] || p == "Makefile" })) == 1 {
			t.Errorf("test/needs-system.txt lists %s, which does not exist", line[0])
		}
	}
}

// A primary reports its role only while a confirmation from its standbys is valid, for 500 ms. Other clusters on the
// same processors can delay the next one for longer.
func TestScenarios_ThatAssertTimingRunAlone(t *testing.T) {
	t.Parallel()
	exempt := map[string]string{"TestPartition_AsynchronousMode": "an asynchronous primary needs no confirmation"}
	timing, parallel := regexp.MustCompile(`^\w+\.checkStaysPrimary\(`), regexp.MustCompile(`^t\.Parallel\(`)
	scenarios, alone := callsIn(t, "test/integration"), 0
	for name := range scenarios {
		if !strings.HasPrefix(name, "Test") || exempt[name] != "" || scenarios.find(name, timing) == "" {
			continue
		}
		alone++
		if scenarios.find(name, parallel) != "" {
			t.Errorf("%s asserts timing, so it must not call t.Parallel", name)
		}
	}
	if alone == 0 {
		t.Error("no scenario calls checkStaysPrimary: update this test")
	}
}

// maxLogMatches is the number of places where the scenarios match the text of the agent's log. It may only fall.
const maxLogMatches = 91

// Messages may be reworded. A wait for the old text then fails, and a check of its absence can no longer fail.
func TestScenarios_MatchIdentifiersInsteadOfLogText(t *testing.T) {
	t.Parallel()
	known := map[string]string{
		"Rule":    string(read(t, "docs/reference/rules.md")),
		"Problem": regexp.MustCompile(`(?m)^## (.*)`).ReplaceAllString(string(read(t, "docs/reference/problems.md")), "`$1`"),
	}
	identifier := regexp.MustCompile(`^"?[a-z]+[._][a-z_]+"?$`)
	var source strings.Builder
	for _, file := range files(t, isShipped) {
		source.Write(bytes.ToLower(read(t, file)))
	}
	matches := 0
	for function, all := range callsIn(t, "test/integration") {
		for _, call := range all {
			switch name := called(call); name {
			case "Rule", "Problem":
				for _, id := range literals(call) {
					if !strings.Contains(known[name], "`"+id+"`") {
						t.Errorf("%s: the reference has no %s %s", function, name, id)
					}
				}
			case "Logged", "WaitLog", "waitLogged":
				matches++
				for i, text := range literals(call) {
					if name == "Logged" && i == 0 && text[0] != '"' && !strings.Contains(source.String(), strings.ToLower(text)) {
						t.Errorf("%s: no code logs %q", function, text)
					}
					listed := strings.Contains(known["Rule"]+known["Problem"], "`"+strings.Trim(text, `"`)+"`")
					if strings.HasPrefix(text, "job ") || identifier.MatchString(text) && listed {
						t.Errorf("%s: match %s with a cluster.Event", function, text)
					}
				}
			}
		}
	}
	if matches > maxLogMatches {
		t.Errorf("%d places match the text of the log, and the limit is %d: use a cluster.Event", matches, maxLogMatches)
	}
}

// literals returns the arguments of a call that are string literals.
func literals(call *ast.CallExpr) (out []string) {
	for _, arg := range call.Args {
		if text, err := strconv.Unquote(types.ExprString(arg)); err == nil {
			out = append(out, text)
		}
	}
	return out
}
