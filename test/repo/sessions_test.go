package repo

import (
	"go/ast"
	"go/types"
	"regexp"
	"strings"
	"testing"
)

// postgres.Open protects the login, and postgres.Connect also pins search_path. Without that, a user's function could
// run with the superuser's privileges.
func TestSource_OneFunctionOpensSessions(t *testing.T) {
	opens := regexp.MustCompile(`^(pgx|pgconn)\.Connect(Config|WithOptions)?$|^pgxpool\.New|^(sql|stdlib)\.Open|^postgres\.Open$`)
	allowed := map[string]bool{
		"internal/postgres/session.go":       false,
		"internal/feature/drill/writer.go":   false, // qualifies every name, because its session may be pooled
		"internal/feature/pooler/route.go":   false, // only logs in
		"internal/feature/pooler/console.go": false, // PgBouncer's console runs no SQL
		"internal/command/ctlcmd/query.go":   false, // runs only the operator's SQL, as psql does
	}
	for _, path := range files(t, func(path string) bool {
		return isCode(path) && (strings.HasPrefix(path, "internal/") || strings.HasPrefix(path, "cmd/")) &&
			!strings.Contains(path, "test/")
	}) {
		set, f := parse(t, path)
		for n := range ast.Preorder(f) {
			name, ok := n.(*ast.SelectorExpr)
			if !ok || !opens.MatchString(types.ExprString(name)) {
				continue
			}
			if _, ok := allowed[path]; !ok {
				t.Errorf("%s: use postgres.Connect", set.Position(name.Pos()))
				continue
			}
			allowed[path] = true
		}
	}
	for path, found := range allowed {
		if !found {
			t.Errorf("%s opens no session: update this test", path)
		}
	}
}
