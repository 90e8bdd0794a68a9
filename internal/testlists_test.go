package internal_test

import (
	"regexp"
	"testing"
)

// A misspelled or renamed test in main.txt would silently drop out of `make test`.
func TestIntegrationLists_NameExistingTests(t *testing.T) {
	tests := testNames(t)
	for _, list := range []string{"test/integration/main.txt", "test/integration/long.txt", "test/integration/stores.txt"} {
		for _, name := range regexp.MustCompile(`(?m)^Test\w*`).FindAllString(string(read(t, list)), -1) {
			if !tests[name] {
				t.Errorf("%s lists %s, which does not exist", list, name)
			}
		}
	}
}
