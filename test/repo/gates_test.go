package repo

import (
	"go/ast"
	"go/build"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// testFunc is a function that `go test` runs without -bench.
type testFunc struct{ file, name string }

// goTest is one `go test` command of the Makefile.
type goTest struct {
	dir       string // the module, relative to the repository root
	packages  []string
	tags      []string
	run, skip *regexp.Regexp
}

// The gates are not described a second time here: the test reads the commands that make would run for them.
func TestGates_RunEveryTest(t *testing.T) {
	t.Parallel()
	if !strings.Contains(string(read(t, ".ci/run")), " make ci ") {
		t.Fatal(".ci/run does not call `make ci`")
	}
	gated := goTests(t, []string{"test", "ci"})
	for _, arguments := range stageLines(t, "release", "nightly") {
		gated = append(gated, goTests(t, arguments)...)
	}
	benchmarks := regexp.MustCompile(`(?m)^bench/[a-z-]+`).FindAllString(string(read(t, "test/bench.mk")), -1)
	measured := goTests(t, append(benchmarks, "screenshots"))

	modules := files(t, func(p string) bool { return path.Base(p) == "go.mod" })
	for _, f := range testFuncs(t) {
		runs := func(g goTest) bool { return g.runs(t, f, modules) }
		// These assert nothing. They print measurements or write the documentation's images.
		if strings.HasPrefix(f.name, "TestBench_") || f.name == "TestScreenshots" {
			if !slices.ContainsFunc(measured, runs) {
				t.Errorf("%s: no benchmark in test/bench.mk runs %s", f.file, f.name)
			}
		} else if !slices.ContainsFunc(gated, runs) {
			t.Errorf("%s: %s is in no gate: no command selects its package, build tags and name", f.file, f.name)
		}
	}
}

func TestGates_SelectionFollowsGoTest(t *testing.T) {
	t.Parallel()
	f := testFunc{"test/integration/backup/restore_test.go", "TestBackup_RestoreInPlace"}
	for command, want := range map[string]bool{
		`go test -tags 'integration backups' ./test/integration/backup`:                             true,
		`go test -tags 'integration backups' -run '^TestBackup_/sub' -count=1 ./test/...`:           true,
		`go test -tags integration ./test/integration/backup`:                                       false,
		`go test -tags 'integration backups' -tags integration ./test/integration/backup`:           false,
		`go test -tags 'integration backups' ./test`:                                                false,
		`go test -tags 'integration backups' -run '^TestKill' ./test/integration/backup`:            false,
		`go test -tags 'integration backups' -skip '^(A|TestBackup_.*)$' ./test/integration/backup`: false,
		`go test -tags 'integration backups' -skip=TestBackup ./test/integration/backup`:            false,
		`go test -C test/browser -tags 'integration backups' ./...`:                                 false,
	} {
		if got := parseGoTests(command)[0].runs(t, f, []string{"go.mod", "test/browser/go.mod"}); got != want {
			t.Errorf("%s: runs %s = %v, want %v", command, f.name, got, want)
		}
	}
}

// A misspelled or renamed test would silently drop out of its gate.
func TestGates_ListsNameExistingTests(t *testing.T) {
	t.Parallel()
	tests := testNames(t)
	listed := regexp.MustCompile(`(?m)(?:^|[ |=])(Test[A-Z]\w*_\w+)`)
	for _, list := range []string{"Makefile", "test/stages.txt"} {
		for _, name := range listed.FindAllStringSubmatch(string(read(t, list)), -1) {
			if !tests[name[1]] {
				t.Errorf("%s lists %s, which does not exist", list, name[1])
			}
		}
	}
}

func TestGates_WorkflowsCallNothingElse(t *testing.T) {
	t.Parallel()
	call := regexp.MustCompile(`\b(make [a-z][a-z-]*|go (test|vet|run)\b)`)
	allowed := []string{"make test", "make release-check", "make nightly", "make dist"} // dist tests nothing
	for _, workflow := range files(t, func(p string) bool { return path.Dir(p) == ".github/workflows" }) {
		for _, found := range call.FindAllString(string(read(t, workflow)), -1) {
			if !slices.Contains(allowed, found) {
				t.Errorf("%s calls %q: add it to a gate instead", workflow, found)
			}
		}
	}
}

// A stage would keep its result after a change to a test or document that it does not declare. Only the documents
// that are named in the file of a test are found, not those in the files of its helpers.
func TestGates_StagesDeclareTheirInputs(t *testing.T) {
	t.Parallel()
	modules := files(t, func(p string) bool { return path.Base(p) == "go.mod" })
	documents := files(t, isMarkdown)
	literal := regexp.MustCompile(`"[./]*([\w/-]+\.md)"`)
	named := map[testFunc][]string{}
	for _, f := range testFuncs(t) {
		named[f] = nil
		if text := string(read(t, f.file)); strings.Contains(text, `.md"`) {
			for _, m := range literal.FindAllStringSubmatch(text, -1) {
				named[f] = append(named[f], m[1])
			}
		}
	}
	reads := stageLines(t, "reads")
	for stage, arguments := range stageLines(t, "release", "nightly") {
		var inputs []string
		for _, target := range arguments {
			inputs = append(inputs, reads[target]...)
			if subject, ok := strings.CutPrefix(target, "SUBJECT="); ok {
				inputs = append(inputs, "test/integration/"+subject)
			}
		}
		isInput := func(file string) bool {
			return slices.ContainsFunc(inputs, func(p string) bool { return strings.HasPrefix(file+"/", p+"/") })
		}
		if slices.Contains(inputs, ".") {
			continue
		}
		declared := slices.DeleteFunc(slices.Clone(documents), func(document string) bool { return !isInput(document) })
		commands := goTests(t, arguments)
		for f, names := range named {
			if !slices.ContainsFunc(commands, func(g goTest) bool { return g.runs(t, f, modules) }) {
				continue
			}
			if !isInput(f.file) {
				t.Errorf("stage %s runs %s: add its directory to a reads line in test/stages.txt", stage, f.file)
			}
			for _, name := range names {
				if !slices.ContainsFunc(declared, func(p string) bool { return strings.HasSuffix(p, name) }) {
					t.Errorf("stage %s: %s reads %s: add it to a reads line in test/stages.txt", stage, f.file, name)
				}
			}
		}
	}
}

// stageLines returns the lines of these kinds in test/stages.txt by their names, without the choice of versions.
func stageLines(t *testing.T, kinds ...string) map[string][]string {
	t.Helper()
	out := map[string][]string{}
	for line := range strings.Lines(string(read(t, "test/stages.txt"))) {
		words := strings.Fields(line)
		if len(words) == 0 || words[0] == "#" {
			continue
		}
		if len(words) < 3 || !slices.Contains([]string{"release", "nightly", "reads"}, words[0]) {
			t.Fatalf("test/stages.txt: invalid line %q", line)
		}
		if !slices.Contains(kinds, words[0]) {
			continue
		}
		if out[words[1]] != nil {
			t.Fatalf("test/stages.txt: duplicate name %s", words[1])
		}
		out[words[1]] = slices.DeleteFunc(words[2:], func(w string) bool {
			return strings.HasPrefix(w, "STACK=") || strings.HasPrefix(w, "PG=")
		})
	}
	return out
}

// makeEnv returns the environment without the variables of a make that runs this test.
func makeEnv() []string {
	inherited := regexp.MustCompile(`^(MAKE\w+|MFLAGS|STACK|PGHA_STACK|PGHA_SUMMARY|PGHA_GATE|SUBJECT|PG|ONLY|SEED|GIT_\w+|\w+_ARGS)=`)
	return slices.DeleteFunc(os.Environ(), inherited.MatchString)
}

// goTests returns the `go test` commands that make would run with these arguments.
func goTests(t *testing.T, arguments []string) []goTest {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "make", append([]string{"--dry-run", "STACK="}, arguments...)...)
	cmd.Dir, cmd.Env = "../..", makeEnv()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	return parseGoTests(string(out))
}

