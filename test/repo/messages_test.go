package repo

import (
	"fmt"
	"go/ast"
	"regexp"
	"strings"
	"testing"
)

// messageReaders returns the files that may inspect a message, with the reason.
func messageReaders() map[string]string {
	return map[string]string{
		"cmd/pgha-operator/internal/operator/render.go":     "Helm keeps only the text of a template's error",
		"internal/command/agentcmd/wiring.go":               "etcd reports its alarms as text",
		"internal/base/yamldoc/parse.go":                    "the YAML library's message",
		"internal/dcs/etcd/errors.go":                       "etcd's message",
		"internal/dcs/etcdserver/empty.go":                  "gRPC keeps only the text of an error",
		"internal/feature/backup/dump/dumptest/dumptest.go": "a test's assertion",
		"internal/feature/backup/ownership/repository.go":   "pgBackRest's message",
		"internal/feature/backup/ownership/gaps.go":         "PostgreSQL's timeline history",
		"internal/feature/kube/kubeclient/claims.go":        "the Kubernetes API's message",
		"internal/feature/pooler/console.go":                "PgBouncer's message",
		"internal/postgres/config_overrides.go":             "PostgreSQL's message",
		"internal/postgres/page_check.go":                   "PostgreSQL's message",
		"internal/api/access.go":                            "a plain-text response in Patroni's format",
	}
}

// Messages are for people, and may be reworded. Code must use a typed error or a field instead. The test finds only
// messages that are passed directly to a function of package strings.
func TestSource_ParsesNoMessages(t *testing.T) {
	parses := regexp.MustCompile(`^(Cut(Prefix|Suffix)?|Contains|(Has|Trim)(Prefix|Suffix)|(Last)?Index|Replace)$`)
	message := regexp.MustCompile(`^(Error|Summary|Reason|Remedy|Message|Hint|Want)$`)
	isMessage := func(e ast.Expr) bool {
		if call, ok := e.(*ast.CallExpr); ok {
			e = call.Fun
		}
		sel, ok := e.(*ast.SelectorExpr)
		return ok && (message.MatchString(sel.Sel.Name) || fmt.Sprint(sel.X) == "errhint")
	}
	allowed := messageReaders()
	for _, path := range files(t, func(path string) bool { return isCode(path) && strings.Contains(path, "internal/") }) {
		set, f := parse(t, path)
		ast.Inspect(f, func(n ast.Node) bool {
			call, ok := n.(*ast.CallExpr)
			if !ok || allowed[path] != "" || !parses.MatchString(called(call)) ||
				fmt.Sprint(call.Fun.(*ast.SelectorExpr).X) != "strings" {
				return true
			}
			for _, arg := range call.Args {
				if isMessage(arg) {
					t.Errorf("%s parses a message: use a typed error or a field, or list the file in messageReaders "+
						"if the message comes from another program", set.Position(call.Pos()))
				}
			}
			return true
		})
	}
}
