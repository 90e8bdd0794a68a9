package deploy_test

import (
	"strings"
	"testing"
)

// The decision record must give a reason for each direct dependency, and for no other module.
func TestDependencies_AreDocumented(t *testing.T) {
	reasons := readFile(t, "../docs/development/decisions/0007-direct-dependencies.md")
	direct := map[string]bool{}
	inRequire := false
	for line := range strings.Lines(readFile(t, "../go.mod")) {
		fields := strings.Fields(line)
		switch {
		case len(fields) == 0:
		case fields[0] == "require" && len(fields) == 2:
			inRequire = true
		case fields[0] == ")":
			inRequire = false
		case inRequire && !strings.Contains(line, "// indirect"):
			direct[fields[0]] = true
		}
	}
	if len(direct) < 5 {
		t.Fatalf("found %d direct dependencies in go.mod: is it tidy?", len(direct))
	}
	for module := range direct {
		if !strings.Contains(reasons, "`"+module+"`") {
			t.Errorf("the decision record does not list %s", module)
		}
	}
	for line := range strings.Lines(reasons) {
		cells := strings.Split(line, "|")
		if len(cells) < 3 {
			continue
		}
		for i, module := range strings.Split(cells[1], "`") {
			if i%2 == 1 && strings.Contains(module, "/") && !direct[module] {
				t.Errorf("the decision record lists %s, which is not a direct dependency", module)
			}
		}
	}
}
