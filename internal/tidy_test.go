// Package internal_test checks what no compiler does: the purity of the core, the size of files and
// functions, and what must not be left in the tree.
package internal_test

import (
	"bytes"
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
)

const (
	maxFileLines     = 600
	maxFunctionLines = 90
)

// allowed lists what may break a limit, with the reason. It is to stay short.
var allowed = map[string]string{
	"internal/election/rules.go": "the order of the rules is their meaning, so it stands in one place",
}

// files are the paths below the repository's root, as slash paths, that match.
func files(t *testing.T, match func(path string) bool) []string {
	t.Helper()
	var out []string
	root := os.DirFS("..")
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
		t.Fatal("no file matches: the check looks in the wrong place")
	}
	return out
}

func isCode(path string) bool {
	return strings.HasSuffix(path, ".go") && !strings.HasSuffix(path, "_test.go")
}

func isCore(path string) bool {
	dir := filepath.Dir(path)
	return isCode(path) && (dir == "internal/election" || dir == "internal/election/lease")
}

func read(t *testing.T, path string) []byte {
	t.Helper()
	b, err := os.ReadFile(filepath.Join("..", path))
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

func TestTheCoreImportsNothingThatTouchesTheWorld(t *testing.T) {
	pure := []string{"cmp", "errors", "fmt", "maps", "math", "slices", "strconv", "strings", "time", "github.com/pgha/pgha/internal/election"}
	for _, path := range files(t, isCore) {
		_, f := parse(t, path)
		for _, imp := range f.Imports {
			if name := strings.Trim(imp.Path.Value, `"`); !slices.Contains(pure, name) {
				t.Errorf("%s imports %s: the core is made of values", path, name)
			}
		}
	}
}

func TestTheCoreHasNoGoroutineNoChannelNoClockAndNoMapInItsFacts(t *testing.T) {
	clock := []string{"Now", "Since", "Until", "After", "AfterFunc", "Tick", "Sleep", "NewTimer", "NewTicker"}
	for _, path := range files(t, isCore) {
		set, f := parse(t, path)
		ast.Inspect(f, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.GoStmt:
				t.Errorf("%s: a go statement in the core", set.Position(n.Pos()))
			case *ast.ChanType:
				t.Errorf("%s: a channel in the core", set.Position(n.Pos()))
			case *ast.StructType:
				for _, field := range n.Fields.List {
					ast.Inspect(field.Type, func(m ast.Node) bool {
						if _, ok := m.(*ast.MapType); ok {
							t.Errorf("%s: a map among the facts, whose order is not one", set.Position(m.Pos()))
						}
						return true
					})
				}
			case *ast.SelectorExpr:
				if x, ok := n.X.(*ast.Ident); ok && x.Name == "time" && slices.Contains(clock, n.Sel.Name) {
					t.Errorf("%s: time.%s in the core, whose clock is View.Now", set.Position(n.Pos()), n.Sel.Name)
				}
			}
			return true
		})
	}
}

func TestFilesAndFunctionsAreShort(t *testing.T) {
	used := make(map[string]bool)
	tooLong := func(what string, lines, limit int) {
		if lines <= limit {
			return
		}
		if allowed[what] != "" {
			used[what] = true
			return
		}
		t.Errorf("%s has %d lines, the limit is %d", what, lines, limit)
	}
	for _, path := range files(t, isCode) {
		tooLong(path, bytes.Count(read(t, path), []byte("\n")), maxFileLines)
		set, f := parse(t, path)
		ast.Inspect(f, func(n ast.Node) bool { // a long file is a table, whose functions are judged where they stand
			if lit, ok := n.(*ast.FuncLit); ok && allowed[path] != "" && set.Position(lit.End()).Line-set.Position(lit.Pos()).Line > 8 {
				t.Errorf("%s: give this function a name and another file", set.Position(lit.Pos()))
			}
			return true
		})
		for _, d := range f.Decls {
			if fn, ok := d.(*ast.FuncDecl); ok && fn.Body != nil {
				lines := set.Position(fn.End()).Line - set.Position(fn.Pos()).Line + 1
				tooLong(path+":"+fn.Name.Name, lines, maxFunctionLines)
			}
		}
	}
	for what := range allowed {
		if !used[what] {
			t.Errorf("%s is allowed to be long and is not: take it off the list", what)
		}
	}
}