func parseGoTests(script string) []goTest {
	command := regexp.MustCompile(`go test((?: +(?:'[^']*'|[^\s'|;]+))*)`)
	word := regexp.MustCompile(`'[^']*'|\S+`)
	// Only the first element of a pattern applies to top-level tests.
	pattern := func(p string) *regexp.Regexp { return regexp.MustCompile(strings.Split(p, "/")[0]) }
	var out []goTest
	script = strings.NewReplacer("\\\n", " ", "\t", " ", "-run=", "-run ", "-skip=", "-skip ").Replace(script)
	for _, m := range command.FindAllStringSubmatch(script, -1) {
		g, flag := goTest{dir: "."}, ""
		for _, w := range word.FindAllString(m[1], -1) {
			w = strings.Trim(w, "'")
			switch {
			case flag == "-C":
				g.dir = w
			case flag == "-tags":
				g.tags = strings.Fields(w)
			case flag == "-run":
				g.run = pattern(w)
			case flag == "-skip":
				g.skip = pattern(w)
			case w == "." || strings.HasPrefix(w, "./"):
				g.packages = append(g.packages, w)
			}
			flag = w
		}
		out = append(out, g)
	}
	return out
}

// runs reports whether the command runs f. modules has the paths of all go.mod files.
func (g goTest) runs(t *testing.T, f testFunc, modules []string) bool {
	t.Helper()
	dir := path.Dir(f.file)
	module := dir
	for !slices.Contains(modules, path.Join(module, "go.mod")) {
		module = path.Dir(module)
	}
	inPackage := slices.ContainsFunc(g.packages, func(p string) bool {
		root, recursive := strings.CutSuffix(p, "/...")
		root = path.Join(g.dir, root)
		return dir == root || recursive && (root == "." || strings.HasPrefix(dir, root+"/"))
	})
	selected := (g.run == nil || g.run.MatchString(f.name)) && (g.skip == nil || !g.skip.MatchString(f.name))
	if module != g.dir || !inPackage || !selected {
		return false
	}
	context := build.Default
	context.BuildTags = g.tags
	compiled, err := context.MatchFile(filepath.Join("../..", dir), path.Base(f.file))
	if err != nil {
		t.Fatal(err)
	}
	return compiled
}

func testFuncs(t *testing.T) []testFunc {
	t.Helper()
	name := regexp.MustCompile(`^(Test|Fuzz|Example)`)
	var out []testFunc
	for _, file := range files(t, func(p string) bool { return strings.HasSuffix(p, "_test.go") }) {
		_, f := parse(t, file)
		for _, decl := range f.Decls {
			if fn, ok := decl.(*ast.FuncDecl); ok && fn.Recv == nil && name.MatchString(fn.Name.Name) && fn.Name.Name != "TestMain" {
				out = append(out, testFunc{file, fn.Name.Name})
			}
		}
	}
	return out
}
