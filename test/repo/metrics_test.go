package repo

import (
	"path"
	"regexp"
	"strings"
	"testing"
)

// Metrics are defined in files with "metric" in their name. The reference must list exactly those.
func TestDocs_ListEveryMetric(t *testing.T) {
	const page = "docs/reference/metrics.md"
	documented := map[string]bool{}
	for _, m := range regexp.MustCompile("(?m)^\\| `(\\w+)` \\|").FindAllSubmatch(read(t, page), -1) {
		documented[string(m[1])] = true
	}
	defined := map[string]bool{}
	for _, file := range files(t, isShipped) {
		pattern := `"((?:pgha|patroni)_[a-z_]+)"`
		if !strings.Contains(path.Base(file), "metric") { // elsewhere, such a string can be a role or a key
			pattern = `Name: +` + pattern + `,\s+Help:`
		}
		for _, m := range regexp.MustCompile(pattern).FindAllSubmatch(read(t, file), -1) {
			defined[string(m[1])] = true
		}
	}
	for name := range defined {
		if !documented[name] {
			t.Errorf("%s does not list %s", page, name)
		}
	}
	for name := range documented {
		if !defined[name] {
			t.Errorf("%s lists %s, which does not exist", page, name)
		}
	}
}