func TestNothingIsLeftToDoInTheCode(t *testing.T) {
	marks := regexp.MustCompile(`\b(` + "FIX" + "ME|TO" + "DO|XX" + `X)\b`)
	for _, path := range files(t, func(path string) bool {
		return (strings.HasPrefix(path, "internal/") || strings.HasPrefix(path, "cmd/")) && strings.HasSuffix(path, ".go")
	}) {
		for i, line := range strings.Split(string(read(t, path)), "\n") {
			if m := marks.FindString(line); m != "" {
				t.Errorf("%s:%d: %s left in the code", path, i+1, m)
			}
		}
	}
}

// Its comment says why.
func TestProgramsAreWrittenByWriteProgram(t *testing.T) {
	for _, path := range files(t, func(path string) bool {
		return strings.HasSuffix(path, ".go") && path != "internal/postgres/pgtest/programs.go"
	}) {
		set, f := parse(t, path)
		for n := range ast.Preorder(f) {
			call, ok := n.(*ast.CallExpr)
			if !ok || types.ExprString(call.Fun) != "os.WriteFile" {
				continue
			}
			if mode, _ := strconv.ParseInt(types.ExprString(call.Args[2]), 0, 32); mode&0o111 != 0 {
				t.Errorf("%s: use pgtest.WriteProgram", set.Position(call.Pos()))
			}
		}
	}
}

func TestEveryRuleIsInTheRulesDocument(t *testing.T) {
	text := string(read(t, "docs/reference/rules.md"))
	for _, r := range election.Rules() {
		if !strings.Contains(text, "| `"+string(r.ID)+"` |") {
			t.Errorf("docs/reference/rules.md does not mention %s: run `make gen`", r.ID)
		}
	}
}

func TestDocumentsSpeakOnlyOfRulesThatExist(t *testing.T) {
	known := make(map[string]bool)
	areas := make(map[string]bool)
	for _, r := range election.Rules() {
		known[string(r.ID)] = true
		area, _, _ := strings.Cut(string(r.ID), ".")
		areas[area] = area != "bootstrap" // which is a section of the configuration as well
	}
	quoted := regexp.MustCompile("`([a-z]+)\\.([a-z]+(?:_[a-z]+)*)`")
	for _, path := range files(t, func(path string) bool { return strings.HasSuffix(path, ".md") }) {
		for _, m := range quoted.FindAllStringSubmatch(string(read(t, path)), -1) {
			id := m[1] + "." + m[2]
			if areas[m[1]] && !known[id] && m[2] != "go" && m[2] != "txtar" {
				t.Errorf("%s speaks of the rule %s, which does not exist", path, id)
			}
		}
	}
}

// Who looks up what a document names must find it.
func TestDocumentsNameFilesAndTestsThatExist(t *testing.T) {
	tests, code := testNames(t), files(t, regexp.MustCompile(`\.(go|txtar)$`).MatchString)
	file, test := regexp.MustCompile("`([a-z0-9_/*]+\\.(?:go|txtar))`"), regexp.MustCompile("`(Test[A-Z]\\w*)`")
	function, words := regexp.MustCompile("`([a-z]+[A-Z]\\w*)(?:\\(\\))?`"), map[string]bool{}
	for _, path := range append(code, files(t, regexp.MustCompile(`^deploy/`).MatchString)...) {
		for _, word := range regexp.MustCompile(`\w+`).FindAllString(string(read(t, path)), -1) {
			words[word] = true
		}
	}
	for _, doc := range files(t, func(path string) bool { return strings.HasSuffix(path, ".md") }) {
		text := string(read(t, doc))
		for _, m := range file.FindAllStringSubmatch(text, -1) {
			named := regexp.MustCompile("(^|/)" + strings.ReplaceAll(regexp.QuoteMeta(m[1]), `\*`, `[^/]*`) + "$")
			if !slices.ContainsFunc(code, named.MatchString) {
				t.Errorf("%s names the file %s, which does not exist", doc, m[1])
			}
		}
		for _, m := range function.FindAllStringSubmatch(text, -1) {
			if !words[m[1]] {
				t.Errorf("%s names %s, which does not exist", doc, m[1])
			}
		}
		for _, m := range test.FindAllStringSubmatch(text, -1) {
			if !tests[m[1]] {
				t.Errorf("%s names %s, which does not exist", doc, m[1])
			}
		}
	}
}

