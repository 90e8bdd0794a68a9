package repo

import (
	"go/ast"
	"go/token"
	"go/types"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/storedformat"
)

// storedName is a constant that names a key, a file or an annotation.
type storedName struct {
	dir, identifier, value string
	at                     token.Position
}

// storedNames returns the constants that have the type storekey.Key, begin with pgha/, or name a JSON file.
func storedNames(t *testing.T) (names []storedName) {
	t.Helper()
	isStored := regexp.MustCompile(`^pgha/.|^[\w.-]+\.json$`).MatchString
	for _, file := range files(t, func(file string) bool { return isCode(file) && strings.HasPrefix(file, "internal/") }) {
		set, f := parse(t, file)
		for n := range ast.Preorder(f) {
			spec, ok := n.(*ast.ValueSpec)
			if !ok {
				continue
			}
			for i, expr := range spec.Values {
				typ := spec.Type
				if conversion, ok := expr.(*ast.CallExpr); ok && len(conversion.Args) == 1 {
					typ, expr = conversion.Fun, conversion.Args[0]
				}
				literal, ok := expr.(*ast.BasicLit)
				if !ok {
					continue
				}
				value, _ := strconv.Unquote(literal.Value) // empty for a number
				if isStored(value) || typ != nil && strings.HasPrefix(types.ExprString(typ), "storekey.Key[") {
					names = append(names, storedName{path.Dir(file), spec.Names[i].Name, value, set.Position(expr.Pos())})
				}
			}
		}
	}
	return names
}

// The helpers of test/samples fail for a name without a sample, so it is enough that a test uses the constant.
func TestSamples_CoverEveryStoredName(t *testing.T) {
	// These hold no format of pgha: a file of Patroni, and labels or annotations whose value is a name or a number.
	plain := []string{
		"patroni.dynamic.json", "pgha/cluster", "pgha/etcd-statefulset", "pgha/heartbeat", "pgha/image-versions",
		"pgha/member-passwords", "pgha/origin", "pgha/postgres-version", "pgha/role", "pgha/statefulsets", "pgha/store",
	}
	tests := files(t, func(file string) bool { return path.Base(file) == "samples_test.go" })
	for _, name := range storedNames(t) {
		if name.dir == "internal/migrate" || slices.Contains(plain, name.value) {
			continue // the names in migrate are those of old samples
		}
		if !slices.ContainsFunc(tests, func(test string) bool {
			use := name.identifier
			if path.Dir(test) != name.dir {
				use = path.Base(name.dir) + `\.` + use
			}
			return regexp.MustCompile(`\b` + use + `\b`).Match(read(t, test))
		}) {
			t.Errorf("%s: no samples_test.go opens %s (%s): see docs/development/stored-formats.md", name.at, name.value,
				name.identifier)
		}
	}
}

func TestSamples_ChartHasTheCurrentFormat(t *testing.T) {
	want := `{{- define "pgha.format" }}` + storedformat.Current.String() + `{{ end }}`
	if file := "deploy/helm/pgha/templates/_upgrade.tpl"; !strings.Contains(string(read(t, file)), want) {
		t.Errorf("%s lacks %s", file, want)
	}
}
