package repo

import (
	"bytes"
	"go/ast"
	"go/types"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/config"
)

func TestSource_NoUnfinishedWorkMarkers(t *testing.T) {
	// The markers are split so that this file does not match.
	markers := regexp.MustCompile(`\b(` + "FIX" + "ME|TO" + "DO|XX" + `X)\b`)
	for _, path := range files(t, func(path string) bool {
		return (strings.HasPrefix(path, "internal/") || strings.HasPrefix(path, "cmd/")) && strings.HasSuffix(path, ".go")
	}) {
		for i, line := range strings.Split(string(read(t, path)), "\n") {
			if m := markers.FindString(line); m != "" {
				t.Errorf("%s:%d: unresolved %s marker", path, i+1, m)
			}
		}
	}
}

// See the doc comment of pgtest.WriteProgram for the reason.
func TestSource_ExecutablesUseWriteProgram(t *testing.T) {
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

func TestSource_NoDeveloperPaths(t *testing.T) {
	paths := regexp.MustCompile(`(^|[\s"'=(` + "`" + `])(/wo` + `rk/|/tmp/pg` + `ha\b)|shared/ref` + `erence`)
	text := regexp.MustCompile(`\.(go|md|sh|yml|yaml|toml|txt|txtar|json|service|cfg|conf)$|` +
		`(^|/)(Makefile|Dockerfile[^/]*|\.gitignore)$`)
	for _, path := range files(t, text.MatchString) {
		for i, line := range strings.Split(string(read(t, path)), "\n") {
			if m := paths.FindString(line); m != "" {
				t.Errorf("%s:%d: path from a developer's machine: %s", path, i+1, strings.TrimSpace(m))
			}
		}
	}
}

// A setting that is never read has no effect, even if it is parsed and documented. The agent must read every setting,
// except those with the tag reader:"feature", which only features may read.
func TestSource_AgentReadsEverySetting(t *testing.T) {
	source := func(dirs string) []byte {
		var code bytes.Buffer
		inDirs := regexp.MustCompile(`^internal/(` + dirs + `)/`).MatchString
		for _, path := range files(t, func(path string) bool { return isCode(path) && inDirs(path) }) {
			code.Write(read(t, path))
		}
		return code.Bytes()
	}
	agent, features := source("agent"), source("feature|command/agentcmd")
	for _, typ := range []reflect.Type{reflect.TypeFor[config.EffectivePostgres](), reflect.TypeFor[config.Dynamic]()} {
		for _, f := range reflect.VisibleFields(typ) {
			readBy := regexp.MustCompile(`\.` + f.Name + `\b`).Match
			forFeature := f.Tag.Get("reader") == "feature"
			want := !forFeature && f.Name != "Raw" // Raw is the unparsed document
			if f.IsExported() && readBy(agent) != want {
				t.Errorf("%s.%s: read by the agent = %t, want %t", typ, f.Name, !want, want)
			}
			if forFeature && !readBy(features) {
				t.Errorf("%s.%s: no feature reads it", typ, f.Name)
			}
		}
	}
}