// Who follows a link to a file, or to a part of a document, must find it.
func TestDocumentsLinkToPartsThatExist(t *testing.T) {
	link, heading := regexp.MustCompile(`\]\(([^):#]*)(?:#([\w-]+))?\)`), regexp.MustCompile(`(?m)^#+ (.+)$`)
	for _, doc := range files(t, func(path string) bool { return strings.HasSuffix(path, ".md") }) {
		for _, m := range link.FindAllStringSubmatch(string(read(t, doc)), -1) {
			to := doc
			if m[1] != "" {
				to = filepath.Join(filepath.Dir(doc), m[1])
			}
			if _, err := os.Stat(filepath.Join("..", to)); err != nil {
				t.Errorf("%s links to %s: %v", doc, to, err)
				continue
			}
			if m[2] == "" {
				continue
			}
			if !slices.ContainsFunc(heading.FindAllStringSubmatch(string(read(t, to)), -1), func(h []string) bool {
				plain := regexp.MustCompile(`[^\w -]`).ReplaceAllString(strings.ToLower(h[1]), "")
				return strings.ReplaceAll(plain, " ", "-") == m[2]
			}) {
				t.Errorf("%s links to %s#%s, which does not exist", doc, to, m[2])
			}
		}
	}
}

const patroniDocument = "docs/reference/patroni-compatibility.md"

// citedRows are the rows of docs/reference/patroni-compatibility.md that a text cites, alone or as "X-01 to X-09".
func citedRows(text string) (ids []string) {
	text = regexp.MustCompile(`\n\s*(//|#)?\s*`).ReplaceAllString(text, " ")
	for _, m := range regexp.MustCompile(`\b(CP|[CDHKLR])-(\d{2,3})\b(?: to (?:CP|[CDHKLR])-(\d{2,3})\b)?`).FindAllStringSubmatch(text, -1) {
		first, _ := strconv.Atoi(m[2])
		last, _ := strconv.Atoi(cmp.Or(m[3], m[2]))
		for n := first; n <= last; n++ {
			ids = append(ids, fmt.Sprintf("%s-%0*d", m[1], len(m[2]), n))
		}
	}
	return ids
}

// differences is the part of docs/reference/patroni-compatibility.md that says where pgha differs.
func differences(t *testing.T) string {
	t.Helper()
	_, text, found := strings.Cut(string(read(t, patroniDocument)), "\n## Where pgha differs\n")
	text, _, more := strings.Cut(text, "\n## ")
	if !found || !more {
		t.Fatalf("%s does not say where pgha differs", patroniDocument)
	}
	return text
}

// rowsOfPatroni are the rows of docs/reference/patroni-compatibility.md by their ids, with what becomes of each here.
func rowsOfPatroni(t *testing.T) map[string]string {
	t.Helper()
	rows := make(map[string]string)
	for _, m := range regexp.MustCompile(`(?m)^\| ([A-Z]+-\d+) \|.*\| (.*) \|$`).FindAllStringSubmatch(string(read(t, patroniDocument)), -1) {
		if _, twice := rows[m[1]]; twice {
			t.Errorf("%s has two rows %s", patroniDocument, m[1])
		}
		rows[m[1]] = m[2]
	}
	return rows
}

// TestDocumentsNameFilesAndTestsThatExist sees to the tests that the rows name.
func TestRowsOfPatroniSayWhatBecomesOfThem(t *testing.T) {
	told := citedRows(differences(t))
	word := regexp.MustCompile("^(kept(: `(Test\\w+|\\w+\\.txtar)`)?|differs: .+|not yet)$")
	for id, here := range rowsOfPatroni(t) {
		if !word.MatchString(here) {
			t.Errorf("%s, row %s: %q: want kept, kept: and a test, differs: and how, or not yet", patroniDocument, id, here)
		}
		if kept := strings.HasPrefix(here, "kept"); kept == slices.Contains(told, id) {
			t.Errorf("%s, row %s: kept: %t; the table of differences names it: %t", patroniDocument, id, kept, !kept)
		}
	}
}

func TestTheDocumentCountsWhatIsKeptOfPatroni(t *testing.T) {
	want := map[string][4]int{} // rows, kept, differ, not yet: by section, and of all
	for id, here := range rowsOfPatroni(t) {
		for _, of := range []string{id[:1], "all"} {
			n := want[of]
			n[0]++
			n[1+slices.IndexFunc([]string{"kept", "differs", "not yet"}, func(word string) bool { return strings.HasPrefix(here, word) })]++
			want[of] = n
		}
	}
	first, all := 0, 0
	for _, m := range regexp.MustCompile(`(?m)^\| (all|\w)(?:: .*)? \| (\d+) \| (\d+) \| (\d+) \| (\d+) \| (\d+) \|$`).FindAllStringSubmatch(differences(t), -1) {
		var n [5]int
		for i := range n {
			n[i], _ = strconv.Atoi(m[i+2])
		}
		if got := [4]int{n[0], n[2], n[3], n[4]}; got != want[m[1]] {
			t.Errorf("%s counts %v for %s, and has %v", patroniDocument, got, m[1], want[m[1]])
		}
		delete(want, m[1])
		if m[1] == "all" {
			all = n[1]
		} else {
			first += n[1]
		}
	}
	if first != all || len(want) > 0 {
		t.Errorf("%s: kept at first were %d, not %d; not counted: %v", patroniDocument, first, all, want)
	}
}

func TestTheDocumentNamesTheFlagsThatPghactlRefuses(t *testing.T) {
	text := differences(t)
	for _, path := range files(t, func(path string) bool { return isCode(path) && strings.HasPrefix(path, "cmd/pghactl/") }) {
		code := string(read(t, path))
		for _, m := range regexp.MustCompile(`MarkHidden\("([a-z-]+)"\)`).FindAllStringSubmatch(code, -1) {
			sameAs := regexp.MustCompile(`"` + m[1] + `", .*"the same as --`).MatchString(code)
			if !sameAs && !strings.Contains(text, "`--"+m[1]+"`") {
				t.Errorf("%s hides the flag --%s, and %s does not say that it is refused", path, m[1], patroniDocument)
			}
		}
	}
}

func TestCitedRowsAreThoseOfThePatroniDocument(t *testing.T) {
	rows := rowsOfPatroni(t)
	for _, path := range files(t, regexp.MustCompile(`\.(go|md|sh|ya?ml)$`).MatchString) {
		for _, id := range citedRows(string(read(t, path))) {
			if _, ok := rows[id]; !ok {
				t.Errorf("%s cites row %s, which %s does not have", path, id, patroniDocument)
			}
		}
	}
}

func TestNoPathOfAWorkplaceIsInTheTree(t *testing.T) {
	paths := regexp.MustCompile(`(^|[\s"'=(` + "`" + `])(/wo` + `rk/|/tmp/pg` + `ha\b)|shared/ref` + `erence`)
	text := regexp.MustCompile(`\.(go|md|sh|yml|yaml|toml|txt|txtar|json|service|cfg|conf)$|(^|/)(Makefile|Dockerfile[^/]*|\.gitignore)$`)
	for _, path := range files(t, text.MatchString) {
		for i, line := range strings.Split(string(read(t, path)), "\n") {
			if m := paths.FindString(line); m != "" {
				t.Errorf("%s:%d: the path of a workplace: %s", path, i+1, strings.TrimSpace(m))
			}
		}
	}
}

// A setting that is merged and that nobody reads has no effect, whatever docs/reference/configuration.md says.
func TestEverySettingThatIsMergedIsRead(t *testing.T) {
	without := []string{"Raw"} // the document itself
	var agent bytes.Buffer
	for _, path := range files(t, func(path string) bool { return isCode(path) && strings.HasPrefix(path, "internal/agent/") }) {
		agent.Write(read(t, path))
	}
	for _, of := range []reflect.Type{reflect.TypeFor[config.EffectivePostgres](), reflect.TypeFor[config.Dynamic]()} {
		for _, f := range reflect.VisibleFields(of) {
			isRead := regexp.MustCompile(`\.` + f.Name + `\b`).Match(agent.Bytes())
			if f.IsExported() && isRead == slices.Contains(without, f.Name) {
				t.Errorf("%s.%s: read by the agent: %t", of, f.Name, isRead)
			}
		}
	}
}
